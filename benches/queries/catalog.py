"""Loads the jobs from `jobs/*.toml`. Each TOML table is a job with the fields of `Job`; the file's name is its group."""

import fnmatch
import tomllib
from dataclasses import dataclass
from pathlib import Path

GROUPS = ("formats", "functions", "operators", "growth")


@dataclass(frozen=True)
class Job:
    name: str
    group: str
    #: `append-only` or `updating`.
    result: str
    #: Names for `inputs.Cache`.
    inputs: list[str]
    #: The query for EdgeFlow and Flink.
    sql: str
    #: The batch query with the same final rows, unless DuckDB runs `sql` as it is.
    duckdb: str | None = None
    rows: int = 1_000_000
    #: The number of rows with `--flink`. Jobs that set it are that mode's default selection.
    flink_rows: int | None = None
    #: The format of a file that receives the result. Without it, the result is discarded.
    output: str | None = None
    #: A memory limit, with which EdgeFlow keeps its state in RocksDB. DuckDB and Flink still keep theirs in memory.
    memory: str | None = None

    def __post_init__(self) -> None:
        if self.result not in ("append-only", "updating"):
            raise ValueError(f"{self.name}: `result` must be append-only or updating")

    @property
    def is_updating(self) -> bool:
        return self.result == "updating"

    def matches(self, pattern: str) -> bool:
        return pattern in (self.group, self.result) or fnmatch.fnmatchcase(self.name, pattern)


def load() -> list[Job]:
    jobs = []
    for group in GROUPS:
        tables = tomllib.loads((Path(__file__).parent / "jobs" / f"{group}.toml").read_text(encoding="utf-8"))
        jobs += [Job(name, group, **fields) for name, fields in tables.items()]
    return jobs
