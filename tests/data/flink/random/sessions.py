"""Sessions that stand below other things than their own GROUP BY, and windows of GROUP BY over each other."""

import random

from aggregates import WHERE, calls
from compare import Query
from windows import STREAMING, TABLES, WINDOW, files, seconds

__all__ = ["TABLES", "files", "query"]


def session(r: random.Random, name: str) -> str:
    partition = r.choice(["", " PARTITION BY k", " PARTITION BY k", " PARTITION BY (k, b)"])
    return f"TABLE(SESSION(TABLE {name}{partition}, DESCRIPTOR(ts), {seconds(r.choice([1, 3, 8]))}))"


def rows(r: random.Random, of: str) -> str:
    return f"SELECT {r.choice(['*', 'id, window_start, window_end', 'ar, v + 1 AS u, window_time'])} FROM {of}{r.choice(WHERE)}"


def grouped(r: random.Random, of: str) -> str:
    key = r.choice(["s", "k, s", "v > 2"])
    selected = f"{key} AS g" if ">" in key else key
    return f"SELECT {selected}, {WINDOW}, {calls(r)} FROM {of}{r.choice(WHERE)} GROUP BY {key}, {WINDOW}"


def counted(r: random.Random, of: str) -> str:
    key = r.choice(["k", "window_start", "b"])
    return f"SELECT {key}, {calls(r)} FROM {of} GROUP BY {key}"


def first_rows(r: random.Random, of: str) -> str:
    order = r.choice(["v", "m DESC", "s"])
    numbered = f"SELECT *, ROW_NUMBER() OVER (PARTITION BY {WINDOW}, k ORDER BY {order}, id) AS n FROM {of}"
    return f"SELECT k, id, {WINDOW}, n FROM ({numbered}) WHERE n <= {r.choice([1, 2])}"


def cascade(r: random.Random, of: str) -> str:
    """GROUP BY TUMBLE over a subquery with one; needs no session."""
    name = of.split("TABLE ")[1].split(" ")[0].rstrip(",")
    size = seconds(r.choice([5, 10]))
    inner = f"SELECT k, TUMBLE_ROWTIME(ts, {size}) AS wt, SUM(v) AS v, COUNT(*) AS n FROM {name} GROUP BY k, TUMBLE(ts, {size})"
    window, more = r.choice([("TUMBLE", "INTERVAL '30' SECOND"), ("SESSION", "INTERVAL '15' SECOND")])
    figures = f"{window}_START(wt, {more}) AS a, SUM(v) AS v, SUM(n) AS n"
    return f"SELECT k, {figures} FROM ({inner}) GROUP BY k, {window}(wt, {more})"


def query(r: random.Random) -> Query:
    name, options = r.choice([("t", ""), ("late1", STREAMING), ("late5", STREAMING)])
    kind = r.choice([rows, rows, grouped, counted, first_rows, cascade])
    return Query(kind(r, session(r, name)), options=options)
