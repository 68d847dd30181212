"""GROUP BY without a window, over rows and over results that are updated."""

import random

from aggregates import HAVING, NOTHING, TABLES, WHERE, calls, files
from compare import Query

__all__ = ["TABLES", "files", "query"]

KEYS = [
    "k",
    "k",
    "k",
    "s",
    "b",
    "k, b",
    "da",
    "m",
    "v",
    "ti",
    "ar",
    "CAST(ts AS DATE)",
    "UPPER(s)",
    "MOD(v, 2)",
    "HOUR(ts)",
    "v > 2",
    "k IS NULL",
]
SETS = [
    "GROUPING SETS ((k, b), (k), ())",
    "ROLLUP (k, b)",
    "CUBE (k, b)",
    "GROUPING SETS ((k), (b))",
    "k, ROLLUP (b)",
    "GROUPING SETS ((k, b))",
]


def grouped(r: random.Random) -> str:
    key = r.choice(KEYS)
    names = ", ".join(f"{part} AS g{i}" for i, part in enumerate(key.split(", "))) if "(" not in key else f"{key} AS g0"
    return f"SELECT {names}, {calls(r, True)} FROM t{r.choice(WHERE)} GROUP BY {key}{r.choice(HAVING)}"


def sets(r: random.Random) -> str:
    more = r.choice(["", "", "GROUPING(k) AS gk, ", "GROUPING_ID(k, b) AS gid, ", "GROUPING(k, b) AS gkb, "])
    return f"SELECT k, b, {more}{calls(r, True)} FROM t{r.choice([*WHERE, NOTHING])} GROUP BY {r.choice(SETS)}{r.choice(HAVING)}"


def spelled_sets(r: random.Random) -> str:
    """Sets of expressions, one of which may be a part of the other, each spelled in several ways."""
    spellings = [
        ["k", "t.k", "`k`", "(k)"],
        ["UPPER(k)", "upper(t.k)"],
        ["v", "`t`.v"],
        ["v + 1", "(v + 1)", "t.v + (1)"],
        ["CAST(v AS STRING)", "cast(t.v AS STRING)"],
        ["CAST(ts AS DATE)"],
    ]
    first, second = r.sample(spellings, 2)
    a, b = (lambda: r.choice(first)), (lambda: r.choice(second))
    grouping = r.choice([f"ROLLUP ({a()}, {b()})", f"CUBE ({a()}, {b()})", f"GROUPING SETS (({a()}), ({b()}))"])
    return f"SELECT {a()} AS g0, {b()} AS g1, GROUPING({a()}, {b()}) AS g, SUM(v) AS x0, MAX(k) AS x1 FROM t GROUP BY {grouping}"


def whole(r: random.Random) -> str:
    return f"SELECT {calls(r, True)} FROM t{r.choice([*WHERE, NOTHING])}{r.choice(HAVING)}"


def distinct(r: random.Random) -> str:
    columns = r.choice(["k", "k, b", "m, s", "ar", "v > 2 AS p, b", "UPPER(s) AS u", "CAST(ts AS DATE) AS d", "f", "da, k"])
    return f"SELECT DISTINCT {columns} FROM t{r.choice(WHERE)}"


def changing(r: random.Random) -> str:
    """A relation with the columns of `t`, whose rows are updated and taken back.

    None with an outer join: Flink believes that MIN and MAX never lose a row there, and keeps values of rows that are gone.
    """
    inner = "MAX(id) AS id, MIN(s) AS s, SUM(v) AS v, MAX(w) AS w, SUM(m) AS m, MAX(d) AS d, MIN(f) AS f, MIN(ti) AS ti"
    inner += ", MAX(si) AS si, SUM(i) AS i, MIN(l) AS l, MAX(x) AS x, MAX(da) AS da, MAX(ts) AS ts, FIRST_VALUE(ar) AS ar"
    return r.choice(
        [
            f"(SELECT k, b, {inner} FROM t GROUP BY k, b)",
            f"(SELECT k, b, {inner} FROM t GROUP BY k, b HAVING COUNT(*) < 3)",
            f"(SELECT MIN(k) AS k, v > 2 AS b, {inner} FROM t GROUP BY v > 2, s)",
            "(SELECT * FROM (SELECT *, ROW_NUMBER() OVER (PARTITION BY k, b ORDER BY v DESC, id) AS n FROM t) WHERE n <= 2)",
            "(SELECT * FROM (SELECT *, ROW_NUMBER() OVER (PARTITION BY s ORDER BY ts DESC) AS n FROM t) WHERE n = 1)",
        ]
    )


def over_changes(r: random.Random) -> str:
    key = r.choice(["k", "b", "k, b", "v", "MOD(id, 3)", "w"])
    selected = key if "(" not in key else f"{key} AS g"
    return f"SELECT {selected}, {calls(r, is_changing=True)} FROM {changing(r)}{r.choice(WHERE)} GROUP BY {key}{r.choice(HAVING)}"


def over_changes_whole(r: random.Random) -> str:
    return f"SELECT {calls(r, is_changing=True)} FROM {changing(r)}{r.choice([*WHERE, NOTHING])}"


def over_windows(r: random.Random) -> str:
    window = r.choice(
        [
            "TUMBLE(TABLE t, DESCRIPTOR(ts), INTERVAL '10' SECOND)",
            "HOP(TABLE t, DESCRIPTOR(ts), INTERVAL '10' SECOND, INTERVAL '20' SECOND)",
        ]
    )
    inner = f"SELECT k, window_start, COUNT(*) AS n, SUM(v) AS v, MAX(m) AS m FROM TABLE({window})"
    inner += " GROUP BY k, window_start, window_end"
    return r.choice(
        [
            f"SELECT k, COUNT(*) AS c, MAX(n) AS n, SUM(v) AS v, AVG(m) AS m FROM ({inner}) GROUP BY k",
            f"SELECT window_start, COUNT(DISTINCT k) AS c, SUM(n) AS n FROM ({inner}) GROUP BY window_start",
            f"SELECT n, COUNT(*) AS c, MIN(window_start) AS f FROM ({inner}) GROUP BY n HAVING COUNT(*) > 1",
        ]
    )


def query(r: random.Random) -> Query:
    kinds = [grouped, grouped, grouped, sets, sets, whole, distinct, over_changes, over_changes, over_changes_whole, over_windows]
    return Query(r.choice([*kinds, spelled_sets])(r))
