"""Measures a one-minute window over 1,000 keys from `datagen` with many subtasks in one process.

`full-speed` has the memory backend, and its CPU time includes startup. `steady` has RocksDB and checkpoints.
"""

import time

import markdown
from streaming import JobFailed, script

from sizes import bounded, checksum, server
from sizes.suite import Goal, Suite

ROWS = 40_000_000
RATE = 1000
WIDEST = 64
COST = Goal("window at `-p 64`: cost per row / `-p 1`", 10)
LOAD = Goal("window at `-p 64` and 1,000 rows a second: % of a core", 25)

TABLE = """CREATE TABLE readings (k BIGINT, v BIGINT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts - INTERVAL '1' SECOND)
WITH ('connector' = 'datagen', {limit}, 'fields.k.min' = '0', 'fields.k.max' = '999', 'fields.v.min' = '0',
  'fields.v.max' = '1000', 'fields.ts.event-time.start' = '2026-01-01 00:00:50', 'fields.ts.event-time.step' = '1 ms');
"""
QUERY = """SELECT k, MINUTE(window_end) AS m, COUNT(*) AS n, SUM(v) AS s
FROM TABLE(TUMBLE(TABLE readings, DESCRIPTOR(ts), INTERVAL '1' MINUTE)) GROUP BY k, window_start, window_end"""
DISCARD = script([], QUERY, "'connector' = 'blackhole'")


def measure_full_speed(suite: Suite) -> None:
    rows = suite.scale(ROWS)
    table = TABLE.format(limit=f"'number-of-rows' = '{rows}'")
    checked_sql = table + checksum.for_edgeflow(QUERY, "k:int m:int n:int s:int")

    markdown.header("`-p`", "rows", "CPU s", "µs a row", "peak RSS, MB", "result rows", "/ `-p 1`")
    runs = {}
    totals = {}
    for parallelism in (1, 2, WIDEST):
        run = runs[parallelism] = bounded.run(suite, f"full-speed.{parallelism}", table + DISCARD, None, parallelism)
        # The checksum adds an exchange, so it has a run of its own.
        totals[parallelism] = bounded.run(suite, "checksum", checked_sql, None, parallelism).totals
        result = checksum.require_equal(totals[parallelism], totals[1])

        ratio = run.cpu_seconds / runs[1].cpu_seconds
        cell = suite.record(COST, "window", ratio) if parallelism == WIDEST else f"{ratio:.2f}"
        times = f"{run.cpu_seconds:.2f}", f"{1e6 * run.cpu_seconds / rows:.3f}"
        markdown.row(parallelism, f"{rows:,}", *times, round(run.peak_mb), result, cell)
    print()


def measure_steady(suite: Suite, parallelism: int) -> None:
    sql = TABLE.format(limit=f"'rows-per-second' = '{RATE}'") + DISCARD
    command = bounded.prepare(suite, f"steady.{parallelism}", sql, 4096, parallelism)
    with server.launch(command, suite.directory / "checkpoints") as efctl:

        def count_rows() -> float:
            return server.read_metrics(efctl.address)["job_rows_in_total"]

        server.wait_until(lambda: count_rows() >= 2 * RATE, "the first rows")
        rows_before = count_rows()
        load = efctl.measure_load(lambda: time.sleep(suite.args.seconds))
        rows = count_rows() - rows_before
        # Counters arrive with heartbeats, so they lag.
        if rows < RATE * (suite.args.seconds - 3):
            raise JobFailed(f"the job read only {rows:.0f} rows in {suite.args.seconds} s")

        cell = suite.record(LOAD, "window", load) if parallelism == WIDEST else f"{load:.2f}"
        usage = efctl.read_status("VmRSS") // 1024, efctl.read_status("Threads")
        markdown.row(parallelism, round(rows / suite.args.seconds), cell, *usage)


def measure(suite: Suite) -> None:
    selected = suite.select(["full-speed", "steady"])
    if "full-speed" in selected:
        measure_full_speed(suite)
    if "steady" in selected:
        markdown.header("`-p`", "rows a second", "% of a core", "RSS, MB", "threads")
        for parallelism in (1, WIDEST):
            measure_steady(suite, parallelism)
