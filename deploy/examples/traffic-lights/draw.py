"""Draws the results that street.py has left in a directory as SVG: the hours of learning, and each control afterwards."""

import html
import json
import sys
from pathlib import Path

work = Path(sys.argv[1])
hours = json.loads((work / "learning.json").read_text())
results = [json.loads(line) for line in (work / "results.json").read_text().splitlines()]
top = 1.1 * max(*hours, *(result["seconds_lost"] for result in results))

print('<svg xmlns="http://www.w3.org/2000/svg" width="860" height="250" font-family="sans-serif" font-size="13">')
print('<rect width="100%" height="100%" fill="white"/>')
print('<text x="40" y="20">Seconds lost per car while learning</text><text x="440" y="20">Afterwards, with new traffic</text>')
for seconds in range(0, int(top) + 1, 10):
    y = 215 - 180 * seconds / top
    print(f'<path d="M 40 {y:.0f} H 400" stroke="#d9dee3"/><text x="32" y="{y + 4:.0f}" text-anchor="end">{seconds}</text>')
points = (f"{40 + 360 * hour / max(len(hours) - 1, 1):.0f},{215 - 180 * lost / top:.0f}" for hour, lost in enumerate(hours))
print(f'<polyline points="{" ".join(points)}" fill="none" stroke="#1d5fa8" stroke-width="2"/>')
print(f'<text x="40" y="235">hour 1</text><text x="400" y="235" text-anchor="end">hour {len(hours)}</text>')
for number, result in enumerate(results):
    y, width = 50 + 46 * number, 380 * result["seconds_lost"] / top
    colour = "#1d5fa8" if result["control"].startswith("Q") else "#9aa5b1"
    print(f'<text x="440" y="{y}">{html.escape(result["control"])}</text>')
    print(f'<rect x="440" y="{y + 6}" width="{width:.0f}" height="18" fill="{colour}"/>')
    print(f'<text x="{446 + width:.0f}" y="{y + 20}">{result["seconds_lost"]} s</text>')
print("</svg>")
