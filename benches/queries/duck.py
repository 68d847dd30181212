"""Runs a job in DuckDB with one thread. The query runs in a child process, which is this file as a script."""

import importlib
import json
import re
import subprocess
import sys
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from catalog import Job
from inputs import Input
from streaming import JobFailed, literal


@dataclass(frozen=True)
class Answer:
    #: Of the query alone, without the start of Python and DuckDB.
    cpu_seconds: float
    rows: int


def duckdb_type(flink_type: str) -> str:
    with_lists = re.sub(r"ARRAY<(\w+|ROW<[^<>]*>)>", r"\1[]", flink_type)
    return with_lists.replace("<", "(").replace(">", ")").replace("TIMESTAMP(3)", "TIMESTAMP")


def declare(source: Input) -> str:
    """A view with declared types, so that DuckDB spends no time on detecting them."""
    columns = {name: duckdb_type(flink_type) for name, flink_type in source.table.columns.items()}
    path = literal(source.path / "*" if source.path.is_dir() else source.path)
    reader = f"read_csv({path}, header = false, auto_detect = false" if source.format == "csv" else f"read_ndjson({path}"
    event_time = ", make_timestamp_ms(ms) AS ts" if "ms" in columns else ""
    return f"CREATE VIEW {source.name} AS SELECT *{event_time} FROM {reader}, columns = {columns});"


class Query:
    """A DuckDB process that has loaded and waits for `start`."""

    def __init__(self, job: Job, sources: list[Input], directory: Path, core: int) -> None:
        query = job.duckdb or job.sql
        if job.output:
            statement = f"COPY ({query}) TO {literal(directory / 'duckdb-output')} (FORMAT {job.output})"
        else:
            # DuckDB has no blackhole sink. This computes every column of every row, and keeps only the counts.
            statement = f"EXPLAIN (ANALYZE, FORMAT json) {query}"
        command = ["taskset", "-c", str(core), sys.executable, __file__, "".join(map(declare, sources)), statement]
        pipe = subprocess.PIPE
        self.process = subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=pipe, encoding="utf-8")
        assert self.process.stdout
        if not self.process.stdout.readline():
            raise JobFailed(f"DuckDB did not start: {self.process.communicate()[1]}")

    def start(self) -> None:
        assert self.process.stdin
        print(file=self.process.stdin, flush=True)

    def finish(self) -> Answer:
        out, error = self.process.communicate()
        if self.process.returncode:
            raise JobFailed(f"DuckDB exited with {self.process.returncode}: {error}")
        return Answer(*json.loads(out))


def result_rows(operator: dict[str, Any]) -> int:
    """Reads the size of the result from a profile. Sinks and materialized CTEs report no rows; the query is their last child."""
    is_wrapper = operator["type"] in {"CTE", "EXPLAIN_ANALYZE", "RESULT_COLLECTOR"}
    return result_rows(operator["children"][-1]) if is_wrapper else int(operator["intermediate_rows"])


def main(views: str, statement: str) -> None:
    # Imported by name: the type checker and the modes without DuckDB run where it is not installed.
    duckdb = importlib.import_module("duckdb")
    try:
        connection = duckdb.connect(config={"threads": 1, "autoinstall_known_extensions": False})
        # DuckDB underestimates the size of JSON files, and would then run an ASOF join as a nested loop, for minutes.
        connection.execute("SET asof_loop_join_threshold = 0")
        connection.execute(f"SET enable_progress_bar = false; {views}")
        print("ready", flush=True)
        input()
        before = time.process_time()
        answer = connection.execute(statement).fetchone()[-1]
        cpu_seconds = time.process_time() - before
    except duckdb.Error as error:
        sys.exit(str(error))
    rows = answer if isinstance(answer, int) else result_rows(json.loads(answer)["operator"][0])
    print(json.dumps([cpu_seconds, rows]))


if __name__ == "__main__":
    main(*sys.argv[1:])
