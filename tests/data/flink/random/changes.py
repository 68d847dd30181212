"""Queries over changelogs: rows that a database inserts, updates and deletes.

Both engines read `debezium-json` from files. `c` and `p` are the same rows, `p` with its PRIMARY KEY. Events of `twice` come more
than once, which `table.exec.source.cdc-events-duplicate` says. `t` only grows. `log` has the changes of `c` as plain rows.
"""

import json
import random
from collections.abc import Callable

import readings
from compare import Query
from readings import lines

COLUMNS = "id INT, k STRING, s STRING, v INT, w BIGINT, d DOUBLE, m DECIMAL(10, 2), b BOOLEAN, ts TIMESTAMP(3)"


def table(name: str, file: str, more: str = "") -> str:
    return f"""CREATE TABLE {name} ({COLUMNS}{more})
WITH ('connector' = 'filesystem', 'path' = '${{dir}}/{file}.ndjson', 'format' = 'debezium-json');
"""


KEY = ", PRIMARY KEY (id) NOT ENFORCED"
LOG = "CREATE VIEW log AS SELECT * FROM TO_CHANGELOG(input => TABLE c);\n"
TABLES = "".join(
    [readings.TABLES, table("c", "changes"), table("p", "changes", KEY), table("twice", "twice", KEY), table("u", "others", KEY), LOG]
)

Row = dict[str, object]


def changes(r: random.Random, count: int) -> list[Row]:
    """Events of a table whose column `id` is unique. Ids come again after they were deleted."""
    fresh = readings.rows(r, count)
    for row in fresh:
        del row["ar"], row["mp"]
    now: dict[object, Row] = {}
    events: list[Row] = []
    for row in fresh:
        action = r.random()
        if now and action < 0.25:
            old = now.pop(r.choice(list(now)))
            events.append({"before": old, "after": None, "op": "d"})
        elif now and action < 0.6:
            old = now[r.choice(list(now))]
            changed = r.sample([name for name in row if name != "id"], r.choice([0, 1, 2, 8]))
            new = {name: row[name] if name in changed else old[name] for name in row}
            now[new["id"]] = new
            events.append({"before": old, "after": new, "op": "u"})
        else:
            row["id"] = r.choice([i for i in range(1, count + 1) if i not in now])
            now[row["id"]] = row
            events.append({"before": None, "after": row, "op": r.choice("cr")})
    return events


def files(r: random.Random) -> dict[str, str]:
    events = changes(r, r.choice([8, 20, 40]))
    # A reader that begins again a few events before the place that it had reached.
    again = list(events)
    for _ in range(3):
        at = r.randrange(len(again))
        again[at:at] = again[max(0, at - r.randrange(8)) : at]
    return {
        **readings.files(r),
        "changes.ndjson": lines(events),
        "twice.ndjson": lines(again),
        "others.ndjson": lines(changes(r, r.choice([8, 20]))),
    }


WHERE = ["", "", "", " WHERE v > 2", " WHERE k IS NOT NULL", " WHERE NOT b", " WHERE s <> 'a'", " WHERE v IN (1, 3, 5) OR m > 5"]
HAVING = ["", "", " HAVING COUNT(*) > 1", " HAVING SUM(v) > 5", " HAVING MAX(s) <> 'b'", " HAVING COUNT(DISTINCT v) = 2"]


def aggregates(r: random.Random, p: str = "", ordered: bool = True) -> str:
    """`ordered`: rows come in one order, so that the first one is known."""
    calls = []
    for i in range(r.randint(2, 6)):
        any_type = r.choice(["v", "s", "m", "ts", "d", "b", "k"])
        number = r.choice(["v", "w", "m", "d"])
        choices = [
            "COUNT(*)",
            f"COUNT({p}{any_type})",
            f"COUNT(DISTINCT {p}{any_type})",
            f"SUM({p}{number})",
            f"SUM(DISTINCT {p}{r.choice('vwm')})",
            f"AVG({p}{number})",
            f"AVG(DISTINCT {p}v)",
            f"MIN({p}{any_type})",
            f"MAX({p}{any_type})",
            # Flink rounds those of whole numbers.
            f"STDDEV_POP({p}d)",
            f"VAR_SAMP({p}d)",
            f"SUM({p}v * {p}m)",
        ]
        if ordered:
            choices += [f"FIRST_VALUE({p}{any_type})", f"LAST_VALUE({p}{any_type})", f"LISTAGG({p}s)", f"LISTAGG({p}k, '|')"]
        conditions = [f"{p}v > 3", f"{p}b", f"{p}k = 'a'", f"{p}s IS NOT NULL", f"{p}m < 10"]
        only = f" FILTER (WHERE {r.choice(conditions)})" if r.random() < 0.3 else ""
        calls.append(f"{r.choice(choices)}{only} AS x{i}")
    return ", ".join(calls)


def source(r: random.Random) -> str:
    return r.choice(["c", "c", "p", "twice"])


def group(r: random.Random) -> str:
    grouping = r.choice(["k", "k", "k, b", "s", "v", "GROUPING SETS ((k, b), (k), ())", "ROLLUP (k, b)", "CUBE (k, b)"])
    columns = "k, b" if "(" in grouping else grouping
    if r.random() < 0.15:
        return f"SELECT {aggregates(r)} FROM {source(r)}{r.choice(WHERE)}"
    return f"SELECT {columns}, {aggregates(r)} FROM {source(r)}{r.choice(WHERE)} GROUP BY {grouping}{r.choice(HAVING)}"


def distinct(r: random.Random) -> str:
    columns = r.choice(["k", "k, b", "s", "v > 2 AS x", "m", "UPPER(s) AS x", "k, v", "CAST(ts AS DATE) AS x"])
    query = f"SELECT DISTINCT {columns} FROM {source(r)}{r.choice(WHERE)}"
    return query if r.random() < 0.6 else f"SELECT COUNT(*) AS n FROM ({query})"


def join(r: random.Random) -> str:
    left, right = r.choice([("c", "u"), ("p", "u"), ("t", "c"), ("c", "t"), ("p", "p"), ("u", "p"), ("twice", "u"), ("p", "twice")])
    on = r.choice(["l.k = r.k", "l.k = r.k", "l.id = r.id", "l.v = r.v", "l.k IS NOT DISTINCT FROM r.k", "l.v = r.w", "l.s = r.s AND l.b = r.b"])
    more = r.choice(["", "", " AND l.v < r.v", " AND l.b", " AND r.v > 2", " AND COALESCE(l.s, '') <> COALESCE(r.s, '')"])
    where = r.choice(["", "", " WHERE r.v IS NULL OR r.v > 1", " WHERE l.id IS NOT NULL", " WHERE l.v IS NULL"])
    body = f"FROM {left} AS l {r.choice(['', '', 'LEFT ', 'RIGHT ', 'FULL '])}JOIN {right} AS r ON {on}{more}{where}"
    if r.random() < 0.35:
        return f"SELECT l.k, {aggregates(r, r.choice(['l.', 'r.']), False)} {body} GROUP BY l.k"
    return f"SELECT l.id AS a, r.id AS z, l.k, r.v, COALESCE(l.s, r.s) AS s {body}"


def subquery(r: random.Random) -> str:
    name, no, where = source(r), r.choice(["", "NOT "]), r.choice(["", " AND u.b", " AND u.v = 3"])
    return r.choice(
        [
            f"SELECT id, k FROM {name} AS o WHERE {no}EXISTS (SELECT 1 FROM u WHERE u.k = o.k{where})",
            f"SELECT id, k FROM {name} WHERE v {no}IN (SELECT v FROM u WHERE u.id > 2{where})",
            f"SELECT id FROM {name} WHERE k {no}IN (SELECT k FROM u GROUP BY k HAVING COUNT(*) > 2)",
            f"SELECT id FROM t AS o WHERE {no}EXISTS (SELECT 1 FROM {name} AS u WHERE u.k = o.k AND u.v > o.v{where})",
            f"SELECT id, v FROM {name} WHERE v = (SELECT {r.choice(['MAX', 'MIN'])}(v) FROM u)",
        ]
    )


def top(r: random.Random) -> Query:
    """Ids are unique, so the order is total."""
    order = r.choice(["v", "m", "s", "d", "b", "ts", "k"]) + r.choice(["", " DESC", " NULLS LAST", " DESC NULLS LAST", " DESC NULLS FIRST"])
    keys = r.choice(["PARTITION BY k ", "PARTITION BY k, b ", ""])
    number = r.choice(["n <= 2", "n = 1", "n <= 3", "n = 2", "n BETWEEN 2 AND 3", "n < 3", "n > 1 AND n < 4"])
    grouped = "(SELECT k, b, MAX(id) AS id, SUM(v) AS v, MAX(m) AS m, MIN(s) AS s, MAX(d) AS d, MAX(ts) AS ts FROM c GROUP BY k, b)"
    rows = r.choice([source(r), source(r), f"(SELECT * FROM {source(r)} WHERE v > 1)", grouped])
    query = f"(SELECT *, ROW_NUMBER() OVER ({keys}ORDER BY {order}, id{r.choice(['', ' DESC'])}) AS n FROM {rows}) WHERE {number}"
    # Flink counts a single row of each key again whenever another one takes its place.
    if r.random() < 0.2 and " = " not in number:
        return Query(f"SELECT k, COUNT(*) AS c, SUM(v) AS v FROM {query} GROUP BY k")
    key = ("k", "b") if "b" in keys else ("k",) if keys else ()
    # Without their number Flink does not take back rows that leave places behind the first one.
    place = ("n",) if number in ("n BETWEEN 2 AND 3", "n > 1 AND n < 4") else r.choice([(), ("n",)])
    return Query(f"SELECT {', '.join(('k', 'b', 'id', 'v', *place))} FROM {query}", (*key, *place) if place or " = " in number else ())


def sets(r: random.Random) -> str:
    columns = r.choice(["k", "k, v", "s", "b, k", "m", "id, k"])
    operation = r.choice(["UNION", "UNION ALL", "INTERSECT", "INTERSECT ALL", "EXCEPT", "EXCEPT ALL"])
    left, right = r.choice([(source(r), "u"), (source(r), "t"), ("t", source(r)), ("u", source(r))])
    query = f"SELECT {columns} FROM {left}{r.choice(WHERE)} {operation} SELECT {columns} FROM {right}{r.choice(WHERE)}"
    return query if r.random() < 0.7 else f"SELECT COUNT(*) AS n, COUNT(DISTINCT {columns.split(',')[0]}) AS x FROM ({query})"


def nested(r: random.Random) -> str:
    name, keys = source(r), r.choice(["k, b", "k, s", "b, k"])
    inner = f"SELECT {keys}, COUNT(*) AS c, SUM(m) AS z, MIN(s) AS lo, MAX(v) AS hi FROM {name}{r.choice(WHERE)} GROUP BY {keys}"
    sides = f"(SELECT k, COUNT(*) AS c FROM {name} GROUP BY k) AS l {r.choice(['', 'LEFT ', 'FULL '])}JOIN"
    return r.choice(
        [
            f"SELECT c, COUNT(*) AS n, SUM(z) AS z, MAX(lo) AS lo, MIN(hi) AS hi FROM ({inner}) GROUP BY c{r.choice(['', ' HAVING COUNT(*) > 1'])}",
            f"SELECT k, COUNT(DISTINCT c) AS n, AVG(z) AS z, MAX(hi) AS hi FROM ({inner}) GROUP BY k",
            f"SELECT MAX(c) AS c, MIN(z) AS z, COUNT(DISTINCT lo) AS lo FROM ({inner})",
            f"SELECT l.k, l.c, r.x FROM {sides} (SELECT k, MAX(v) AS x FROM u WHERE b GROUP BY k) AS r ON l.k = r.k",
            f"SELECT k, v, COUNT(*) AS n FROM (SELECT DISTINCT k, v, b FROM {name}) GROUP BY k, v",
            f"SELECT x, COUNT(*) AS n FROM (SELECT l.id, COUNT(r.id) AS x FROM {name} AS l LEFT JOIN u AS r ON l.k = r.k GROUP BY l.id) GROUP BY x",
        ]
    )


def columns(r: random.Random) -> str:
    expressions = ["v + 1 AS x", "UPPER(s) AS x", "CASE WHEN b THEN k ELSE s END AS x", "m * 2 AS x", "ts", "w", "d"]
    return f"SELECT id, {r.choice(expressions)} FROM {source(r)}{r.choice(WHERE)}"


def as_column(r: random.Random) -> str:
    """What a row does as a column, and back."""
    words = "op => DESCRIPTOR(what), op_mapping => MAP['INSERT, UPDATE_AFTER', 'there', 'DELETE', 'gone']"
    return r.choice(
        [
            f"SELECT op, {aggregates(r)} FROM TO_CHANGELOG(input => TABLE {r.choice(['c', 'p', 't'])}) GROUP BY op",
            f"SELECT what, id, k FROM TO_CHANGELOG(input => TABLE {r.choice(['c', 'p', 't'])}, {words}){r.choice(WHERE)}",
            f"SELECT op, id, v FROM log{r.choice(WHERE)}",
            f"SELECT id, k, v FROM FROM_CHANGELOG(input => TABLE log){r.choice(WHERE)}",
            f"SELECT k, {aggregates(r)} FROM FROM_CHANGELOG(input => TABLE log){r.choice(WHERE)} GROUP BY k",
        ]
    )


KINDS: list[Callable[[random.Random], str | Query]] = [group, group, group, distinct, join, join, join, subquery, top, top, sets, nested, nested, columns, as_column]


def query(r: random.Random) -> Query:
    made = r.choice(KINDS)(r)
    made = made if isinstance(made, Query) else Query(made)
    made.options = "SET 'table.exec.source.cdc-events-duplicate' = 'true';\n" if "twice" in made.sql else ""
    return made
