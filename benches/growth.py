"""Runs queries whose state grows with their input on N and on ten times N rows, and prints how much longer they take.

    python3 benches/growth.py [--efctl FILE] [--rows N] [QUERY ...]

Times are the CPU time of a whole process on one core, less that of a run on ten rows: the median of five runs.
"""

import argparse
import os
import random
import tempfile
from pathlib import Path

from plant_floor import files, job, medians

COLUMNS = "ms BIGINT, device STRING, sensor INT, v DOUBLE, ts AS TO_TIMESTAMP_LTZ(ms, 3), WATERMARK FOR ts AS ts"
BY_WINDOW = "window_start, window_end"
HOP = "HOP(TABLE t, DESCRIPTOR(ts), INTERVAL '1' SECOND, INTERVAL '1' HOUR)"
CUMULATE = "CUMULATE(TABLE t, DESCRIPTOR(ts), INTERVAL '1' MINUTE, INTERVAL '1' DAY)"
QUERIES = {
    "top-of-counts": "SELECT * FROM (SELECT device, COUNT(*) AS n FROM t GROUP BY device) ORDER BY n DESC LIMIT 10",
    "distinct": "SELECT COUNT(DISTINCT device) AS n FROM t",
    "hop": f"SELECT sensor, AVG(v) AS a, MAX(v) AS b FROM {HOP} GROUP BY sensor, {BY_WINDOW}",
    "hop-distinct": f"SELECT COUNT(DISTINCT device) AS n FROM {HOP} GROUP BY {BY_WINDOW}",
    "cumulate-distinct": f"SELECT COUNT(DISTINCT device) AS n FROM {CUMULATE} GROUP BY {BY_WINDOW}",
    "median": "SELECT sensor, PERCENTILE(v, 0.5) AS m FROM t GROUP BY sensor",
    "moving-median": "SELECT PERCENTILE(v, 0.5) OVER (PARTITION BY sensor ORDER BY ts ROWS 999 PRECEDING) AS m FROM t",
}


def write(rows: int) -> str:
    """Writes 100 rows per second, from ten sensors and half as many devices as rows. Returns the table's declaration."""
    rng = random.Random(1)
    lines = (f"{10 * row},device-{rng.randrange(rows // 2)},{row % 10},{rng.gauss(50, 10):.6f}\n" for row in range(rows))
    Path(f"{rows}.csv").write_text("".join(lines))
    return files("t", COLUMNS, f"{rows}.csv", "csv")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--efctl", default="target/release/efctl", type=os.path.abspath)
    parser.add_argument("--rows", default=100_000, type=int)
    parser.add_argument("queries", nargs="*", metavar="QUERY", help=", ".join(QUERIES))
    args = parser.parse_args()
    with tempfile.TemporaryDirectory() as work:
        os.chdir(work)
        tables = [write(rows) for rows in (10, args.rows, 10 * args.rows)]
        for name in args.queries or QUERIES:
            query = f"CREATE TABLE o WITH ('connector' = 'blackhole') AS {QUERIES[name]};"
            start, few, many = medians(*(job(args, f"job{at}", table + query) for at, table in enumerate(tables)))
            print(f"{name}: {few - start:.2f} s, then {many - start:.2f} s: {(many - start) / (few - start):.1f} times", flush=True)


if __name__ == "__main__":
    main()
