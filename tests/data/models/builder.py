"""Builds the ONNX graphs and the rows of the random cases that `record.py` records."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np
import onnx
from onnx import helper, numpy_helper

# More than the eight rows that trees traverse in lockstep, and not a multiple of them.
ROWS = 11

Correction = Callable[[list[np.ndarray]], list[np.ndarray]]


@dataclass
class Case:
    model: onnx.ModelProto
    feeds: dict[str, np.ndarray]
    # Replaces those outputs of onnxruntime from which EdgeFlow differs on purpose.
    correct: Correction = list


class GraphBuilder:
    """A graph with the single input `x`. Its methods draw from `rng`."""

    def __init__(self, rng: np.random.Generator, opset: int = 17, ml_opset: int = 3) -> None:
        self.rng, self.opset, self.ml_opset = rng, opset, ml_opset
        self.nodes: list[onnx.NodeProto] = []
        self.constants: list[onnx.TensorProto] = []

    def pick(self, *choices: Any) -> Any:
        return choices[self.rng.integers(len(choices))]

    def between(self, low: int, high: int) -> int:
        return int(self.rng.integers(low, high + 1))

    def numbers(self, *shape: int, dtype: str = "f4") -> np.ndarray:
        """Multiples of 1/8 from -2 to 2: they often hit a threshold, and their sums are exact."""
        return (self.rng.integers(-16, 17, shape) / 8).astype(dtype)

    def with_gaps(self, values: np.ndarray) -> np.ndarray:
        """Puts one NaN into some of the rows."""
        for row in values.reshape(len(values), -1)[:: self.between(3, 5)]:
            row[self.rng.integers(len(row))] = np.nan
        return values

    def constant(self, values: Any) -> str:
        self.constants.append(numpy_helper.from_array(np.asarray(values), f"c{len(self.constants)}"))
        return self.constants[-1].name

    def many(self, op_type: str, inputs: Sequence[Any], outputs: int, **attributes: Any) -> list[str]:
        """Adds a node. An input that is not a name becomes a constant; an attribute that is None is omitted."""
        names = [f"t{len(self.nodes)}_{at}" for at in range(outputs)]
        inputs = [it if isinstance(it, str) else self.constant(it) for it in inputs]
        domain = "" if onnx.defs.has(op_type) else "ai.onnx.ml"
        self.nodes.append(helper.make_node(op_type, inputs, names, domain=domain, **attributes))
        return names

    def node(self, op_type: str, *inputs: Any, **attributes: Any) -> str:
        return self.many(op_type, inputs, 1, **attributes)[0]

    def case(self, x: np.ndarray, outputs: Sequence[str], correct: Correction = list, batch: int | None = None) -> Case:
        port = helper.make_tensor_value_info("x", helper.np_dtype_to_tensor_dtype(x.dtype), [batch, *x.shape[1:]])
        graph = helper.make_graph(self.nodes, "model", [port], [onnx.ValueInfoProto(name=it) for it in outputs], self.constants)
        opsets = [helper.make_opsetid("", self.opset), helper.make_opsetid("ai.onnx.ml", self.ml_opset)]
        return Case(helper.make_model(graph, opset_imports=opsets, ir_version=10), {"x": x}, correct)
