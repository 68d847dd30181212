"""Takes a GROUP BY with 10 GB of state in `efctl serve` through checkpoints, kill -9 and a rescale.

The input visits every key twice, in scattered order. The kill and the rescale come early in the second pass, when the state has
its full size, so the job then reads most of it back. A lost or repeated row or key changes the totals, which the job prints after
every batch. A pause is the longest time without such output, whatever its cause.
"""

import statistics
import time
from collections.abc import Callable
from typing import Any

import markdown
from streaming import JobFailed

from sizes import bounded, checksum, server
from sizes.suite import MB, Goal, Suite

KEYS = 10_500_000
VALUE_BYTES = 1000
MEMORY_MB = 512
#: A rate limit stretches a small job to so many checkpoint intervals, or it would end before the rescale.
INTERVALS_MIN = 30
STALL_SECONDS = 1800
SIZE = Goal("recovery with exact totals: checkpoint at the kill, GB", 10, is_minimum=True)

SQL = """SET 'execution.checkpointing.interval' = '{interval} s';
CREATE TABLE numbers (i BIGINT, payload STRING) WITH ('connector' = 'datagen', 'rows-per-second' = '{rate}',
  'fields.i.kind' = 'sequence', 'fields.i.start' = '1', 'fields.i.end' = '{rows}', 'fields.payload.length' = '{value_bytes}');
CREATE TABLE totals WITH ('connector' = 'print') AS
SELECT SUM(n) AS row_count, COUNT(*) AS key_count, SUM(n * n) AS squares, SUM(s) AS total, SUM(size) AS value_bytes FROM (
  SELECT COUNT(*) AS n, SUM(i) AS s, CAST(CHAR_LENGTH(MAX(payload)) AS BIGINT) AS size
  FROM numbers GROUP BY i * 2147483647 % {keys}
);
"""


class Observer:
    """Follows the job's output and checkpoints, and prints a row for each phase."""

    def __init__(self, efctl: server.Server) -> None:
        self.efctl = efctl
        self.rows = 0
        self.job: dict[str, Any] = {}
        self.metrics = server.read_metrics(efctl.address)
        self.polled_at = 0.0
        self.output_at = time.monotonic()
        self._begin_phase()

    def _begin_phase(self) -> None:
        self.phase_at = time.monotonic()
        self.pause = 0.0
        #: The seconds of the whole checkpoint and of its snapshot, by epoch.
        self.checkpoints: dict[float, tuple[float, float]] = {}

    def follow_until(self, condition: Callable[[], object]) -> None:
        while not condition():
            if self.job.get("state") in ("FINISHED", "FAILED") or time.monotonic() - self.output_at > STALL_SECONDS:
                raise JobFailed(f"the job ended early or stalled after {self.rows:,} rows: {self.job}")
            time.sleep(0.02)
            if time.monotonic() - self.polled_at > 0.5:
                self._poll_job()

            totals = checksum.read_totals(self.efctl.output)
            if totals and totals[0] != self.rows:
                self.pause = max(self.pause, time.monotonic() - self.output_at) if self.rows else 0
                self.rows = totals[0]
                self.output_at = time.monotonic()

    def _poll_job(self) -> None:
        self.efctl.require_alive()
        self.polled_at = time.monotonic()
        (self.job,) = self.efctl.call("jobs")["jobs"]
        self.metrics = server.read_metrics(self.efctl.address)
        if duration := self.metrics["job_last_checkpoint_duration_seconds"]:
            snapshot = self.metrics["job_last_checkpoint_snapshot_seconds"]
            self.checkpoints[self.metrics["job_last_checkpoint_epoch"]] = duration, snapshot

    def await_checkpoint(self) -> None:
        """Waits for a checkpoint that has not started yet."""
        self._poll_job()
        epoch = self.metrics["job_last_checkpoint_epoch"] + self.metrics["job_checkpoints_in_flight"]
        self.follow_until(lambda: self.metrics["job_last_checkpoint_epoch"] > epoch)

    def end_phase(self, title: str) -> None:
        times = [f"{statistics.median(values):.2f}, {max(values):.2f}" for values in zip(*self.checkpoints.values(), strict=True)]
        size_mb = round(self.metrics["job_last_checkpoint_size_bytes"] / MB)
        progress = f"{time.monotonic() - self.phase_at:.1f}", f"{self.rows:,}", f"{self.pause:.2f}"
        usage = self.efctl.read_status("VmHWM") // 1024, round(self.efctl.read_cpu_seconds())
        markdown.row(title, *progress, size_mb, *(times or ["", ""]), *usage)
        self._begin_phase()


def measure(suite: Suite) -> None:
    keys = suite.scale(KEYS)
    rows = 2 * keys
    interval = min(10, suite.scale(10))
    rate = max(1, rows // (INTERVALS_MIN * interval))
    sql = bounded.ROCKSDB + SQL.format(interval=interval, rate=rate, rows=rows, keys=keys, value_bytes=VALUE_BYTES)
    (suite.directory / "totals.sql").write_text(sql, encoding="utf-8")

    checkpoints = "last checkpoint, MB", "checkpoint: median, longest, s", "snapshot: median, longest, s"
    markdown.header("phase", "s", "rows so far", "longest pause, s", *checkpoints, "process: peak RSS, MB", "process: CPU s")
    flags = "--slots", "2", "--memory", f"{suite.args.memory_mb or MEMORY_MB}mb"
    with server.serve(suite.efctl.binary, suite.directory, *flags) as efctl:
        efctl.call("jobs", {"name": "totals", "sql": sql})
        observer = Observer(efctl)
        observer.follow_until(lambda: observer.rows >= keys)
        observer.await_checkpoint()
        kill_at = time.monotonic() + interval / 2
        observer.follow_until(lambda: time.monotonic() >= kill_at)
        size_gb = observer.metrics["job_last_checkpoint_size_bytes"] / 1e9
        observer.end_phase("checkpoints while the state grows")

        rows_at_kill = observer.rows
        efctl.kill()
        efctl.start()
        observer.follow_until(lambda: observer.rows > rows_at_kill)
        observer.end_phase("kill -9, until the job has caught up")

        efctl.call("jobs/totals/rescale", {"parallelism": 2})
        observer.follow_until(lambda: observer.metrics["job_parallelism"] == 2 and observer.job["state"] == "RUNNING")
        observer.await_checkpoint()
        observer.end_phase("rescale from 1 to 2, until the next checkpoint")

        observer.follow_until(lambda: observer.job["state"] == "FINISHED")
        observer.end_phase("checkpoints until the input ends")
        totals = checksum.read_totals(efctl.output)

    checksum.require_equal(totals, (rows, keys, 4 * keys, rows * (rows + 1) // 2, keys * VALUE_BYTES))
    suite.record(SIZE, "totals", size_gb)
    print(f"\nThe totals are exact: {rows:,} rows, two for each of {keys:,} keys.")
