"""Set operations over readings."""

import random

from compare import Query
from readings import TABLES, files

__all__ = ["TABLES", "files", "query"]


def query(r: random.Random) -> Query:
    columns = r.choice(["k", "k, v", "s", "b, k", "m", "mp", "ar"])
    operation = r.choice(["UNION", "UNION ALL", "INTERSECT", "INTERSECT ALL", "EXCEPT", "EXCEPT ALL"])
    return Query(f"SELECT {columns} FROM t WHERE MOD(id, 2) = 0 {operation} SELECT {columns} FROM t WHERE MOD(id, 2) = 1")
