"""Runs a job in `efctl run`, and measures the whole process."""

import json
import os
import resource
import shutil
import subprocess
from dataclasses import dataclass
from pathlib import Path

from catalog import Job
from inputs import Input
from streaming import JobFailed, script, sink_options

#: A job that needs more CPU seconds is killed and reported as failed.
CPU_LIMIT = 120


@dataclass(frozen=True)
class Usage:
    cpu_seconds: float
    peak_bytes: int
    #: Rows that reached the sink, including retractions.
    rows: int


class Efctl:
    """One process at a time. The last SQL of each job stays in `directory`, ready for a profiler."""

    def __init__(self, binary: Path, directory: Path, cpu_limit: int = CPU_LIMIT) -> None:
        self.binary = binary
        self.cpu_limit = cpu_limit
        self.directory = directory
        self.summary = directory / "summary.json"
        self.log = directory / "efctl.log"
        self.output = directory / "output"
        directory.mkdir(parents=True, exist_ok=True)

    def prepare(self, job: Job, sources: list[Input], parallelism: int = 1) -> list[str]:
        """Writes the job's SQL and returns the command that runs it."""
        shutil.rmtree(self.output, ignore_errors=True)
        backend = "SET 'state.backend' = 'rocksdb';\n" if job.memory else ""
        file = self.directory / f"{job.name}.sql"
        file.write_text(backend + script(sources, job.sql, sink_options(job.output, self.output)), encoding="utf-8")
        command = [str(self.binary), "run", str(file), "-q", "-p", str(parallelism), "--summary-json", str(self.summary)]
        return command + (["--memory", job.memory] if job.memory else [])

    def start(self, command: list[str], core: int | None = None) -> subprocess.Popen[bytes]:
        pinned = command if core is None else ["taskset", "-c", str(core), *command]
        with self.log.open("wb") as log:
            process = subprocess.Popen(pinned, stdout=log, stderr=log)
        resource.prlimit(process.pid, resource.RLIMIT_CPU, (self.cpu_limit, self.cpu_limit))
        return process

    def finish(self, process: subprocess.Popen[bytes]) -> Usage:
        _, status, usage = os.wait4(process.pid, 0)
        process.returncode = os.waitstatus_to_exitcode(status)
        cpu_seconds = usage.ru_utime + usage.ru_stime
        if process.returncode:
            log = self.log.read_text(encoding="utf-8", errors="replace")[-2000:]
            raise JobFailed(f"efctl exited with {process.returncode} after {cpu_seconds:.1f} CPU seconds: {log}")
        # The process reports its own peak: `ru_maxrss` would include this interpreter's memory at the time of the fork.
        summary = json.loads(self.summary.read_text(encoding="utf-8"))
        return Usage(cpu_seconds, summary["peak_rss_bytes"], sum(sink["rows"] for sink in summary["sinks"]))

    def final_rows(self, job: Job, sources: list[Input]) -> int:
        """The number of rows that remain once the job's changelog is applied."""
        command = [str(self.binary), "run", "-", "-q", "-p", "1"]
        done = subprocess.run(command, input=script(sources, job.sql, None), capture_output=True, encoding="utf-8", check=False)
        if done.returncode:
            raise JobFailed(f"efctl exited with {done.returncode}: {done.stderr}")
        return sum(-1 if json.loads(line).get("_op") in ("-U", "-D") else 1 for line in done.stdout.splitlines())
