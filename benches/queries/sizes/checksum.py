"""An order-independent checksum of a materialized result: its number of rows, and the sum of their hashes.

The job computes it, so no result is written or parsed. A retraction subtracts its row's hash.
"""

import re
from pathlib import Path

from streaming import JobFailed, script

Totals = tuple[int, ...]

PRIME = 2_147_483_647
TERMS = {"": "HASH_CODE(CAST({} AS STRING))", "int": "{}", "double": "{} * 1024"}


def select_hashes(query: str, columns: str) -> str:
    """`columns` are names separated by spaces. `NAME:int` and `NAME:double` avoid the cost of a conversion to a string."""
    terms = []
    for position, column in enumerate(columns.split(), start=1):
        name, _, kind = column.partition(":")
        terms.append(f"COALESCE(CAST({TERMS[kind].format(f'`{name}`')} AS BIGINT), -1) * {pow(7919, position, 100_003)}")

    # Without the square, values could move between rows unnoticed.
    return f"SELECT MOD(h * h, {PRIME}) AS h FROM (SELECT ({' + '.join(terms)}) % CAST({PRIME} AS BIGINT) AS h FROM (\n{query}))"


def for_edgeflow(query: str, columns: str) -> str:
    totals = f"SELECT COUNT(*) AS n, COALESCE(SUM(CAST(h AS BIGINT)), 0) AS total FROM ({select_hashes(query, columns)})"
    return script([], totals, "'connector' = 'print'")


def for_flink(query: str, columns: str) -> str:
    return f"CREATE TABLE sink (h BIGINT) WITH ('connector' = 'checksum');\nINSERT INTO sink {select_hashes(query, columns)};\n"


def read_totals(log: Path) -> Totals:
    """The last row of integers that a `print` sink has written; empty if there is none."""
    with log.open("rb") as file:
        file.seek(max(0, log.stat().st_size - 65_536))
        rows = re.findall(rb"\+[IU]\[([-\d, ]+)\]", file.read())
    return tuple(map(int, rows[-1].split(b","))) if rows else ()


def require_equal(actual: Totals, expected: Totals) -> str:
    """Returns a table cell."""
    if not expected or not expected[0]:
        raise JobFailed("the result is empty; raise --scale")
    if actual != expected:
        raise JobFailed(f"the results differ: {actual}, expected {expected}")
    return f"{actual[0]:,}, equal"
