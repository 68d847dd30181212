#!/usr/bin/env python3
"""Random streams of sensors, and a plain recomputation of what `job.sql` makes of them.

python3 tests/full/sql/readings/recompute.py make SEED STREAMS FILE...   the streams, divided among the files in the order of arrival
python3 tests/full/sql/readings/recompute.py check RESULTS FILE...       compares the tables below RESULTS
"""

import json
import math
import random
import sys
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from datetime import datetime
from itertools import pairwise
from pathlib import Path
from typing import Any

MINUTE = 60_000
START = 1_767_225_600_000
END = START + 12 * MINUTE + 7_000
# As in `job.sql`. All times are whole seconds, so no row is at a watermark.
DELAY, MAX_STEP, MAX_AGE, GAP, STEP, FORGET = 4_500, 3_000, 90_000, 45_500, 30_000, 150_000
ROLLOVERS = {"short": 2**16, "long": 2**32}

Row = dict[str, Any]
Table = dict[tuple[str, int], Row]


def stream(rng: random.Random, sensor: str) -> Iterator[tuple[int, Row]]:
    """The rows of one sensor, each with the time of its arrival."""
    time, pace = START + rng.randrange(200) * 1000, rng.choice([5, 15, 30, 60])
    counters = {name: rng.choice([rng.randrange(at), at - rng.randrange(1, 4000)]) for name, at in ROLLOVERS.items()}
    while time < END:
        row: Row = {"sensor": sensor, "ms": time}
        for name, at in ROLLOVERS.items():
            fault = rng.random()
            counters[name] = (counters[name] + rng.randrange(500)) % at
            if fault < 0.06:
                counters[name] = rng.choice([0, rng.randrange(100), rng.randrange(at)])
            false = rng.choice([0, None, max(0, counters[name] - 600)])
            row[name] = false if fault > 0.88 else counters[name]
        row["level"] = rng.choice([None, 20.0, round(rng.uniform(-40, 90), 2), round(rng.uniform(0, 50), 1)])
        row["state"] = rng.choice([None, "on", "on", "off", ""])
        row["is_held_up"] = rng.random() < 0.08
        yield time + rng.randrange(90_000 if row["is_held_up"] else 4_000), row
        time += 1000 * rng.choice([pace] * 8 + [0, rng.randrange(1, 20), rng.randrange(400)])
        time += -time % MINUTE if rng.random() < 0.05 else 0


def make(seed: int, streams: int, files: list[Path]) -> None:
    rng = random.Random(seed)
    for number, file in enumerate(files):
        rows = [row for sensor in range(number, streams, len(files)) for row in stream(rng, f"s{sensor}")]
        # The newest row of each file has the same time, and most sensors are silent before it.
        rows.append((2 * END, {"sensor": f"s{number}", "ms": END, "is_held_up": False}))
        file.write_text("".join(json.dumps(row) + "\n" for _, row in sorted(rows, key=lambda row: row[0])))


@dataclass
class Reading:
    row: Row
    time: int
    # The watermark when it arrived.
    watermark: int


def arrivals(files: list[Path]) -> dict[str, list[Reading]]:
    sensors: dict[str, list[Reading]] = defaultdict(list)
    for file in files:
        newest = 0
        for row in map(json.loads, file.read_text().splitlines()):
            sensors[row["sensor"]].append(Reading(row, row["ms"], newest - DELAY))
            newest = max(newest, row["ms"])
    return sensors


def in_time(readings: list[Reading], slice_ms: int | None) -> list[Reading]:
    """The rows that are not late, in the order of time."""
    kept: list[Reading] = []
    for new in readings:
        is_closed = slice_ms is not None and new.time - new.time % slice_ms + slice_ms < new.watermark
        if not is_closed and not any(new.time < old.time < new.watermark for old in kept):
            kept.append(new)
    return sorted(kept, key=lambda reading: reading.time)


def having(readings: list[Reading], column: str) -> list[Reading]:
    return [reading for reading in readings if reading.row.get(column) is not None]


def steps(readings: list[Reading], column: str, rollover: int | None, most: float) -> Iterator[tuple[int, float, int]]:
    """For each reading but the first: a time in the window that it counts for, the counter's step, and the time since the last."""

    def rolled(high: float, low: float, otherwise: float) -> float:
        return rollover - high + low if rollover and high - low > rollover / 2 else otherwise

    readings = having(readings, column)
    trusted, doubted = readings[0].row[column] if readings else 0, None
    for before, reading in pairwise(readings):
        value, grown = reading.row[column], []
        if doubted is not None and value < trusted:
            grown.append(rolled(trusted, doubted, 0))
            trusted = doubted
        doubted = value if value < trusted and (value == 0 or value > 0.9 * trusted) else None
        if doubted is None:
            grown.append(value - trusted if value >= trusted else rolled(trusted, value, value))
            trusted = value
        time = reading.time - 1 if reading.watermark < reading.time else reading.time
        yield time, sum(step for step in grown if step <= most), reading.time - before.time


def figures(readings: list[Reading], start: int, end: int, last: int) -> Row:
    """The figures of the time from `start` to before `end`. The newest values hold until `last`."""

    def held(column: str, max_age: int) -> list[tuple[Any, int]]:
        rows = having(readings, column)
        untils = [row.time for row in rows[1:]] + [last]
        spans = [(row, min(until, row.time + max_age, end) - max(row.time, start)) for row, until in zip(rows, untils)]
        return [(row.row[column], max(ms, 0)) for row, ms in spans if ms > 0 or start <= row.time < end]

    def counted(column: str, rollover: int | None, most: float = math.inf) -> list[tuple[float, int]]:
        return [(step, ms) for time, step, ms in steps(readings, column, rollover, most) if start <= time < end]

    def total(values: list[float]) -> float | None:
        return sum(values) if values else None

    levels, states, long = held("level", 10**12), having(readings, "state"), counted("long", 2**32)
    weight, long_ms = sum(ms for _, ms in levels), sum(ms for _, ms in long)
    changed = zip(states, [False] + [old.row["state"] != new.row["state"] for old, new in pairwise(states)])
    return {
        "increase": total([step for step, _ in counted("short", 2**16)]),
        "believed": total([step for step, _ in counted("short", None, MAX_STEP)]),
        "rate": 1000 * sum(step for step, _ in long) / long_ms if long_ms else None,
        "mean": sum(value * ms for value, ms in levels) / weight if weight else levels[-1][0] if levels else None,
        "integral": total([value * ms / 3_600_000 for value, ms in held("level", MAX_AGE)]),
        "seconds_on": total([ms / 1000 * (value == "on") for value, ms in held("state", MAX_AGE)]),
        "changes": total([is_change for row, is_change in changed if start <= row.time < end]),
    }


def windows(readings: list[Reading], size: int, counts: bool) -> Iterator[tuple[int, Row]]:
    kept = in_time(readings, MINUTE)
    for start in range(START - size, END, MINUTE):
        row = figures(kept, start, start + size, END)
        # Other aggregates have each row whose window is open.
        rows = [
            r for r in (readings if counts else kept) if start <= r.time < start + size and r.watermark < start + size
        ]
        has_step = any(start <= time < start + size for time, _, _ in steps(kept, "long", None, 0))
        if rows or has_step or any(value is not None for value in row.values()):
            yield start, row | ({"n": len(rows)} if counts else {})


def sessions(readings: list[Reading]) -> Iterator[tuple[int, Row]]:
    kept = in_time([reading for reading in readings if not reading.row["is_held_up"]], None)
    starts = [0] + [at + 1 for at, (old, new) in enumerate(pairwise(kept)) if new.time - old.time > GAP]
    for first, last in pairwise([*starts, len(kept)] if kept else []):
        yield kept[first].time, figures(kept[first:last], 0, 2 * END, 0)


def points(readings: list[Reading], is_linear: bool) -> Iterator[tuple[int, Row]]:
    for point in range(START, END + 1, STEP):
        known = sorted((r for r in readings if r.watermark < point + is_linear * MAX_AGE), key=lambda r: r.time)
        before, after = [r for r in known if r.time <= point], [r for r in known if r.time > point]
        if not before or point - before[-1].time > FORGET:
            continue
        old, age = before[-1], point - before[-1].time
        level, state = (old.row.get("level"), old.row.get("state")) if age <= MAX_AGE else (None, None)
        new = [r for r in after if r.time == after[0].time][-1] if after and is_linear else None
        if new and new.time - old.time <= MAX_AGE and level is not None and new.row.get("level") is not None:
            level += (new.row["level"] - level) * age / (new.time - old.time)
        yield point, {"level": level, "state": state, "age": age / 1000}


def written(folder: Path) -> Table:
    rows: Counter[str] = Counter()
    for line in (line for file in folder.glob("part-*") for line in file.read_text().splitlines()):
        change = json.loads(line)
        rows[json.dumps(change.get("data", change))] += -1 if change.get("op") in ("-U", "-D") else 1
    table: Table = {}
    for row in map(json.loads, rows.elements()):
        time = round(datetime.fromisoformat(row["at"] + "+00:00").timestamp() * 1000) if "at" in row else END
        assert (row["sensor"], time) not in table, f"{folder.name} has {row} twice"
        table[row["sensor"], time] = row
    return table


def is_same(found: Row | None, expected: Row | None) -> bool:
    def close(a: Any, b: Any) -> bool:
        return a == b or isinstance(a, float) and b is not None and math.isclose(a, b, rel_tol=1e-9, abs_tol=1e-9)

    return found is not None and expected is not None and all(close(found[name], expected[name]) for name in expected)


def check(results: Path, files: list[Path]) -> None:
    sensors = arrivals(files)
    tables: dict[str, Callable[[list[Reading]], Iterable[tuple[int, Row]]]] = {
        "tumbling": lambda readings: windows(readings, MINUTE, True),
        "hopping": lambda readings: windows(readings, 3 * MINUTE, False),
        "sessions": sessions,
        "totals": lambda readings: [(END, figures(in_time(readings, None), 0, 2 * END, 0))],
        "held": lambda readings: points(readings, False),
        "linear": lambda readings: points(readings, True),
    }
    failed = False
    for name, rows in tables.items():
        expected = {(sensor, time): row for sensor, readings in sensors.items() for time, row in rows(readings)}
        found = written(results / name)
        wrong = [
            key for key in sorted(expected.keys() | found.keys()) if not is_same(found.get(key), expected.get(key))
        ]
        print(f"{name}: {len(wrong)} of {len(expected)} rows differ")
        for key in wrong[:2]:
            print(f"  {key}\n    found    {found.get(key)}\n    expected {expected.get(key)}")
        failed |= bool(wrong)
    late = sum(len(readings) - len(in_time(readings, MINUTE)) for readings in sensors.values())
    print(f"{late} of {sum(map(len, sensors.values()))} readings were late")
    sys.exit(failed or late == 0)


if __name__ == "__main__":
    if sys.argv[1] == "make":
        make(int(sys.argv[2]), int(sys.argv[3]), [Path(file) for file in sys.argv[4:]])
    else:
        check(Path(sys.argv[2]), [Path(file) for file in sys.argv[3:]])
