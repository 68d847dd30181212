"""MATCH_RECOGNIZE: patterns over readings with equal times and late rows, and queries over what they find."""

import datetime
import random

import readings
from compare import Query

# `late`: the delay lies between two steps of time. Flink loses a row that is older than the newest one by exactly the delay.
TABLES = """CREATE TABLE t (id INT, k STRING, s STRING, v INT, w BIGINT, d DOUBLE, m DECIMAL(10, 2), b BOOLEAN, ts TIMESTAMP(3),
  WATERMARK FOR ts AS ts - INTERVAL '99' SECOND)
WITH ('connector' = 'filesystem', 'path' = '${dir}/input.ndjson', 'format' = 'json');
CREATE TABLE late (id INT, k STRING, s STRING, v INT, w BIGINT, d DOUBLE, m DECIMAL(10, 2), b BOOLEAN, ts TIMESTAMP(3),
  WATERMARK FOR ts AS ts - INTERVAL '1.250' SECOND)
WITH ('connector' = 'filesystem', 'path' = '${dir}/late.ndjson', 'format' = 'json');
"""

NAMES = "abcde"


def rows(r: random.Random, count: int, disorder: int) -> str:
    """Rows whose times are steps of half a second, some of them equal. `disorder`: by how many steps they may be out of order."""
    step = 0
    steps = []
    for _ in range(count):
        step += r.choice([0, 1, 1, 2, 3])
        steps.append(step)
    steps.sort(key=lambda step: step + r.uniform(0, disorder))
    out = readings.rows(r, count)
    start = datetime.datetime(2026, 3, 14, 23, 59, 30)
    for i, (row, step) in enumerate(zip(out, steps)):
        time = start + datetime.timedelta(milliseconds=500 * step)
        row.update(id=i + 1, ts=time.isoformat(" ", "milliseconds"))
        del row["ar"], row["mp"]
    return readings.lines(out)


def files(r: random.Random) -> dict[str, str]:
    count = r.choice([12, 30, 60])
    return {"input.ndjson": rows(r, count, 9), "late.ndjson": rows(r, count, 5)}


class Variable:
    """A variable of a pattern with its quantifier."""

    def __init__(self, r: random.Random, name: str, needed: bool, is_last: bool, is_certain: bool) -> None:
        self.name = name
        self.least = r.choice([1, 1, 2]) if needed else r.choice([0, 0, 1, 1, 1, 2, 3])
        self.most = r.choice([None, self.least, max(self.least, 1), max(self.least, 1) + r.randrange(3)]) or None
        if is_certain and (is_last or (self.least, self.most) == (0, 1)):
            self.least = self.most = max(self.least, 1)
        is_open = self.least != self.most and (self.least, self.most) != (0, 1)
        self.greedy = is_open and not is_last and (is_certain or r.random() < 0.6)
        self.text = name + self.quantifier(r) + ("?" if is_open and not self.greedy else "")

    def quantifier(self, r: random.Random) -> str:
        least, most = self.least, self.most
        short = {(0, None): "*", (1, None): "+", (0, 1): "?", (1, 1): ""}
        if (least, most) in short and ((least, most) != (0, 1) or r.random() < 0.9):
            return short[least, most]
        return f"{{{least}}}" if least == most else f"{{{least},{'' if most is None else most}}}"


def own(r: random.Random, name: str) -> str:
    """A condition on the row itself."""
    low = r.randrange(5)
    return r.choice(
        [
            f"{name}.v BETWEEN {low} AND {low + r.randrange(4)}",
            f"{name}.v > {low}",
            f"{name}.v <= {low}",
            f"{name}.w < {name}.v",
            f"v >= {low}",
            f"{name}.s = 'a' OR {name}.w > 2",
            f"{name}.d < 1.5",
            f"{name}.m >= 3.5",
            f"NOT {name}.b",
            f"{name}.v IS NOT NULL",
            f"{name}.s IS NULL OR {name}.v > 1",
            f"MOD({name}.id, 3) > 0",
            f"COALESCE({name}.v, 9) > {low}",
            f"{name}.v IN (1, 2, {low + 2})",
            f"UPPER({name}.s) LIKE '%B%'",
            f"{name}.ts >= TIMESTAMP '2026-03-14 23:59:4{low}'",
            f"CASE WHEN {name}.b THEN {name}.v ELSE {name}.w END > 2",
        ]
    )


def across(r: random.Random, name: str, names: str) -> str:
    """A condition that reads other rows of the match."""
    other = r.choice(names)
    before = r.choice(names[: names.index(name) + 1])
    column = r.choice("vwd")
    return r.choice(
        [
            f"{name}.{column} >= {before}.{column}",
            f"{name}.{column} < {other}.{column}",
            f"{name}.v <> LAST({before}.v, {r.randrange(3)})",
            f"LAST({name}.v, 1) IS NULL OR {name}.v > LAST({name}.v, 1)",
            f"{name}.v <= FIRST({before}.v)",
            f"{name}.w > FIRST({before}.w, 1) OR FIRST({before}.w, 1) IS NULL",
            f"AVG({before}.{column}) < {r.randrange(2, 5)}",
            f"SUM({name}.v) < {r.randrange(3, 14)}",
            f"SUM({before}.w) >= {name}.v",
            f"COUNT({before}.id) < {r.randrange(1, 5)}",
            f"MAX({before}.v) > {name}.w",
            f"MIN({before}.s) <= {name}.s",
            f"TIMESTAMPDIFF(SECOND, FIRST({before}.ts), {name}.ts) < {r.randrange(1, 5)}",
            f"{name}.ts < FIRST({before}.ts) + INTERVAL '2' SECOND",
            f"{name}.v + {before}.v BETWEEN 3 AND {r.randrange(5, 12)}",
            f"({name}.k = {before}.k OR {name}.s = {before}.s)",
            f"SUM({before}.v * {before}.w) < 20",
            f"AVG({before}.m) <= {name}.m",
            f"COUNT(*) < {r.randrange(2, 5)}",
        ]
    )


#: What the columns of all parts of a query hold; each part fills them with measures of its own.
COLUMNS = {"n": "BIGINT", "x": "DOUBLE", "y": "STRING"}


def measure(r: random.Random, variables: str, column: str) -> str:
    """Of rows of these variables; of all rows of the match if there are none."""
    a, b = (r.choice(variables) + ".", r.choice(variables) + ".") if variables else ("", "")
    if column == "y":
        return r.choice(
            [
                f"{a}s",
                f"LAST({a}s, 1)",
                f"FIRST({a}k)",
                f"MIN({a}s)",
                "MAX(s)",
                f"CASE WHEN {a}v > {b}v THEN 'more' ELSE {b}s END",
                f"CAST({a}ts AS STRING)",
                f"CAST(SUM({a}m) AS STRING)",
                f"CAST(AVG({a}m) AS STRING)",
                f"CAST({a}m * {b}m AS STRING)",
                f"CAST(LAST({a}b) AS STRING) || {b}k",
                "CAST(MATCH_ROWTIME() AS STRING)",
            ]
        )
    of = r.choice(["v", "w"] if column == "n" else ["d", "m"])
    return r.choice(
        [
            f"{a}{of}",
            f"FIRST({a}{of}, {r.randrange(3)})",
            f"LAST({a}{of}, {r.randrange(3)})",
            f"LAST({of}, {r.randrange(3)})",
            f"SUM({a}{of})",
            f"AVG({a}{of})",
            f"AVG({of})",
            f"MIN({a}{of})",
            f"MAX({a}{of}) - MIN({b}{of})",
            f"COUNT({a}{of})",
            f"SUM({a}{of} * {a}w)",
            f"{a}{of} + {b}{of}",
            f"COALESCE(LAST({a}{of}), -1)",
            f"TIMESTAMPDIFF(SECOND, FIRST({a}ts), LAST({b}ts))",
            "COUNT(*)",
            f"SUM({of})",
            f"SUM({a}v * 1000000000)",
        ]
    )


#: Measures under the names of the columns of `t`, for patterns over matches.
ROW = (
    "LAST(id) AS id, LAST(k) AS k, FIRST(s) AS s, CAST(COUNT(*) AS INT) AS v, SUM(w) AS w, AVG(d) AS d, MAX(m) AS m, "
    "LAST(b) AS b, MATCH_ROWTIME() AS ts"
)


def is_open(variables: list[Variable]) -> bool:
    """The same rows may belong to the variables in several ways, of which Flink takes any."""
    last = max(i for i, of in enumerate(variables) if of.least)
    several = [of for of in variables[:last] if of.least != of.most]
    return any(not of.greedy for of in several[:-1])


def measures(r: random.Random, names: str) -> str:
    return ", ".join(
        ["FIRST(id) AS f", "LAST(id) AS l"]
        + [f"CAST({measure(r, names, column)} AS {ty}) AS {column}" for column, ty in COLUMNS.items()]
    )


def pattern(r: random.Random, made: str = "", more: str = "", order: str = "") -> str:
    """MATCH_RECOGNIZE with these measures, or with those of COLUMNS and some more."""
    count = r.choice([1, 2, 2, 3, 3, 3, 4, 5])
    names = NAMES[:count]
    needed = r.randrange(count)
    reads_others = r.random() < 0.5
    variables: list[Variable] = []
    for i, name in enumerate(names):
        # Flink refuses a variable that may be left out behind a greedy one.
        after_greedy = bool(variables) and variables[-1].greedy
        # Where a match waits for an older run, Flink may give a longer one instead that begins with the same row, though the
        # quantifier takes as few rows as it can. Conditions that read other rows leave older runs open.
        variables.append(Variable(r, name, i == needed or after_greedy, i + 1 == count, reads_others))
    conditions = []
    for name in names:
        if r.random() < 0.8:
            parts = [own(r, name)]
            if reads_others and r.random() < 0.7:
                parts = r.choice([parts, [], []]) + [across(r, name, names)]
            conditions.append(f"{name} AS " + " AND ".join(f"({part})" if " OR " in part else part for part in parts))
    conditions = conditions or ["a AS a.v > 2"]
    skip = r.choice(["", " AFTER MATCH SKIP PAST LAST ROW", " AFTER MATCH SKIP PAST LAST ROW", " AFTER MATCH SKIP TO NEXT ROW"])
    later = [of.name for i, of in enumerate(variables) if of.least and any(before.least for before in variables[:i])]
    if later and not is_open(variables) and r.random() < 0.3:
        skip = f" AFTER MATCH SKIP TO {r.choice(['FIRST', 'LAST'])} {r.choice(later)}"
    within = f" WITHIN INTERVAL '{r.choice([2, 3, 5, 8, 20, 90])}' SECOND"
    # Without WITHIN Flink keeps a match back at the end of the input if an older run is still open.
    if all(of.least == of.most for of in variables) and r.random() < 0.5:
        within = ""
    partition = "" if made else r.choice(["", "PARTITION BY k ", "PARTITION BY k ", "PARTITION BY k, s ", "PARTITION BY b ", "PARTITION BY m "])
    order = order or r.choice(["ts", "ts", "ts, v DESC, id", "ts ASC, s, id DESC"])
    rows_per_match = r.choice(["", " ONE ROW PER MATCH"])
    return (
        f"MATCH_RECOGNIZE ({partition}ORDER BY {order} MEASURES {made or measures(r, '' if is_open(variables) else names) + more}{rows_per_match}{skip} "
        f"PATTERN ({' '.join(of.text for of in variables)}){within} DEFINE {', '.join(conditions)})"
    )


def source(r: random.Random, view: str) -> tuple[str, str]:
    """What a pattern reads: a table, a query that adds rows only, or the matches of another pattern. Behind it the view for it."""
    size = r.choice([1, 2, 5])
    over = f"OVER (PARTITION BY k ORDER BY ts RANGE BETWEEN INTERVAL '{size}' SECOND PRECEDING AND CURRENT ROW)"
    return r.choice(
        [
            ("(SELECT * FROM t WHERE v < 5)", ""),
            ("(SELECT id, k, s, v + 1 AS v, w, d, m, b, ts FROM t WHERE w IS NOT NULL)", ""),
            (f"(SELECT id, k, s, v, SUM(w) {over} AS w, AVG(d) {over} AS d, m, b, ts FROM t)", ""),
            (
                "(SELECT MAX(id) AS id, k, MIN(s) AS s, CAST(COUNT(*) AS INT) AS v, SUM(w) AS w, AVG(d) AS d, MAX(m) AS m, "
                f"TRUE AS b, window_time AS ts FROM TABLE(TUMBLE(TABLE t, DESCRIPTOR(ts), INTERVAL '{size}' SECOND)) "
                "GROUP BY k, window_start, window_end, window_time)",
                "",
            ),
            (view, f"CREATE VIEW {view} AS SELECT * FROM t {pattern(r, made=ROW)};\n"),
        ]
    )


def used(r: random.Random, number: int) -> tuple[str, str]:
    """A query over the matches of a pattern with the columns `f, l, n, x, y`. Behind it the views that it needs.

    It reads `t`, whose rows all come before event time goes on: a match that has waited for an older run would be late elsewhere.
    """
    kind = r.choice(["source", "source", "source", "group", "window", "join", "near"])
    if kind == "source":
        rows, view = source(r, f"p{number}")
        # Rows of equal time may come out of windows and OVER in any order.
        return f"f, l, n, x, y FROM {rows} {pattern(r, order='ts, id, k')}", view
    if kind == "group":
        return f"MIN(f) AS f, MAX(l) AS l, COUNT(n) AS n, SUM(x) AS x, y FROM t {pattern(r)} GROUP BY y", ""
    if kind == "join":
        return f"f, l, v AS n, d AS x, t.s AS y FROM (SELECT * FROM t {pattern(r)}) AS m JOIN t ON m.l = t.id AND m.n < t.v", ""
    name = f"m{number}"
    view = f"CREATE VIEW {name} AS SELECT f, l, n, x, y, mt FROM t {pattern(r, more=', MATCH_ROWTIME() AS mt')};\n"
    if kind == "near":
        near = "t.ts BETWEEN m.mt - INTERVAL '2' SECOND AND m.mt + INTERVAL '1' SECOND"
        return f"f, l, v AS n, d AS x, s AS y FROM {name} AS m JOIN t ON m.n = t.v AND {near}", view
    window = r.choice(
        [
            f"TUMBLE(TABLE {name}, DESCRIPTOR(mt), INTERVAL '3' SECOND)",
            f"HOP(TABLE {name}, DESCRIPTOR(mt), INTERVAL '2' SECOND, INTERVAL '4' SECOND)",
            f"SESSION(TABLE {name}, DESCRIPTOR(mt), INTERVAL '1.250' SECOND)",
        ]
    )
    columns = "MIN(f) AS f, MAX(l) AS l, COUNT(n) AS n, SUM(x) AS x, CAST(window_start AS STRING) AS y"
    return f"{columns} FROM TABLE({window}) GROUP BY window_start, window_end", view


def query(r: random.Random) -> Query:
    """Several patterns: starting a query takes Flink longer than its rows."""
    parts = [(f"f, l, n, x, y FROM {r.choice(['t', 'late'])} {pattern(r)}", "") for _ in range(9)]
    parts.append(used(r, len(parts)))
    views = "".join(views for _, views in parts)
    return Query(views + "\nUNION ALL ".join(f"SELECT {number} AS q, {text}" for number, (text, _) in enumerate(parts)))
