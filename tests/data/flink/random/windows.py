"""Windows as table functions and as group functions, with late rows and over a change of summer time."""

import datetime
import random

import aggregates
from aggregates import HAVING, NOTHING, WHERE, calls, table
from compare import Query
from readings import lines

__all__ = ["TABLES", "files", "query"]

#: In `t` and `z` no window ends before all rows have come. So it has to be for windows with an offset and for those of local
#: time: Flink passes rows on at full multiples of the window's size in UTC, and loses those that it passes on too late.
TABLES = (
    aggregates.TABLES
    + "".join(table(f"late{delay}", f"'{delay}' SECOND") for delay in (0, 1, 2, 5))
    + """CREATE TABLE z (id INT, k STRING, v INT, lz TIMESTAMP_LTZ(3), WATERMARK FOR lz AS lz - INTERVAL '99' HOUR)
WITH ('connector' = 'filesystem', 'path' = '${dir}/summer.ndjson', 'format' = 'json');
"""
)

#: Moments in UTC when summer time begins or ends somewhere.
CHANGES = ["2026-03-29 01:00", "2026-10-25 01:00", "2026-03-08 07:00", "2026-11-01 06:00", "2026-04-04 15:30"]
ZONES = ["UTC", "Europe/Berlin", "America/New_York", "Asia/Kolkata", "Australia/Lord_Howe"]
WINDOW = "window_start, window_end"
STREAMING = "SET 'execution.runtime-mode' = 'streaming';\n"


def files(r: random.Random) -> dict[str, str]:
    change = datetime.datetime.fromisoformat(r.choice(CHANGES))
    times = [change + datetime.timedelta(minutes=10 * r.randrange(-150, 150)) for _ in range(30)]
    summer: list[dict[str, object]] = [
        {"id": i, "k": r.choice("ab"), "v": r.choice([1, 2, 5, None]), "lz": time.isoformat(" ", "milliseconds") + "Z"}
        for i, time in enumerate(times)
    ]
    return {**aggregates.files(r), "summer.ndjson": lines(summer)}


def seconds(count: int) -> str:
    return f"INTERVAL '{count}' SECOND"


def function(r: random.Random, relation: str, time: str = "ts") -> str:
    """A window function that any query can stand on."""
    of = f"TABLE {relation}, DESCRIPTOR({time})"
    step = r.choice([1, 5, 10, 20, 30])
    offsets = [offset for offset in (3, -7, 25) if abs(offset) < step]
    offset = f", {seconds(r.choice(offsets))}" if relation == "t" and offsets and r.random() < 0.6 else ""
    return r.choice(
        [
            f"TUMBLE({of}, {seconds(step)}{offset})",
            f"HOP({of}, {seconds(step)}, {seconds(step * r.choice([1, 2, 3]))}{offset})",
            f"CUMULATE({of}, {seconds(step)}, {seconds(step * r.choice([2, 3]))}{offset})",
        ]
    )


def source(r: random.Random) -> tuple[str, str]:
    """A table and the options that it needs: inputs that end have no late rows otherwise."""
    return ("t", "") if r.random() < 0.4 else (r.choice(["late0", "late1", "late2", "late5"]), STREAMING)


def grouped(r: random.Random) -> Query:
    name, options = source(r)
    key = r.choice(
        ["", "", "k", "k", "k, b", "s", "v > 2", "MOD(id, 2)", "ROLLUP (k, b)", "GROUPING SETS ((k), (b), ())", "CUBE (k, b)"]
    )
    selected = {"": "", "v > 2": "v > 2 AS g, ", "MOD(id, 2)": "MOD(id, 2) AS g, "}.get(
        key, "k, b, " if "(" in key else f"{key}, "
    )
    window = r.choice(["window_start, window_end", "window_start, window_end, window_time"])
    of = function(r, name)
    # Flink puts a HOP and a CUMULATE together from parts, whose rows do not come in their order.
    aggregates = calls(r, of.startswith("TUMBLE"))
    group = f"GROUP BY {window}{', ' + key if key else ''}{r.choice(HAVING)}"
    return Query(
        f"SELECT {selected}{window}, {aggregates} FROM TABLE({of}){r.choice([*WHERE, NOTHING])} {group}", options=options
    )


def sessions(r: random.Random) -> Query:
    name, options = source(r)
    key = r.choice(["", "k", "k", "k, b", "s"])
    partition = f" PARTITION BY {f'({key})' if ', ' in key else key}" if key else ""
    of = f"SESSION(TABLE {name}{partition}, DESCRIPTOR(ts), {seconds(r.choice([1, 3, 8]))})"
    keys = f"{key}, " if key else ""
    figures = f"{calls(r)} FROM TABLE({of}){r.choice(WHERE)}"
    return Query(f"SELECT {keys}{WINDOW}, {figures} GROUP BY {keys}{WINDOW}{r.choice(HAVING)}", options=options)


def older(r: random.Random) -> Query:
    """GROUP BY TUMBLE(ts, …)."""
    name, options = source(r)
    window, size = r.choice(
        [
            ("TUMBLE", seconds(10)),
            ("TUMBLE", "INTERVAL '1' MINUTE"),
            ("HOP", f"{seconds(10)}, {seconds(30)}"),
            ("SESSION", seconds(5)),
        ]
    )
    key = r.choice(["", "k, ", "k, b, "])
    bounds = (
        f"{window}_START(ts, {size}) AS a, {window}_END(ts, {size}) AS z{r.choice(['', f', {window}_ROWTIME(ts, {size}) AS e'])}"
    )
    return Query(
        f"SELECT {key}{bounds}, {calls(r)} FROM {name}{r.choice(WHERE)} GROUP BY {key}{window}(ts, {size}){r.choice(HAVING)}",
        options=options,
    )


def rows_with_windows(r: random.Random) -> Query:
    name, options = source(r)
    return Query(
        f"SELECT id, window_start, window_end, window_time FROM TABLE({function(r, name)}){r.choice(WHERE)}", options=options
    )


def by_start_alone(r: random.Random) -> Query:
    """No windows for GROUP BY, which needs both ends: a result that is updated."""
    name, options = source(r)
    key = r.choice(["window_start", "k, window_start", "window_end", "DATE_FORMAT(window_start, 'HH:mm')"])
    selected = key if "(" not in key else f"{key} AS g"
    return Query(
        f"SELECT {selected}, {calls(r)} FROM TABLE({function(r, name)}){r.choice(WHERE)} GROUP BY {key}", options=options
    )


def some_windows(r: random.Random) -> Query:
    """Conditions on windows, in front of their groups and behind them."""
    name, options = source(r)
    of = function(r, name)
    middle = "TIMESTAMP '2026-03-15 00:00:00'"
    inner = f"SELECT k, window_start, window_end, {calls(r)} FROM TABLE({of}) GROUP BY k, window_start, window_end"
    return r.choice(
        [
            Query(f"SELECT * FROM ({inner}) WHERE window_start >= {middle}", options=options),
            Query(f"SELECT * FROM ({inner}) WHERE k = 'a' AND window_end < {middle}", options=options),
            Query(
                f"SELECT window_start, {calls(r)} FROM TABLE({of}) WHERE window_end > {middle} GROUP BY window_end, window_start",
                options=options,
            ),
            Query(f"SELECT DISTINCT k, window_start, window_end FROM TABLE({of})", options=options),
        ]
    )


def over_windows(r: random.Random) -> Query:
    name, options = source(r)
    inner = f"SELECT k, window_start AS ws, window_time AS wt, SUM(v) AS x, COUNT(*) AS c FROM TABLE({function(r, name)})"
    inner += " GROUP BY k, window_start, window_end, window_time"
    of = function(r, "a", "wt")
    outer = f"SELECT window_start, window_end, SUM(x) AS x, MAX(c) AS c, COUNT(*) AS n, MIN(ws) AS ws FROM TABLE({of})"
    return Query(
        f"WITH a AS ({inner}) {outer} GROUP BY window_start, window_end{r.choice(['', ' HAVING COUNT(*) > 1'])}", options=options
    )


def same_windows_again(r: random.Random) -> Query:
    """Groups of groups within the same windows."""
    name, options = source(r)
    of = function(r, name)
    inner = f"SELECT k, b, {WINDOW}, SUM(v) AS v, COUNT(*) AS n FROM TABLE({of}) GROUP BY k, b, {WINDOW}"
    outer = "SELECT k, window_start, window_end, MAX(n) AS n, SUM(v) AS v, COUNT(*) AS c"
    return Query(f"{outer} FROM ({inner}) GROUP BY k, window_start, window_end", options=options)


def first_rows(r: random.Random) -> Query:
    name, options = source(r)
    of = function(r, name)
    order = r.choice(["v", "m", "s", "d", "ts", "b"]) + r.choice(["", " DESC", " DESC NULLS LAST", " NULLS LAST"]) + ", id"
    more = r.choice(["", ", k", ", k, b"])
    rows = f"SELECT *, ROW_NUMBER() OVER (PARTITION BY window_start, window_end{more} ORDER BY {order}) AS n FROM TABLE({of})"
    if r.random() < 0.4:
        groups = f"SELECT k, {WINDOW}, COUNT(*) AS c, SUM(m) AS id FROM TABLE({of}) GROUP BY k, {WINDOW}"
        rows = f"SELECT *, ROW_NUMBER() OVER (PARTITION BY window_start, window_end ORDER BY c DESC, k) AS n FROM ({groups})"
    return Query(f"SELECT k, id, window_start, window_end, n FROM ({rows}) WHERE n <= {r.choice([1, 2, 3])}", options=options)


def over_others(r: random.Random) -> Query:
    """Over UNION ALL and joins by time. Which rows are late depends on the order in which two inputs are read: none here."""
    left, right = "(SELECT * FROM t WHERE MOD(id, 2) = 0) AS l", "(SELECT * FROM t WHERE MOD(id, 2) = 1) AS r"
    by_time = "r.ts BETWEEN l.ts - INTERVAL '10' SECOND AND l.ts"
    inner = r.choice(
        [
            "SELECT id, k, v, ts FROM t WHERE b UNION ALL SELECT id, s, w, ts FROM t WHERE v > 2",
            f"SELECT l.id, l.k, r.v, l.ts FROM {left} JOIN {right} ON l.k = r.k AND {by_time}",
            f"SELECT l.id, l.k, r.v, l.ts FROM {left} LEFT JOIN {right} ON l.k = r.k AND {by_time}",
            "SELECT id, k, v, ts FROM (SELECT *, ROW_NUMBER() OVER (PARTITION BY v ORDER BY ts) AS n FROM t) WHERE n = 1",
            "SELECT id, k, SUM(v) OVER (PARTITION BY k ORDER BY ts) AS v, ts FROM t",
        ]
    )
    figures = "COUNT(*) AS n, SUM(v) AS v, MAX(id) AS i, COUNT(DISTINCT v) AS c"
    return Query(f"WITH u AS ({inner}) SELECT k, {WINDOW}, {figures} FROM TABLE({function(r, 'u')}) GROUP BY k, {WINDOW}")


def joined(r: random.Random) -> Query:
    of = function(r, "t")

    def side(rest: int) -> str:
        return f"(SELECT * FROM TABLE({of}) WHERE MOD(id, 2) = {rest})"

    def groups(rest: int) -> str:
        inner = f"SELECT k, window_start, window_end, COUNT(*) AS id, SUM(v) AS v FROM TABLE({of}) WHERE MOD(id, 2) = {rest}"
        return f"({inner} GROUP BY k, window_start, window_end)"

    make = r.choice([side, groups])
    kind = r.choice(["", "LEFT", "RIGHT", "FULL"])
    on = f"l.window_start = r.window_start AND l.window_end = r.window_end AND l.k = r.k{r.choice(['', ' AND l.v < r.v'])}"
    columns = "l.id AS a, r.id AS z, l.k, COALESCE(l.window_start, r.window_start) AS ws"
    return Query(f"SELECT {columns} FROM {make(0)} AS l {kind} JOIN {make(1)} AS r ON {on}")


def in_local_time(r: random.Random) -> Query:
    zone = f"SET 'table.local-time-zone' = '{r.choice(ZONES)}';\n"
    figures = "COUNT(*) AS n, SUM(v) AS v, MIN(lz) AS f"
    key = r.choice(["", "k, "])
    if r.random() < 0.3:
        window, size = r.choice(
            [("TUMBLE", "INTERVAL '1' HOUR"), ("TUMBLE", "INTERVAL '1' DAY"), ("HOP", "INTERVAL '1' HOUR, INTERVAL '4' HOUR")]
        )
        bounds = f"{window}_START(lz, {size}) AS a, {window}_END(lz, {size}) AS z"
        return Query(f"SELECT {key}{bounds}, {figures} FROM z GROUP BY {key}{window}(lz, {size})", options=zone)
    of = r.choice(
        [
            "TUMBLE(TABLE z, DESCRIPTOR(lz), INTERVAL '1' HOUR)",
            "TUMBLE(TABLE z, DESCRIPTOR(lz), INTERVAL '1' DAY)",
            "TUMBLE(TABLE z, DESCRIPTOR(lz), INTERVAL '1' DAY, INTERVAL '6' HOUR)",
            "HOP(TABLE z, DESCRIPTOR(lz), INTERVAL '1' HOUR, INTERVAL '3' HOUR)",
            "CUMULATE(TABLE z, DESCRIPTOR(lz), INTERVAL '6' HOUR, INTERVAL '1' DAY)",
        ]
    )
    if r.random() < 0.2:
        return Query(f"SELECT id, lz, window_start, window_end, window_time FROM TABLE({of})", options=zone)
    window = f"{key}{WINDOW}, window_time"
    return Query(f"SELECT {window}, {figures} FROM TABLE({of}) GROUP BY {window}", options=zone)


def query(r: random.Random) -> Query:
    kinds = (
        [grouped] * 5
        + [sessions] * 2
        + [older] * 2
        + [rows_with_windows, over_windows, same_windows_again, first_rows, first_rows]
    )
    kinds += [by_start_alone, some_windows]
    return r.choice([*kinds, over_others, joined, in_local_time, in_local_time])(r)
