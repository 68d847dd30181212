"""Everything that brings two tables together: joins of all kinds, subqueries, UNNEST, and queries over their results.

`t` has readings in no order of time, of which none is late. `u` has equal times, few keys and other types. `c` is a table of
changes with a key: rows are updated and deleted. `h` has the versions of each key, and so has `l`, without a key, as a view reads it.

Left out, because the result depends on the order in which rows of two inputs happen to meet, in Flink as here: late rows on a side
of a join in time, and aggregates such as LAST_VALUE over the result of a join. The rows of `l` come in order of time, since Flink
leaves a version out of a view when a newer one of its key has come before.
"""

import dataclasses
import datetime
import json
import random

import readings
from compare import Query
from flink import Row

TABLES = (
    readings.TABLES
    + """CREATE TABLE u (id INT, k STRING, s VARCHAR(3), v BIGINT, w SMALLINT, d FLOAT, m DECIMAL(6, 1), b BOOLEAN, ts TIMESTAMP(3),
  WATERMARK FOR ts AS ts - INTERVAL '99' SECOND)
WITH ('connector' = 'filesystem', 'path' = '${dir}/u.ndjson', 'format' = 'json');
CREATE TABLE c (id INT, k STRING, s STRING, v INT, w BIGINT, d DOUBLE, m DECIMAL(10, 2), b BOOLEAN, PRIMARY KEY (id) NOT ENFORCED)
WITH ('connector' = 'filesystem', 'path' = '${dir}/c.ndjson', 'format' = 'debezium-json');
CREATE TABLE h (k STRING, x INT, y STRING, ts TIMESTAMP(3), WATERMARK FOR ts AS ts - INTERVAL '99' SECOND,
  PRIMARY KEY (k) NOT ENFORCED)
WITH ('connector' = 'filesystem', 'path' = '${dir}/h.ndjson', 'format' = 'debezium-json');
CREATE TABLE l (k STRING, x INT, y STRING, ts TIMESTAMP(3), WATERMARK FOR ts AS ts - INTERVAL '99' SECOND)
WITH ('connector' = 'filesystem', 'path' = '${dir}/l.ndjson', 'format' = 'json');
"""
)

START = datetime.datetime(2026, 3, 14, 23, 59, 30)


@dataclasses.dataclass
class Change:
    before: Row | None
    after: Row | None

    def line(self) -> str:
        operation = "d" if self.after is None else "c" if self.before is None else "u"
        return json.dumps({"before": self.before, "after": self.after, "op": operation}) + "\n"


def changes(r: random.Random) -> list[Change]:
    """Inserts, updates and deletes of few rows."""
    now: dict[int, Row] = {}
    out: list[Change] = []
    for row in readings.rows(r, r.choice([6, 16])):
        number = r.randrange(1, 7)
        new = {name: row[name] for name in ["k", "s", "v", "w", "d", "m", "b"]} | {"id": number}
        old = now.pop(number, None)
        if old is not None and r.random() < 0.3:
            out.append(Change(old, None))
        else:
            out.append(Change(old, new))
            now[number] = new
    return out


def versions(r: random.Random) -> list[Change]:
    """Versions of few keys, in order of time; a deleted row carries the time at which it was deleted."""
    now: dict[str, Row] = {}
    out: list[Change] = []
    for step in sorted(r.sample(range(80), r.choice([4, 12]))):
        k = r.choice("aabc")
        time = (START + datetime.timedelta(seconds=step)).isoformat(" ", "milliseconds")
        old = now.pop(k, None)
        if old is not None and r.random() < 0.25:
            out.append(Change(old | {"ts": time}, None))
        else:
            new: Row = {"k": k, "x": r.choice([None, 1, 2, 3]), "y": r.choice(["a", "b", None]), "ts": time}
            out.append(Change(old, new))
            now[k] = new
    return out


def ties(r: random.Random) -> list[Row]:
    """Rows of which many have the same time."""
    out = readings.rows(r, r.choice([6, 14]))
    for row in out:
        row["ts"] = (START + datetime.timedelta(seconds=5 * r.randrange(14))).isoformat(" ", "milliseconds")
        row["m"] = r.choice([None, 0, 1.5, 3, 3.5])
        del row["ar"], row["mp"]
    return out


def files(r: random.Random) -> dict[str, str]:
    return readings.files(r) | {
        "u.ndjson": readings.lines(ties(r)),
        "c.ndjson": "".join(change.line() for change in changes(r)),
        "h.ndjson": "".join(change.line() for change in versions(r)),
        "l.ndjson": readings.lines([change.after for change in versions(r) if change.after is not None]),
    }


COLUMNS = "id, k, s, v, w, d, m, b"
JOINS = ["JOIN", "JOIN", "LEFT JOIN", "RIGHT JOIN", "FULL JOIN"]


def maybe(r: random.Random, text: str, chance: float = 0.4) -> str:
    return text if r.random() < chance else ""


def where(r: random.Random) -> str:
    return r.choice(
        ["", "", " WHERE v > 2", " WHERE b", " WHERE k IS NOT NULL", " WHERE MOD(id, 2) = 1", " WHERE s <> 'a' OR m > 5"]
    )


def table(r: random.Random) -> str:
    """A relation with the columns `COLUMNS`."""
    return r.choice(
        [
            f"(SELECT {COLUMNS} FROM t{where(r)})",
            f"(SELECT {COLUMNS} FROM t{where(r)})",
            f"(SELECT {COLUMNS} FROM u{where(r)})",
            f"(SELECT {COLUMNS} FROM u{where(r)})",
            f"(SELECT {COLUMNS} FROM c{where(r)})",
            "c",
            "(SELECT MAX(id) AS id, k, MIN(s) AS s, SUM(v) AS v, COUNT(*) AS w, MAX(d) AS d, SUM(m) AS m, b"
            f" FROM {r.choice('tuc')}{where(r)} GROUP BY k, b)",
            f"(SELECT {COLUMNS} FROM (SELECT *, ROW_NUMBER() OVER (PARTITION BY {r.choice(['k', 'b', 'k, b'])}"
            f" ORDER BY {r.choice(['v DESC', 'm', 's DESC', 'w'])}, id) AS n FROM {r.choice('tuc')}) WHERE n <= {r.choice('123')})",
            f"(SELECT DISTINCT v AS id, k, s, v, w, d, m, b FROM {r.choice('tuc')}{where(r)})",
            f"(SELECT {COLUMNS} FROM t WHERE b UNION ALL SELECT {COLUMNS} FROM {r.choice('tc')} WHERE v > 3)",
        ]
    )


def equal(r: random.Random, a: str, z: str, with_nulls: bool = True) -> str:
    """A pair of columns that must be equal."""
    # Flink takes no two types here.
    same = [
        f"{a}.k IS NOT DISTINCT FROM {z}.k",
        f"{a}.b IS NOT DISTINCT FROM {z}.b",
        f"{a}.b = {z}.b AND {a}.k IS NOT DISTINCT FROM {z}.k",
    ]
    return r.choice(
        [
            *(same if with_nulls else []),
            f"{a}.k = {z}.k",
            f"{a}.k = {z}.k",
            f"{a}.k = {z}.k",
            f"{a}.k = {z}.s",
            f"{a}.v = {z}.v",
            f"{a}.v = {z}.w",
            f"{a}.v = {z}.m",
            f"{a}.v = {z}.d",
            f"{a}.m = {z}.m",
            f"{a}.m = {z}.w",
            f"{a}.d = {z}.m",
            f"{a}.d = {z}.d",
            f"{a}.b = {z}.b",
            f"{a}.id = {z}.id",
            f"{a}.v + 1 = {z}.v",
            f"MOD({a}.id, 3) = MOD({z}.id, 3)",
            f"UPPER({a}.s) = UPPER({z}.s)",
            f"{a}.k = {z}.k AND {a}.b = {z}.b",
            f"({a}.k, {a}.b) = ({z}.k, {z}.b)",
        ]
    )


def more(r: random.Random, a: str, z: str, with_nulls: bool = True) -> str:
    """Any other condition. `with_nulls`: also those that hold although a column of `a` is NULL."""
    loose = [
        f"{a}.v IS NULL",
        f"({a}.v = {z}.v OR {a}.s = {z}.s)",
        f"({a}.b OR {z}.v IS NULL)",
        f"{a}.s IS DISTINCT FROM {z}.s",
        f"COALESCE({a}.s, '') <> COALESCE({z}.s, '')",
        f"({a}.k = {z}.k AND {a}.v > 1 OR {a}.k = {z}.k AND {z}.v > 1)",
    ]
    return r.choice(
        [
            *(loose if with_nulls else []),
            f"{a}.v < {z}.v",
            f"{a}.v <> {z}.w",
            f"{a}.m >= {z}.d",
            f"{a}.b",
            f"NOT {z}.b",
            f"{z}.v > 2",
            f"{a}.v BETWEEN {z}.v - 1 AND {z}.v + 2",
            f"{a}.s LIKE {z}.s || '%'",
            f"{a}.v IN ({z}.v, {z}.w, 3)",
            f"{a}.id < {z}.id",
        ]
    )


def condition(r: random.Random, a: str, z: str) -> str:
    if r.random() < 0.15:
        return more(r, a, z)
    return equal(r, a, z) + maybe(r, " AND " + more(r, a, z)) + maybe(r, " AND " + more(r, a, z), 0.1)


def aggregates(r: random.Random, names: list[str]) -> str:
    """Aggregates whose result does not depend on the order of rows."""
    out = []
    for i in range(r.randint(1, 3)):
        name = r.choice(names)
        call = r.choice(
            [
                "COUNT(*)",
                f"COUNT({name}.v)",
                f"SUM({name}.v)",
                f"SUM({name}.m)",
                f"AVG({name}.v)",
                f"MIN({name}.s)",
                f"MAX({name}.d)",
                f"COUNT(DISTINCT {name}.k)",
                f"SUM(DISTINCT {name}.v)",
                f"MAX({name}.id)",
                f"SUM(CASE WHEN {name}.b THEN 1 ELSE 0 END)",
            ]
        )
        out.append(f"{call}{maybe(r, f' FILTER (WHERE {name}.v > 2)', 0.2)} AS x{i}")
    return ", ".join(out)


def joined(r: random.Random, count: int) -> tuple[str, list[str]]:
    """A FROM of `count` tables, and their names."""
    names = ["a", "e", "f", "g"][:count]
    text = f"{table(r)} AS a"
    for i, name in enumerate(names[1:], 1):
        text += f" {r.choice(JOINS)} {table(r)} AS {name} ON {condition(r, r.choice(names[:i]), name)}"
    return text, names


def regular(r: random.Random) -> Query:
    text, names = joined(r, r.choice([2, 2, 2, 3, 3, 4]))
    a, z = names[0], names[-1]
    text += r.choice(["", "", f" WHERE {z}.v IS NULL OR {z}.v > 1", f" WHERE {a}.id IS NOT NULL", f" WHERE {more(r, a, z)}"])
    every = ", ".join(f"{name}.id AS {name}_id, {name}.v AS {name}_v" for name in names)
    return Query(
        r.choice(
            [
                f"SELECT {every} FROM {text}",
                f"SELECT {a}.k, COALESCE({a}.s, {z}.s) AS s, {z}.m + {a}.v AS x, {z}.d FROM {text}",
                f"SELECT {a}.k, {aggregates(r, names)} FROM {text} GROUP BY {a}.k{maybe(r, ' HAVING COUNT(*) > 1', 0.2)}",
                f"SELECT {aggregates(r, names)} FROM {text}",
                f"SELECT DISTINCT {a}.k, {z}.b FROM {text}",
                f"SELECT n, COUNT(*) AS c FROM (SELECT {a}.id, COUNT({z}.id) AS n FROM {text} GROUP BY {a}.id) GROUP BY n",
                f"SELECT * FROM (SELECT {a}.k, {a}.id AS i, {z}.id AS j, ROW_NUMBER() OVER (PARTITION BY {a}.k"
                f" ORDER BY {a}.v DESC, {', '.join(f'{name}.id' for name in names)}) AS n FROM {text}) WHERE n <= 2",
            ]
        )
    )


def comma(r: random.Random) -> Query:
    """Tables that WHERE brings together, CROSS JOIN, USING and NATURAL."""
    a, z = table(r), table(r)
    few = f"(SELECT k, v AS p, s AS q FROM {r.choice('tuc')}{where(r)})"
    return Query(
        r.choice(
            [
                f"SELECT a.id AS i, z.id AS j FROM {a} AS a, {z} AS z WHERE {condition(r, 'a', 'z')}",
                f"SELECT a.id AS i, z.id AS j FROM {a} AS a CROSS JOIN {z} AS z{maybe(r, ' WHERE ' + condition(r, 'a', 'z'))}",
                f"SELECT k, a.id AS i, z.id AS j FROM {a} AS a {r.choice(JOINS)} {z} AS z USING (k{r.choice(['', ', b', ', v'])})",
                f"SELECT * FROM {few} AS a NATURAL {r.choice(JOINS)} (SELECT k, s AS o FROM u) AS z",
                f"SELECT * FROM {few} AS a NATURAL {r.choice(JOINS)} (SELECT k, v AS p, s AS o FROM c) AS z",
                f"SELECT x.id AS i, y.id AS j FROM t AS x JOIN t AS y ON x.k = y.k AND {more(r, 'x', 'y')}",
                f"SELECT x.id AS i, y.id AS j FROM t AS x, t AS y WHERE {condition(r, 'x', 'y')}",
                f"SELECT a.id, name FROM {a} AS a {r.choice(JOINS)} (VALUES ('a', 'first'), ('b', 'the second'),"
                " (CAST(NULL AS STRING), 'none'), ('b', 'again')) AS n (k, name) ON a.k = n.k",
                f"SELECT a.id, y FROM {a} AS a {r.choice(JOINS)} (VALUES (1, 1.5), (2, 2.25), (2, 2.5)) AS n (x, y) ON a.v = n.x",
            ]
        )
    )


def subquery(r: random.Random) -> Query:
    """EXISTS, IN, scalar subqueries and their negations, in WHERE and SELECT."""
    a, z = table(r), table(r)
    negated = maybe(r, "NOT ", 0.5)
    # Flink leaves out rows whose condition holds although the column that the subquery reads outside is NULL.
    same = equal(r, "a", "z", with_nulls=False)
    other = more(r, "a", "z", with_nulls=False)
    some = maybe(r, f" AND {other}")
    call = r.choice(["MAX(z.v)", "COUNT(*)", "SUM(z.m)", "MIN(z.id)", "AVG(z.v)", "COUNT(z.s)"])
    than = r.choice(["=", "<", ">", "<>", ">="])
    return Query(
        r.choice(
            [
                f"SELECT id, k FROM {a} AS a WHERE {negated}EXISTS (SELECT 1 FROM {z} AS z WHERE {same}{some})",
                f"SELECT id, k FROM {a} AS a WHERE {negated}EXISTS (SELECT 1 FROM {z} AS z WHERE {same}{some})",
                f"SELECT id, k FROM {a} AS a WHERE {negated}EXISTS (SELECT 1 FROM {z} AS z WHERE {other})",
                f"SELECT id, k FROM {a} AS a WHERE {negated}EXISTS (SELECT 1 FROM {z} AS z WHERE z.v > {r.choice(['3', '99'])})",
                f"SELECT id, k FROM {a} AS a WHERE {r.choice('vwm')} {negated}IN (SELECT {r.choice('vwm')} FROM {z} AS z)",
                f"SELECT id, k FROM {a} AS a WHERE k {negated}IN (SELECT {r.choice('ks')} FROM {z} AS z WHERE {same})",
                f"SELECT id, k FROM {a} AS a WHERE v {negated}IN (SELECT z.v FROM {z} AS z WHERE z.v IS NOT NULL{some})",
                f"SELECT id FROM {a} AS a WHERE (k, b) {negated}IN (SELECT k, b FROM {z} AS z)",
                f"SELECT id FROM {a} AS a WHERE k {negated}IN (SELECT k FROM {z} AS z GROUP BY k HAVING COUNT(*) > 1)",
                f"SELECT id FROM {a} AS a WHERE v IN (SELECT v FROM {z} AS z) {r.choice(['AND', 'OR'])} k = 'a'",
                f"SELECT id FROM {a} AS a WHERE EXISTS (SELECT 1 FROM {z} AS z WHERE z.k = a.k) AND k {negated}IN (SELECT s FROM u)",
                f"SELECT id, v FROM {a} AS a WHERE v {than} (SELECT {call} FROM {z} AS z)",
                f"SELECT id, v FROM {a} AS a WHERE v {than} (SELECT {call} FROM {z} AS z WHERE {same}{some})",
                f"SELECT id, v FROM {a} AS a WHERE v {than} (SELECT {call} FROM {z} AS z WHERE {other})",
                f"SELECT id, (SELECT {call} FROM {z} AS z) AS x FROM {a} AS a",
                f"SELECT id, (SELECT {call} FROM {z} AS z WHERE {same}) AS x FROM {a} AS a",
                f"SELECT id, (SELECT {call} FROM {z} AS z WHERE {other}) AS x FROM {a} AS a",
                f"SELECT k, COUNT(*) AS n FROM {a} AS a WHERE v {than} (SELECT {call} FROM {z} AS z WHERE z.k = a.k) GROUP BY k",
                f"SELECT k, SUM(v) AS v FROM {a} AS a GROUP BY k HAVING SUM(v) {than} (SELECT {call} FROM {z} AS z)",
                f"SELECT id, v {r.choice(['= ANY', '<> ALL', '= SOME', '> ALL', '< ANY'])} (SELECT v FROM {z} AS z) AS x FROM {a} AS a",
                f"SELECT id, k {negated}IN (SELECT k FROM {z} AS z) AS x FROM {a} AS a",
                f"SELECT id, {negated}EXISTS (SELECT 1 FROM {z} AS z WHERE z.k = a.k) AS x FROM {a} AS a",
            ]
        )
    )


def timed(r: random.Random) -> str:
    """A table with event time."""
    return r.choice(
        ["t", "u", "(SELECT * FROM t WHERE MOD(id, 2) = 0)", "(SELECT * FROM u WHERE b)", "(SELECT * FROM t WHERE v > 2)"]
    )


def between(r: random.Random) -> str:
    return r.choice(
        [
            "a.ts BETWEEN z.ts - INTERVAL '10' SECOND AND z.ts + INTERVAL '5' SECOND",
            "z.ts >= a.ts AND z.ts < a.ts + INTERVAL '15' SECOND",
            "z.ts BETWEEN a.ts + INTERVAL '2' SECOND AND a.ts + INTERVAL '20' SECOND",
            "a.ts = z.ts",
            "a.ts > z.ts - INTERVAL '5' SECOND AND a.ts <= z.ts",
            "a.ts BETWEEN z.ts AND z.ts + INTERVAL '0.5' SECOND",
            "z.ts - INTERVAL '5' SECOND <= a.ts AND z.ts + INTERVAL '5' SECOND >= a.ts",
        ]
    )


def interval(r: random.Random) -> Query:
    on = f"{equal(r, 'a', 'z')} AND {between(r)}{maybe(r, ' AND ' + more(r, 'a', 'z'), 0.3)}"
    if r.random() < 0.1:
        on = between(r)
    text = f"{timed(r)} AS a {r.choice(JOINS)} {timed(r)} AS z ON {on}"
    size = r.choice([10, 20])
    return Query(
        r.choice(
            [
                f"SELECT a.id AS i, z.id AS j, a.k, z.s FROM {text}",
                f"SELECT a.id AS i, z.id AS j, a.ts AS x, z.ts AS y FROM {text}",
                f"SELECT a.k, {aggregates(r, ['a', 'z'])} FROM {text} GROUP BY a.k",
                f"WITH j AS (SELECT a.k, z.v, a.ts FROM {text.replace('RIGHT', 'LEFT').replace('FULL', 'LEFT')})"
                f" SELECT k, window_start, COUNT(*) AS n, SUM(v) AS v FROM TABLE(TUMBLE(TABLE j, DESCRIPTOR(ts), INTERVAL '{size}' SECOND))"
                " GROUP BY k, window_start, window_end",
                f"WITH j AS (SELECT a.id, a.k, z.v, a.ts FROM {text.replace('RIGHT', '').replace('FULL', '').replace('LEFT', '')})"
                f" SELECT j.id, x.id AS i, j.v FROM j {r.choice(JOINS)} t AS x ON j.k = x.k"
                " AND x.ts BETWEEN j.ts - INTERVAL '5' SECOND AND j.ts + INTERVAL '5' SECOND",
            ]
        )
    )


def window(r: random.Random) -> str:
    """A window function with its table to be put in."""
    return r.choice(
        [
            "TUMBLE(TABLE {}, DESCRIPTOR(ts), INTERVAL '10' SECOND)",
            "TUMBLE(TABLE {}, DESCRIPTOR(ts), INTERVAL '20' SECOND, INTERVAL '3' SECOND)",
            "HOP(TABLE {}, DESCRIPTOR(ts), INTERVAL '10' SECOND, INTERVAL '20' SECOND)",
            "CUMULATE(TABLE {}, DESCRIPTOR(ts), INTERVAL '10' SECOND, INTERVAL '30' SECOND)",
        ]
    )


def windows(r: random.Random) -> Query:
    shape = window(r)
    one, two = r.choice("tu"), r.choice("tu")
    same = "a.window_start = z.window_start AND a.window_end = z.window_end"
    on = same + maybe(r, " AND " + equal(r, "a", "z"), 0.85) + maybe(r, " AND " + more(r, "a", "z"), 0.3)
    a = f"(SELECT * FROM TABLE({shape.format(one)}){where(r)})"
    z = f"(SELECT * FROM TABLE({shape.format(two)}){where(r)})"
    group = "(SELECT k, window_start, window_end, COUNT(*) AS n, SUM(v) AS v FROM TABLE({}) GROUP BY k, window_start, window_end)"
    start = "COALESCE(a.window_start, z.window_start)"
    return Query(
        r.choice(
            [
                f"SELECT a.id AS i, z.id AS j, {start} AS ws FROM {a} AS a {r.choice(JOINS)} {z} AS z ON {on}",
                f"SELECT a.id AS i, z.id AS j, {start} AS ws FROM {a} AS a {r.choice(JOINS)} {z} AS z ON {on}",
                f"SELECT id, window_start FROM {a} AS a WHERE {maybe(r, 'NOT ', 0.5)}EXISTS (SELECT 1 FROM {z} AS z WHERE {on})",
                f"SELECT id, window_start FROM {a} AS a WHERE {r.choice('vw')} {maybe(r, 'NOT ', 0.5)}IN (SELECT {r.choice('vw')} FROM {z} AS z"
                f" WHERE {same})",
                f"SELECT a.k, a.n, z.v, a.window_end FROM {group.format(shape.format(one))} AS a {r.choice(JOINS)}"
                f" {group.format(shape.format(two))} AS z ON {same} AND {r.choice(['a.k = z.k', 'a.n = z.n', 'a.k = z.k AND a.n <= z.n'])}",
                f"SELECT a.id, z.n FROM {a} AS a {r.choice(JOINS)} {group.format(shape.format(two))} AS z ON {same} AND a.k = z.k",
                f"SELECT {start} AS ws, {aggregates(r, ['a', 'z'])} FROM {a} AS a {r.choice(JOINS)} {z} AS z ON {on} GROUP BY {start}",
                f"SELECT a.window_start, a.window_end, {aggregates(r, ['a', 'z'])} FROM {a} AS a JOIN {z} AS z ON {on}"
                " GROUP BY a.window_start, a.window_end",
            ]
        )
    )


VIEW = """WITH view_of_l AS (SELECT k, x, y, ts FROM
  (SELECT *, ROW_NUMBER() OVER (PARTITION BY k ORDER BY ts DESC) AS n FROM l) WHERE n = 1) """


def temporal(r: random.Random) -> Query:
    """Each row with the version of its time."""
    name = r.choice(["h", "view_of_l"])
    first = VIEW if name == "view_of_l" else ""
    left = r.choice(["t", "u", "(SELECT * FROM t WHERE MOD(id, 2) = 1)"])
    on = f"a.k = h.k{maybe(r, ' AND a.v > h.x', 0.2)}{maybe(r, ' AND a.b', 0.1)}"
    text = f"{left} AS a {r.choice(['', 'LEFT '])}JOIN {name} FOR SYSTEM_TIME AS OF a.ts AS h ON {on}"
    return Query(
        first
        + r.choice(
            [
                f"SELECT a.id, a.k, h.x, h.y FROM {text}{r.choice(['', ' WHERE h.x > 1', ' WHERE h.x IS NULL'])}",
                f"SELECT a.id, a.k, h.x, h.y, h.ts FROM {text}",
                f"SELECT h.y, COUNT(*) AS n, SUM(h.x) AS x, MAX(a.v) AS v FROM {text} GROUP BY h.y",
            ]
        )
    )


def unnest(r: random.Random) -> Query:
    items = r.choice(["CROSS JOIN UNNEST(t.ar) AS i (x)", "LEFT JOIN UNNEST(t.ar) AS i (x) ON TRUE"])
    pairs = r.choice(["CROSS JOIN UNNEST(t.mp) AS i (n, x)", "LEFT JOIN UNNEST(t.mp) AS i (n, x) ON TRUE"])
    z = table(r)
    return Query(
        r.choice(
            [
                f"SELECT t.id, x, z.id AS j FROM t {items} {r.choice(JOINS)} {z} AS z ON x = z.v",
                f"SELECT t.id, n, x, z.id AS j FROM t {pairs} {r.choice(JOINS)} {z} AS z ON n = z.k{maybe(r, ' AND x >= z.v')}",
                f"SELECT x, COUNT(*) AS n, SUM(t.v) AS v FROM t {items} GROUP BY x",
                f"SELECT t.id, x, o FROM t CROSS JOIN UNNEST(t.ar) WITH ORDINALITY AS i (x, o){maybe(r, ' WHERE x > 1')}",
                f"SELECT a.id, x FROM (SELECT t.id, t.ar FROM t JOIN {z} AS z ON {equal(r, 't', 'z')}) AS a CROSS JOIN UNNEST(a.ar) AS i (x)",
                f"SELECT k, x FROM (SELECT k, ARRAY_AGG(v) AS g FROM t GROUP BY k) AS a CROSS JOIN UNNEST(a.g) AS i (x)",
                f"SELECT t.id, x, y FROM t {items} CROSS JOIN UNNEST(t.mp) AS j (n, y){maybe(r, ' WHERE x = y')}",
            ]
        )
    )


KINDS = [regular] * 6 + [comma] * 3 + [subquery] * 6 + [interval] * 3 + [windows] * 4 + [temporal] * 2 + [unnest] * 1


def query(r: random.Random) -> Query:
    return r.choice(KINDS)(r)
