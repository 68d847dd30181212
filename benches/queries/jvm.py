"""Runs jobs in Flink 2.3, through `benches/flink/run.sh`.

The method favors Flink wherever there is a choice:

- One JVM runs all jobs, and has run a warm-up job before the first measurement.
- Each job runs twice, and the lower CPU time counts.
- CPU time is that of all JVM threads from the moment the job is RUNNING until it ends. It excludes the start of the JVM and of
  the cluster, and planning. EdgeFlow's time includes its start and planning.
- The JVM is not pinned to a core, so the JIT compiler does not have to wait for the job.
- Parallelism is 1, state is on the heap, objects are reused, and there are no checkpoints (`flink/config.yaml`).
- Updating jobs are measured twice more with mini-batches, which are off by default in Flink. Like EdgeFlow's batches, they merge
  consecutive changes of a row.

Flink's blackhole sink does not count rows, so `final_rows` needs a separate run; `tests/data/flink` compares values.
"""

import contextlib
import os
import shutil
import subprocess
from pathlib import Path

from catalog import Job
from inputs import Input
from streaming import JobFailed, script, sink_options

HERE = Path(__file__).resolve().parent
RUNS = 2
MINI_BATCH = """SET 'table.exec.mini-batch.enabled' = 'true';
SET 'table.exec.mini-batch.allow-latency' = '1 s';
SET 'table.exec.mini-batch.size' = '8192';
"""


class Flink:
    def __init__(self, directory: Path, settings: dict[str, str] | None = None, runs: int = RUNS) -> None:
        """`settings` override those of `flink/config.yaml`."""
        self.directory = directory
        self.runs = runs
        directory.mkdir(parents=True, exist_ok=True)
        lines = (HERE / "flink" / "config.yaml").read_text(encoding="utf-8").splitlines()
        config = dict(line.split(": ", 1) for line in lines if not line.startswith("#")) | (settings or {})
        (directory / "config.yaml").write_text("".join(f"{key}: {value}\n" for key, value in config.items()), encoding="utf-8")

        environment = {"FLINK_CONF_DIR": str(directory), **os.environ}
        command = ["sh", str(HERE.parent / "flink" / "run.sh"), "-"]
        pipe = subprocess.PIPE
        self.process = subprocess.Popen(command, stdin=pipe, stdout=pipe, env=environment, encoding="utf-8")

    def cpu_seconds(self, job: Job, sources: list[Input], mini_batch: bool = False) -> float:
        file = self.directory / f"{job.name}.sql"
        sql = script(sources, job.sql, sink_options(job.output, self.directory / "output"))
        file.write_text((MINI_BATCH if mini_batch else "") + sql, encoding="utf-8")
        return min(float(self.run(file)["cpu_s"]) for _ in range(self.runs))

    def final_rows(self, job: Job, sources: list[Input]) -> int:
        """The number of rows that remain once the job's changelog is applied."""
        *views, query = job.sql.strip().split(";\n")
        sql = ";\n".join([*views, f"SELECT CAST(0 AS BIGINT) AS h FROM ({query})"])
        file = self.directory / f"{job.name}.count.sql"
        file.write_text(script(sources, sql, "'connector' = 'checksum'"), encoding="utf-8")
        return int(self.run(file)["result_rows"])

    def run(self, file: Path, cpu_limit: float | None = None) -> dict[str, str]:
        """Runs a file once, and returns the fields that `Main.java` prints."""
        assert self.process.stdin and self.process.stdout
        shutil.rmtree(self.directory / "output", ignore_errors=True)
        with contextlib.suppress(BrokenPipeError):
            print(f"{file}\t{cpu_limit}" if cpu_limit else file, file=self.process.stdin, flush=True)
        for line in self.process.stdout:
            if line.startswith("error="):
                raise JobFailed(f"Flink failed: {line.removeprefix('error=')}")
            if line.startswith("rows="):
                return dict(field.split("=") for field in line.split())
        raise SystemExit("Flink has exited; it needs Java 25 and Maven")

    def close(self) -> None:
        self.process.communicate()
