"""The table of readings that most grammars use: few keys, many NULLs, one row for each time."""

import datetime
import json
import random

TABLES = """CREATE TABLE t (id INT, k STRING, s STRING, v INT, w BIGINT, d DOUBLE, m DECIMAL(10, 2), b BOOLEAN, ts TIMESTAMP(3),
  ar ARRAY<INT>, mp MAP<STRING, INT>, WATERMARK FOR ts AS ts - INTERVAL '99' SECOND)
WITH ('connector' = 'filesystem', 'path' = '${dir}/input.ndjson', 'format' = 'json');
"""


def rows(r: random.Random, count: int) -> list[dict[str, object]]:
    """Rows in no order of time, half a second apart at least."""

    def maybe(value: object) -> object:
        return None if r.random() < 0.15 else value

    start = datetime.datetime(2026, 3, 14, 23, 59, 30)
    times = [start + datetime.timedelta(milliseconds=500 * step) for step in r.sample(range(160), count)]
    return [
        {
            "id": i + 1,
            "k": maybe(r.choice("aabc")),
            "s": maybe(r.choice(["a", "b", "B", "", "ab"])),
            "v": maybe(r.randrange(7)),
            "w": maybe(r.randrange(7)),
            "d": maybe(r.randrange(9) / 4),
            "m": maybe(r.randrange(0, 50, 7) / 4),
            "b": maybe(r.random() < 0.5),
            "ts": time.isoformat(" ", "milliseconds"),
            "ar": maybe([maybe(r.randrange(5)) for _ in range(r.randrange(5))]),
            "mp": maybe({name: maybe(r.randrange(5)) for name in "abc" if r.random() < 0.6}),
        }
        for i, time in enumerate(times)
    ]


def lines(rows: list[dict[str, object]]) -> str:
    return "".join(json.dumps(row, ensure_ascii=False) + "\n" for row in rows)


def files(r: random.Random) -> dict[str, str]:
    return {"input.ndjson": lines(rows(r, r.choice([8, 14, 24])))}
