"""Rows of many types, with late ones, and aggregate functions over them, for `windows` and `groups`."""

import datetime
import random

from readings import lines

COLUMNS = """id INT, k STRING, s STRING, b BOOLEAN, v INT, w BIGINT, d DOUBLE, f FLOAT, m DECIMAL(10, 2), x DECIMAL(38, 8),
  ti TINYINT, si SMALLINT, i INT, l BIGINT, da DATE, ar ARRAY<INT>, ts TIMESTAMP(3)"""


def table(name: str, delay: str) -> str:
    """A table whose event time is so far behind the newest row."""
    watermark = f"WATERMARK FOR ts AS ts - INTERVAL {delay}"
    return f"""CREATE TABLE {name} ({COLUMNS}, {watermark})
WITH ('connector' = 'filesystem', 'path' = '${{dir}}/input.ndjson', 'format' = 'json');
"""


TABLES = table("t", "'1' HOUR")


def rows(r: random.Random, count: int) -> list[dict[str, object]]:
    """Rows out of order. Times are equal or half a second apart: Flink raises event time in steps of 200 ms."""

    def maybe(value: object) -> object:
        return None if r.random() < 0.15 else value

    start = datetime.datetime(2026, 3, 14, 23, 59, 30)
    half_seconds = 0
    out: list[dict[str, object]] = []
    for i in range(count):
        half_seconds += r.choice([0, 0, 1, 2, 5, 9, 20])
        time = start + datetime.timedelta(milliseconds=500 * (half_seconds - r.choice([0, 0, 0, 1, 3, 8, 15])))
        row: dict[str, object] = {
            "id": i + 1,
            "k": maybe(r.choice("aabc")),
            "s": maybe(r.choice(["a", "b", "B", "", "ab", "é"])),
            "b": maybe(r.random() < 0.5),
            "v": maybe(r.randrange(-2, 7)),
            "w": maybe(r.randrange(7)),
            "d": maybe(r.randrange(-3, 9) / 4),
            "f": maybe(r.randrange(9) / 8),
            "m": maybe(r.randrange(-14, 50, 7) / 4),
            "x": maybe(r.choice([0.5, 12.25, 3, -1.5])),
            # Sums of these do not fit into their types.
            "ti": maybe(r.choice([127, 100, -128, 5])),
            "si": maybe(r.choice([32767, -32768, 20000, 3])),
            "i": maybe(r.choice([2147483647, -2147483648, 2000000000, 7])),
            "l": maybe(r.choice([9223372036854775807, -9223372036854775808, 9000000000000000000, 8])),
            "da": maybe((start.date() + datetime.timedelta(days=r.randrange(3))).isoformat()),
            "ar": maybe([maybe(r.randrange(5)) for _ in range(r.randrange(4))]),
            "ts": time.isoformat(" ", "milliseconds"),
        }
        out.append(row)
    return out


def files(r: random.Random) -> dict[str, str]:
    return {"input.ndjson": lines(rows(r, r.choice([8, 14, 24, 40])))}


SMALL = ["v", "w", "d", "f", "m", "x"]
SPREADS = ["STDDEV_POP", "STDDEV_SAMP", "VAR_POP", "VAR_SAMP", "STDDEV", "VARIANCE"]
NUMBERS = [*SMALL, "ti", "si", "i", "l"]


def plain(r: random.Random) -> str:
    """An aggregate that does not depend on the order of its rows, and can take rows back."""
    number = r.choice(NUMBERS)
    any_column = r.choice([*NUMBERS, "s", "b", "da", "ts"])
    # Beside a STDDEV Flink makes AVG of a SUM of the same type, which may overflow.
    small = r.choice(SMALL)
    return r.choice(
        [
            "COUNT(*)",
            f"COUNT({any_column})",
            f"COUNT(DISTINCT {r.choice([any_column, 'ar'])})",
            f"SUM({number})",
            f"SUM({number})",
            f"SUM({number})",
            f"AVG({small})",
            f"AVG({small})",
            f"MIN({any_column})",
            f"MAX({any_column})",
            f"SUM(DISTINCT {number})",
            f"AVG(DISTINCT {small})",
            # Of other types Flink cuts the result: the variance of an INT is an INT there.
            f"{r.choice(SPREADS)}({r.choice(['d', 'CAST(v AS DOUBLE)'])})",
            "CAST(SUM(m) AS STRING)",
            "CAST(AVG(m) AS STRING)",
            "CAST(SUM(x) AS STRING)",
            "CAST(AVG(x) AS STRING)",
            "TYPEOF(SUM(m * 1.5))",
            "SUM(v * m)",
            "SUM(v) / NULLIF(COUNT(*), 0)",
            "100.0 * COUNT(v) / COUNT(*)",
            "MAX(m) - MIN(m)",
            "SUM(CASE WHEN b THEN 1 ELSE 0 END)",
            "COALESCE(SUM(w), 0)",
            f"PERCENTILE({r.choice('vwd')}, {r.choice(['0.5', '0.9', 'ARRAY[0.25, 0.75]', '0'])})",
            "BITMAP_TO_STRING(BITMAP_BUILD_AGG(v))",
            "BITMAP_BUILD_CARDINALITY_AGG(v)",
            "COLLECT(s)",
            "COLLECT(DISTINCT v)",
            "ARRAY_SORT(ARRAY_AGG(v))",
        ]
    )


def in_order(r: random.Random) -> str:
    """An aggregate that depends on the order of its rows."""
    column = r.choice(["v", "s", "m", "b", "ts", "ar", "ROW(v, s)"])
    return r.choice(
        [
            f"FIRST_VALUE({column})",
            f"LAST_VALUE({column})",
            "LISTAGG(s)",
            "LISTAGG(s, '|')",
            "LISTAGG(DISTINCT s)",
            f"ARRAY_AGG({column})",
            "ARRAY_AGG(DISTINCT v)",
            f"JSON_ARRAYAGG({r.choice('vsb')}{r.choice(['', ' NULL ON NULL', ' ABSENT ON NULL'])})",
            "JSON_OBJECTAGG(KEY CAST(id AS STRING) VALUE v)",
        ]
    )


FILTERS = ["v > 3", "b", "k = 'a'", "s IS NOT NULL", "m < 10", "NOT b", "w IN (1, 2, 3)", "v > 100"]


def calls(r: random.Random, is_ordered: bool = False, is_changing: bool = False) -> str:
    """Some aggregates with names. `is_ordered`: also those that depend on the order of rows. `is_changing`: rows are taken back,
    which leaves something next to 0 of Flink's variance of equal numbers.
    """
    out = []
    for i in range(r.randint(1, 6)):
        call = in_order(r) if is_ordered and r.random() < 0.35 else plain(r)
        if is_changing and call.startswith(tuple(SPREADS)):
            call = "COUNT(*)"
        if r.random() < 0.3 and call.endswith(")") and call.count("(") == 1 and not call.startswith("JSON"):
            call += f" FILTER (WHERE {r.choice(FILTERS)})"
        out.append(f"{call} AS x{i}")
    return ", ".join(out)


HAVING = ["", "", "", " HAVING COUNT(*) > 1", " HAVING SUM(v) > 4", " HAVING MAX(s) IS NOT NULL", " HAVING COUNT(DISTINCT b) = 2"]
WHERE = ["", "", "", " WHERE v > 2", " WHERE k IS NOT NULL", " WHERE NOT b", " WHERE s <> 'a'", " WHERE v IN (1, 3, 5) OR m > 5"]
#: Nothing passes.
NOTHING = " WHERE id < 0"
