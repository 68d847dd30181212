"""Queries in which the place of a row counts: first rows, OVER windows, LIMIT; with equal times, equal values and late rows.

All three tables are the same rows. `n` has no late ones. In `late` a row is late when one that came before it is newer by more than
a second; times are multiples of 400 ms, so that none is newer by exactly that. `now` has only the order in which its rows come.
"""

import datetime
import random

from compare import Query
from readings import lines

COLUMNS = "id INT, k STRING, s STRING, v INT, w BIGINT, d DOUBLE, m DECIMAL(10, 2), b BOOLEAN, ts TIMESTAMP(3)"


def table(name: str, more: str) -> str:
    return f"""CREATE TABLE {name} ({COLUMNS}, {more})
WITH ('connector' = 'filesystem', 'path' = '${{dir}}/input.ndjson', 'format' = 'json');
"""


TABLES = (
    table("n", "WATERMARK FOR ts AS ts - INTERVAL '99' SECOND")
    + table("late", "WATERMARK FOR ts AS ts - INTERVAL '1' SECOND")
    + table("now", "pt AS PROCTIME()")
)


def files(r: random.Random) -> dict[str, str]:
    def maybe(value: object) -> object:
        return None if r.random() < 0.15 else value

    rows: list[dict[str, object]] = []
    now = datetime.datetime(2026, 3, 14, 23, 59, 50)
    step = datetime.timedelta(milliseconds=400)
    for i in range(r.choice([8, 14, 30])):
        now += step * r.choice([0, 0, 0, 1, 1, 2, 5, 30])
        ts = now - step * r.choice([0, 0, 0, 0, 0, 0, 1, 2, 3, 8])
        row = {
            "id": i + 1,
            "k": maybe(r.choice("aaab")),
            "s": maybe(r.choice(["a", "b", "B", "", "ab"])),
            "v": maybe(r.randrange(4)),
            "w": maybe(r.randrange(7)),
            "d": maybe(r.randrange(9) / 4),
            "m": maybe(r.randrange(0, 50, 7) / 4),
            "b": maybe(r.random() < 0.5),
            "ts": ts.isoformat(" ", "milliseconds"),
        }
        rows.append(row)
    return {"input.ndjson": lines(rows)}


WHERE = ["", "", "", " WHERE v > 1", " WHERE k IS NOT NULL", " WHERE NOT b", " WHERE s <> 'a'", " WHERE v IN (1, 3) OR m > 5"]
KEYS = ["", "k", "k", "k", "k, b", "s", "v"]


def by(keys: str) -> str:
    return f"PARTITION BY {keys} " if keys else ""


def direction(r: random.Random) -> str:
    return r.choice(["", "", " DESC", " NULLS LAST", " DESC NULLS LAST", " DESC NULLS FIRST"])


def place(key: tuple[str, ...], number: tuple[str, ...], numbers: str) -> tuple[str, ...]:
    """What tells the rows of a Top-N apart, if there is something."""
    return (*key, *number) if number or numbers.startswith("n = ") else ()


def latest(r: random.Random) -> Query:
    """The first or last row of each key by time."""
    name, keys = r.choice(["n", "late", "now"]), r.choice(KEYS[1:])
    time = "pt" if name == "now" else "ts"
    rows = f"SELECT *, ROW_NUMBER() OVER ({by(keys)}ORDER BY {time}{r.choice(['', ' DESC', ' DESC'])}) AS n FROM {name}{r.choice(WHERE)}"
    key = tuple(keys.split(", "))
    more = r.choice(["", " AND v > 1", " AND b"])
    if r.random() < 0.2:
        return Query(f"SELECT k, COUNT(*) AS c, SUM(id) AS x FROM ({rows}) WHERE n = 1{more} GROUP BY k")
    return Query(f"SELECT {', '.join(dict.fromkeys((*key, 'id', 'm')))} FROM ({rows}) WHERE n = 1{more}", key)


def top(r: random.Random) -> Query:
    """The first rows by values of which many are equal: those that came first win."""
    keys, order = r.choice(KEYS), r.choice(["v", "m", "s", "d", "b", "ts", "v + id", "k"])
    numbers = r.choice(["n <= 2", "n <= 3", "n = 1", "n = 2", "n = 3", "n BETWEEN 2 AND 3", "n BETWEEN 1 AND 2", "n < 4", "3 > n", "n > 1 AND n <= 4"])
    second = r.choice(["", "", f", s{direction(r)}", f", m{direction(r)}", ", id DESC"])
    rows = f"SELECT *, ROW_NUMBER() OVER ({by(keys)}ORDER BY {order}{direction(r)}{second}) AS n FROM {r.choice(['n', 'late'])}{r.choice(WHERE)}"
    # Flink counts a single row of each key again whenever another one takes its place.
    if r.random() < 0.2 and not numbers.startswith("n = "):
        return Query(f"SELECT k, COUNT(*) AS c, SUM(id) AS x FROM ({rows}) WHERE {numbers} GROUP BY k")
    key, number = tuple(filter(None, keys.split(", "))), r.choice([(), ("n",)])
    columns = ", ".join(dict.fromkeys((*key, "id", *number)))
    return Query(f"SELECT {columns} FROM ({rows}) WHERE {numbers}", place(key, number, numbers))


def updating(r: random.Random) -> Query:
    """Of groups, whose rows change. Equal ones would stand in the order of their last change, so the key decides."""
    groups = "SELECT k, v, COUNT(*) AS c, SUM(m) AS m, MAX(id) AS id, MIN(w) AS w FROM n GROUP BY k, v"
    keys = r.choice(["", "k", "k", "v"])
    order = r.choice(["c", "m", "id", "w"]) + direction(r)
    numbers = r.choice(["n <= 2", "n = 1", "n = 2", "n BETWEEN 2 AND 3", "n <= 4"])
    rows = f"SELECT *, ROW_NUMBER() OVER ({by(keys)}ORDER BY {order}, k, v) AS n FROM ({groups}{r.choice(['', ' HAVING COUNT(*) > 1'])})"
    # Without their number Flink does not take back rows that leave places behind the first one.
    key, number = tuple(filter(None, [keys])), ("n",) if "BETWEEN" in numbers or numbers == "n = 2" else r.choice([(), ("n",)])
    return Query(f"SELECT {', '.join(('k', 'v', 'c', 'm', *number))} FROM ({rows}) WHERE {numbers}", place(key, number, numbers))


FRAMES = [
    "",
    "ROWS BETWEEN 2 PRECEDING AND CURRENT ROW",
    "ROWS 1 PRECEDING",
    "ROWS BETWEEN UNBOUNDED PRECEDING AND CURRENT ROW",
    "RANGE BETWEEN INTERVAL '1' SECOND PRECEDING AND CURRENT ROW",
    "RANGE BETWEEN INTERVAL '10' SECOND PRECEDING AND CURRENT ROW",
    "RANGE BETWEEN UNBOUNDED PRECEDING AND CURRENT ROW",
]


def over(r: random.Random) -> Query:
    # Not `late`: Flink loses a row as old as the newest one of its key that has left.
    name = r.choice(["n", "n", "now"])
    time = "pt" if name == "now" else "ts"
    frame = r.choice([frame for frame in FRAMES if name != "now" or "RANGE" not in frame])
    calls = ["COUNT(*)", "COUNT(s)", "SUM(v)", "AVG(v)", "MIN(m)", "MAX(s)", "COUNT(DISTINCT v)", "SUM(DISTINCT v)", "SUM(m)", "FIRST_VALUE(id)"]
    calls += ["LAST_VALUE(id)", "STDDEV_POP(d)", "FIRST_VALUE(s)", "LAST_VALUE(s)", "MAX(ts)", "LISTAGG(s)"]
    if not frame:
        calls = [*r.sample(calls, 3), "ROW_NUMBER()"]
        # Of rows of equal time Flink gives RANK and DENSE_RANK the place of the last one.
        # Rows of equal time all have the LAG of the last of them in Flink, and with a default a NULL becomes an empty text.
        if name == "now":
            calls += ["RANK()", "LAG(id)", "LAG(s, 2)", "id - LAG(id, 3, 0)"]
    columns = ", ".join(f"{r.choice(calls)} OVER w AS x{i}" for i in range(r.randint(2, 6)))
    return Query(f"SELECT id, {columns} FROM {name}{r.choice(WHERE)} WINDOW w AS ({by(r.choice(KEYS))}ORDER BY {time} {frame})")


def over_values(r: random.Random) -> Query:
    """By an order that is no time."""
    order = r.choice(["v", "m", "id", "s", "w"])
    calls = ["COUNT(*)", "SUM(v)", "AVG(m)", "MIN(m)", "MAX(s)", "SUM(w)"]
    if r.random() < 0.2:
        return Query(f"SELECT id, ROW_NUMBER() OVER ({by(r.choice(KEYS))}ORDER BY {order}) AS x FROM n{r.choice(WHERE)}")
    columns = ", ".join(f"{r.choice(calls)} OVER w AS x{i}" for i in range(r.randint(1, 4)))
    frame = r.choice(["", " RANGE BETWEEN UNBOUNDED PRECEDING AND CURRENT ROW", " ROWS BETWEEN UNBOUNDED PRECEDING AND CURRENT ROW"])
    return Query(f"SELECT id, {columns} FROM n{r.choice(WHERE)} WINDOW w AS ({by(r.choice(KEYS))}ORDER BY {order}{frame})")


def limit(r: random.Random) -> Query:
    name, order = r.choice(["n", "late"]), r.choice(["v", "m", "s", "d", "b", "ts", "k, v"])
    rest = r.choice(["LIMIT 3", "LIMIT 3 OFFSET 2", "OFFSET 1 ROWS FETCH NEXT 2 ROWS ONLY", "FETCH FIRST 4 ROWS ONLY", "LIMIT 1"])
    source = r.choice([name, name, "(SELECT k, v, COUNT(*) AS id FROM n GROUP BY k, v)"])
    if "GROUP" in source:
        return Query(f"SELECT * FROM {source} ORDER BY {r.choice(['id', 'k', 'v'])}{direction(r)}, k, v {rest}")
    return Query(f"SELECT id, v FROM {source}{r.choice(WHERE)} ORDER BY {order}{direction(r)}{r.choice(['', ', id DESC', ', m'])} {rest}")


def sorted_by_time(r: random.Random) -> Query:
    return Query(f"SELECT id, k FROM {r.choice(['n', 'late'])}{r.choice(WHERE)} ORDER BY ts{r.choice(['', ', v DESC', ', id'])}")


def windowed(r: random.Random) -> Query:
    name = r.choice(["n", "late"])
    window = r.choice(["TUMBLE({}, INTERVAL '2' SECOND)", "HOP({}, INTERVAL '2' SECOND, INTERVAL '6' SECOND)", "CUMULATE({}, INTERVAL '2' SECOND, INTERVAL '4' SECOND)"])
    rows = f"TABLE({window.format(f'TABLE {name}, DESCRIPTOR(ts)')})"
    keys = r.choice(["", ", k", ", k, b"])
    if r.random() < 0.3:
        return Query(f"SELECT k, window_start, window_end, COUNT(*) AS c, SUM(id) AS x FROM {rows}{r.choice(WHERE)} GROUP BY k, window_start, window_end")
    # Equal rows of windows that overlap stand in the order of their times.
    ties = ["", "", ", id DESC"] if window.startswith("TUMBLE") else [", id", ", id DESC"]
    order = r.choice(["v", "m", "s", "ts", "b"]) + direction(r) + r.choice(ties)
    numbered = f"SELECT *, ROW_NUMBER() OVER (PARTITION BY window_start, window_end{keys} ORDER BY {order}) AS n FROM {rows}{r.choice(WHERE)}"
    return Query(f"SELECT k, id, window_start, window_end{r.choice(['', ', n'])} FROM ({numbered}) WHERE {r.choice(['n = 1', 'n <= 1', 'n <= 2', 'n BETWEEN 2 AND 3', 'n = 2'])}")


KINDS = [latest, latest, latest, top, top, top, updating, over, over, over, over_values, limit, limit, sorted_by_time, windowed, windowed]


def query(r: random.Random) -> Query:
    made = r.choice(KINDS)(r)
    # Of a file that ends a row is not late just because newer ones stand before it, unless a stream is asked for.
    made.options = "SET 'execution.runtime-mode' = 'streaming';\n"
    return made
