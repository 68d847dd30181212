"""Writes small ONNX graphs without any package, so that the examples need no downloaded weights."""

import struct
from collections.abc import Sequence

Attribute = int | Sequence[int]


def varint(number: int) -> bytes:
    number &= (1 << 64) - 1
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


def field(tag: int, value: int | str | bytes) -> bytes:
    if isinstance(value, int):
        return varint(tag << 3) + varint(value)
    content = value.encode() if isinstance(value, str) else value
    return varint(tag << 3 | 2) + varint(len(content)) + content


class Graph:
    """A graph of 32-bit floats whose input is named `image`. Each method returns the name of the tensor that it adds."""

    def __init__(self, *shape: int) -> None:
        self.parts = [field(2, "example"), field(11, self.declared("image", shape))]

    @staticmethod
    def declared(name: str, shape: Sequence[int]) -> bytes:
        dims = b"".join(field(1, field(1, length)) for length in shape)
        return field(1, name) + field(2, field(1, field(1, 1) + field(2, dims)))

    def constant(self, shape: Sequence[int], kind: int, data: bytes) -> str:
        name = f"c{len(self.parts)}"
        self.parts.append(field(5, b"".join(field(1, length) for length in shape) + field(2, kind) + field(8, name) + field(9, data)))
        return name

    def floats(self, values: Sequence[float], *shape: int) -> str:
        return self.constant(shape, 1, struct.pack(f"<{len(values)}f", *values))

    def integers(self, *values: int) -> str:
        return self.constant([len(values)], 7, struct.pack(f"<{len(values)}q", *values))

    def node(self, operator: str, *inputs: str, **attributes: Attribute) -> str:
        name = f"n{len(self.parts)}"
        node = b"".join(field(1, tensor) for tensor in inputs) + field(2, name) + field(3, name) + field(4, operator)
        for key, value in attributes.items():
            content = field(3, value) + field(20, 2) if isinstance(value, int) else b"".join(field(8, it) for it in value) + field(20, 7)
            node += field(5, field(1, key) + content)
        self.parts.append(field(1, node))
        return name

    def file(self, output: str, *shape: int) -> bytes:
        graph = b"".join(self.parts) + field(12, self.declared(output, shape))
        return field(1, 7) + field(7, graph) + field(8, field(2, 13))
