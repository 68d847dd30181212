"""Draws the cameras of three shops, writes a detector for their visitors, and draws the hot zones that the job has found.

    shops.py video SHOP     raw frames for ffmpeg
    shops.py detector       an ONNX file in the layout of YOLOv8
    shops.py truth          the visitors of each shop
    shops.py draw           rows of `zones` to an SVG picture
"""

import html
import itertools
import json
import random
import sys

from onnx_writer import Graph

WIDTH, HEIGHT, FPS, SECONDS = 320, 192, 5, 120
BODY = (12, 28)
SHELVES = [(40, 60), (120, 50), (200, 50), (280, 60), (40, 120), (280, 120)]
# For each shop: the seconds between two visitors, and how much they like each shelf.
SHOPS = {"oslo": (6, [8, 1, 1, 1, 3, 0]), "bergen": (8, [0, 1, 1, 6, 0, 6]), "hamar": (11, [1, 6, 6, 0, 1, 0])}

Point = tuple[float, float]


def visits(shop: str) -> list[list[tuple[float, Point]]]:
    """For each visitor, the times at which they reach the corners of their path: in at the left, to a shelf, out at the right."""
    every, likes = SHOPS[shop]
    rng, found = random.Random(shop), []
    for start in range(1, SECONDS - 24, every):
        x, y = rng.choices(SHELVES, likes)[0]
        spot, stay = (x + rng.uniform(-14, 14), y + rng.uniform(0, 10)), rng.uniform(3, 5)
        corners: list[Point] = [(140, 220), (140, 130), spot, spot, (180, 130), (180, 220)]
        found.append(list(zip(itertools.accumulate([start, 3, 4, stay, 4, 3]), corners)))
    return found


def fill(frame: bytearray, left: float, top: float, width: int, height: int, colour: tuple[int, int, int]) -> None:
    for y in range(max(int(top), 0), min(int(top) + height, HEIGHT)):
        start = (y * WIDTH + int(left)) * 3
        frame[start : start + width * 3] = bytes(colour) * width


def video(shop: str) -> None:
    floor, paths = bytearray(bytes((176, 180, 184)) * WIDTH * HEIGHT), visits(shop)
    for x, y in SHELVES:
        fill(floor, x - 30, y - 46, 60, 14, (84, 104, 128))
    for time in (number / FPS for number in range(SECONDS * FPS)):
        frame = floor.copy()
        for (t1, (x1, y1)), (t2, (x2, y2)) in (step for path in paths for step in itertools.pairwise(path)):
            if t1 <= time < t2:
                share = (time - t1) / (t2 - t1)
                left, top = x1 + (x2 - x1) * share - BODY[0] / 2, y1 + (y2 - y1) * share - BODY[1]
                fill(frame, left, top + 7, BODY[0], BODY[1] - 7, (200, 60, 40))
                fill(frame, left + 2, top, BODY[0] - 4, 7, (230, 170, 120))
        sys.stdout.buffer.write(frame)


def detector() -> bytes:
    """A visitor is a window full of warm colours, and their box is around the centre of those pixels."""
    graph, (width, height), stride = Graph(1, 3, HEIGHT, WIDTH), (BODY[0] + 4, BODY[1] + 4), 4
    warmth = graph.node("Conv", "image", graph.floats([8, 0, -8], 1, 3, 1, 1), graph.floats([-1], 1))
    mask = graph.node("Clip", warmth, graph.floats([0]), graph.floats([1]))

    def windows(pixels: str) -> str:
        means = graph.node("AveragePool", pixels, kernel_shape=[height, width], strides=[stride, stride])
        return graph.node("Reshape", means, graph.integers(1, 1, -1))

    filled = graph.node("Add", windows(mask), graph.floats([1e-6]))
    ramps = [graph.floats([at + 0.5 for at in range(WIDTH)], WIDTH), graph.floats([at + 0.5 for at in range(HEIGHT)], HEIGHT, 1)]
    centres = [graph.node("Div", windows(graph.node("Mul", mask, ramp)), filled) for ramp in ramps]
    count = ((WIDTH - width) // stride + 1) * ((HEIGHT - height) // stride + 1)
    sizes = graph.floats([BODY[0]] * count + [BODY[1]] * count, 1, 2, count)
    share = graph.node("Mul", filled, graph.floats([width * height / (BODY[0] * BODY[1])]))
    score = graph.node("Min", graph.node("Pow", share, graph.floats([3])), graph.floats([1]))
    return graph.file(graph.node("Concat", *centres, sizes, score, axis=1), 1, 5, count)


def draw() -> str:
    seconds: dict[str, dict[tuple[int, int], float]] = {}
    for row in map(json.loads, sys.stdin):
        cells, cell = seconds.setdefault(row["shop"], {}), (row["column"], row["row"])
        cells[cell] = cells.get(cell, 0) + row["seconds"]
    parts = [f'<svg xmlns="http://www.w3.org/2000/svg" width="{340 * len(seconds)}" height="240" font-family="sans-serif" font-size="14">']
    parts.append('<rect width="100%" height="100%" fill="white"/>')
    for number, (shop, cells) in enumerate(sorted(seconds.items())):
        most = max(cells.values())
        parts.append(f'<g transform="translate({340 * number + 10} 34)"><rect width="{WIDTH}" height="{HEIGHT}" fill="#eef0f2"/>')
        parts.append(f'<text y="-12">{html.escape(shop)}: up to {most:.0f} s in a cell</text>')
        for (column, line), value in sorted(cells.items()):
            parts.append(f'<rect x="{column * 20}" y="{line * 19.2:.1f}" width="20" height="19.2" fill="#d7301f" opacity="{value / most:.2f}"/>')
        parts.append(f'<path d="M 96 {HEIGHT * 0.85:.0f} H 224" stroke="#1d5fa8" stroke-width="2"/></g>')
    return "\n".join([*parts, "</svg>"])


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["video", name]:
            video(name)
        case ["detector"]:
            sys.stdout.buffer.write(detector())
        case ["truth"]:
            print("\n".join(f'{{"shop":"{name}","entered":{len(visits(name))},"left":{len(visits(name))}}}' for name in sorted(SHOPS)))
        case ["draw"]:
            print(draw())
        case _:
            sys.exit(__doc__)
