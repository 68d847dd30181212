"""Runs a bounded job to its end, in `efctl run` or in Flink with RocksDB.

Flink gets as much managed memory as EdgeFlow's `--memory`, a heap of 2 GB besides, and incremental checkpoints at the same
interval. As in `jvm.py`, its JVM is warm, and its time excludes startup and planning. Each job runs once; an updating job runs
with and without mini-batches, and the lower time counts.
"""

import contextlib
import json
import os
import select
import shlex
import shutil
from collections.abc import Iterator
from dataclasses import dataclass

from jvm import MINI_BATCH, Flink

from sizes import checksum, server
from sizes.suite import MB, Suite

ROCKSDB = "SET 'state.backend' = 'rocksdb';\n"
#: A limit that no job reaches.
AMPLE_MB = 32_768


@dataclass(frozen=True)
class Run:
    cpu_seconds: float
    peak_mb: float
    totals: checksum.Totals
    checkpoints: int
    #: The largest sampled sizes of the state in memory and of a checkpoint.
    cached_mb: float
    checkpoint_mb: float


@dataclass(frozen=True)
class FlinkRun:
    cpu_seconds: float
    was_stopped: bool
    totals: checksum.Totals


def prepare(suite: Suite, name: str, sql: str, memory_mb: int | None, parallelism: int = 1) -> list[str]:
    """Writes the SQL and returns its command. With a memory limit, the job has RocksDB and checkpoints; otherwise neither."""
    file = suite.directory / f"{name}.sql"
    command = [str(suite.efctl.binary), "run", str(file), "-q", "-p", str(parallelism), "--memory", f"{memory_mb or AMPLE_MB}mb"]
    if memory_mb:
        command += ["--state-dir", str(suite.directory / "checkpoints"), "--fresh"]
    file.write_text(f"-- {shlex.join(command)}\n{ROCKSDB if memory_mb else ''}{sql}", encoding="utf-8")
    return command


def run(suite: Suite, name: str, sql: str, memory_mb: int | None, parallelism: int = 1, samples_state: bool = False) -> Run:
    efctl = suite.efctl
    command = [*prepare(suite, name, sql, memory_mb, parallelism), "--summary-json", str(efctl.summary)]
    process = efctl.start(command + (server.FREE_PORTS if samples_state else []))
    try:
        sizes = sample_state(suite, process.pid) if samples_state else (0.0, 0.0)
        usage = efctl.finish(process)
    finally:
        process.kill()
        process.wait()
        shutil.rmtree(suite.directory / "checkpoints", ignore_errors=True)
        shutil.rmtree(efctl.output, ignore_errors=True)

    # The final checkpoint of a finished job has no state.
    checkpoints = max(0, json.loads(efctl.summary.read_bytes())["checkpoints"]["completed"] - 1)
    return Run(usage.cpu_seconds, usage.peak_bytes / MB, checksum.read_totals(efctl.log), checkpoints, *sizes)


def sample_state(suite: Suite, pid: int) -> tuple[float, float]:
    """Reads the metrics every second until the process exits, because the summary has no sizes of state."""
    cached_bytes = 0.0
    checkpoint_bytes = 0.0
    with open(os.pidfd_open(pid), "rb", buffering=0) as exited:
        while not select.select([exited], [], [], 1)[0]:
            if address := server.find_address(suite.efctl.log):
                # The listener closes before the process exits.
                with contextlib.suppress(OSError):
                    metrics = server.read_metrics(address)
                    cached_bytes = max(cached_bytes, metrics["operator_memory_bytes"])
                    checkpoint_bytes = max(checkpoint_bytes, metrics["job_last_checkpoint_size_bytes"])
    return cached_bytes / MB, checkpoint_bytes / MB


@contextlib.contextmanager
def start_flink(suite: Suite, memory_mb: int, warm_up_sql: str | None) -> Iterator[Flink | None]:
    if not suite.args.flink:
        yield None
        return

    settings = {
        "state.backend.type": "rocksdb",
        "taskmanager.memory.managed.size": f"{memory_mb}m",
        "execution.checkpointing.interval": "10 s",
        "execution.checkpointing.incremental": "true",
        # Firing all timers at the end of the input can delay a checkpoint beyond the default.
        "execution.checkpointing.timeout": "10 h",
    }
    with contextlib.closing(Flink(suite.directory / "flink", settings)) as flink:
        if warm_up_sql:
            run_flink(flink, "warm-up", warm_up_sql, None)
        yield flink


def run_flink(flink: Flink, name: str, sql: str, cpu_limit: float | None) -> FlinkRun:
    file = flink.directory / f"{name}.sql"
    file.write_text(sql, encoding="utf-8")
    fields = flink.run(file, cpu_limit)
    shutil.rmtree(flink.directory / "output", ignore_errors=True)
    return FlinkRun(float(fields["cpu_s"]), fields["finished"] == "0", (int(fields["result_rows"]), int(fields["checksum"])))


def time_flink(suite: Suite, flink: Flink, name: str, sql: str, is_updating: bool, ours: Run) -> FlinkRun:
    cpu_limit = suite.args.flink_limit and max(suite.args.flink_limit * ours.cpu_seconds, suite.args.flink_seconds)
    if not is_updating:
        return run_flink(flink, name, sql, cpu_limit)

    batched = run_flink(flink, f"{name}.mini-batch", MINI_BATCH + sql, cpu_limit)
    plain = run_flink(flink, name, sql, batched.cpu_seconds)
    return plain if plain.cpu_seconds < batched.cpu_seconds and not plain.was_stopped else batched
