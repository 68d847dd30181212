"""Draws the parts that a triggered camera sees on a belt, and the result of their inspection.

    belt.py make DIR        images of good parts and of a shift, the mould's temperature, and a network that describes patches
    belt.py truth           the files of the shift that show a defect
    belt.py draw DIR        CSV from InfluxDB, and the snapshots in DIR, to an SVG picture
"""

import base64
import csv
import math
import os
import random
import sys
import time
from pathlib import Path

from onnx_writer import Graph

SIDE, PARTS, PART_SECONDS = 96, 240, 15


def temperature(part: int) -> float:
    """The mould runs hot for a quarter of an hour."""
    return 212 + 26 * math.exp(-(((part - 150) / 32) ** 2))


def has_defect(part: int) -> bool:
    return random.Random(part).random() < 0.02 + max(temperature(part) - 218, 0) / 45


def washer(seed: str, is_defective: bool) -> bytes:
    """A PPM image of a washer, which lies a little differently each time. A defect is a crack or a burn mark."""
    rng = random.Random(seed)
    centre, light = complex(SIDE / 2 + rng.uniform(-6, 6), SIDE / 2 + rng.uniform(-6, 6)), rng.uniform(0.95, 1.05)
    angle, is_crack = rng.uniform(0, math.tau), rng.random() < 0.5
    turn, pixels = complex(math.cos(angle), math.sin(angle)), bytearray()
    for y in range(SIDE):
        for x in range(SIDE):
            at = (complex(x, y) - centre) * turn
            metal = min(max(min(36 - abs(at), abs(at) - 11), 0), 1)
            colour = [belt * (1 - metal) + part * metal for belt, part in zip((38, 48 + 6 * (x % 12 < 2), 44), (190, 194, 202))]
            if is_defective and is_crack and abs(at.imag) < 0.9 and 16 < at.real < 32:
                colour = [value * 0.45 for value in colour]
            if is_defective and not is_crack and abs(at - 24) < 3.5:
                colour = [170, 115, 60]
            grain = rng.uniform(-3, 3)
            pixels.extend(int(value * light + grain) for value in colour)
    return b"P6\n%d %d\n255\n" % (SIDE, SIDE) + pixels


def backbone() -> bytes:
    """Describes each patch by its edges, thin lines, brightness and tint. A network trained on photos does better on real parts."""
    across, down, middle = [-1, 0, 1] * 3, [-1] * 3 + [0] * 3 + [1] * 3, [0] * 4 + [1] + [0] * 4
    grey = [across, down, [-1] * 4 + [8] + [-1] * 4, middle]
    filters = [[value / 3 for value in kernel] * 3 for kernel in grey] + [[4.0 * sign * it for sign in (1, 0, -1) for it in middle]]
    weights = [sign * value for kernel in filters for sign in (1, -1) for value in kernel]
    graph, count, cells = Graph(1, 3, SIDE, SIDE), 2 * len(filters), (SIDE - 2 - 6) // 2 + 1
    responses = graph.node("Relu", graph.node("Conv", "image", graph.floats(weights, count, 3, 3, 3)))
    return graph.file(graph.node("AveragePool", responses, kernel_shape=[6, 6], strides=[2, 2]), 1, count, cells, cells)


def make(folder: Path) -> None:
    start = int(time.time()) // 3600 * 3600 - 3600
    for name, count in [("good", 60), ("shift", PARTS)]:
        (folder / name).mkdir()
        for part in range(count):
            path = folder / name / f"{part:04}.ppm"
            path.write_bytes(washer(f"{name} {part}", name == "shift" and has_defect(part)))
            os.utime(path, (start + part * PART_SECONDS,) * 2)
    (folder / "mould.csv").write_text("".join(f"{start + part * PART_SECONDS},{temperature(part):.1f}\n" for part in range(PARTS)))
    (folder / "backbone.onnx").write_bytes(backbone())


def draw(snapshots: Path) -> str:
    rows = list(csv.DictReader(sys.stdin))
    parts = ['<svg xmlns="http://www.w3.org/2000/svg" width="760" height="370" font-family="sans-serif" font-size="13">']
    parts.append('<rect width="100%" height="100%" fill="white"/><text x="20" y="22" fill="#b3261e">Defect rate for each 5 minutes</text>')
    parts.append('<text x="260" y="22" fill="#1d5fa8">Temperature of the mould</text><text x="20" y="256">The first rejected parts</text>')
    step, line = 720 / len(rows), []
    for number, row in enumerate(rows):
        left, rate = 20 + number * step, float(row["defect_rate"])
        parts.append(f'<rect x="{left + 4:.0f}" y="{220 - 180 * rate:.0f}" width="{step - 8:.0f}" height="{180 * rate + 1:.0f}" fill="#e8a09a"/>')
        parts.append(f'<text x="{left + step / 2:.0f}" y="235" text-anchor="middle" fill="#b3261e">{rate:.0%}</text>')
        if row["celsius"]:
            x, y = left + step / 2, 180 - 4.5 * (float(row["celsius"]) - 210)
            line.append(f"{x:.0f},{y:.0f}")
            parts.append(f'<text x="{x:.0f}" y="{y - 10:.0f}" text-anchor="middle" fill="#1d5fa8">{float(row["celsius"]):.0f} °C</text>')
    parts.append(f'<polyline points="{" ".join(line)}" fill="none" stroke="#1d5fa8" stroke-width="2"/>')
    for number, path in enumerate(sorted(snapshots.glob("*.jpg"))[:7]):
        data = base64.b64encode(path.read_bytes()).decode()
        parts.append(f'<image x="{20 + 104 * number}" y="264" width="96" height="96" href="data:image/jpeg;base64,{data}"/>')
    return "\n".join([*parts, "</svg>"])


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["make", directory]:
            make(Path(directory))
        case ["truth"]:
            print("\n".join(f"{part:04}.ppm" for part in range(PARTS) if has_defect(part)))
        case ["draw", directory]:
            print(draw(Path(directory)))
        case _:
            sys.exit(__doc__)
