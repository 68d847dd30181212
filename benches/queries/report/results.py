"""The raw results of a run. The page and its chart depend on nothing else but the template."""

import json
import statistics
from dataclasses import asdict, dataclass, field
from pathlib import Path


@dataclass(frozen=True)
class Method:
    is_trial: bool
    #: Multiplies the numbers of rows and keys.
    scale: float
    runs: int
    flink_runs: int
    memory_mb: int


@dataclass(frozen=True)
class Pair:
    """A run of EdgeFlow, and the CPU time that it is compared with."""

    cpu_seconds: float
    peak_mb: float
    other_cpu_seconds: float

    @property
    def ratio(self) -> float:
        return self.cpu_seconds / self.other_cpu_seconds


@dataclass(frozen=True)
class Query:
    name: str
    #: The other engine.
    engine: str
    kind: str
    rows: int
    pairs: list[Pair]

    @property
    def median(self) -> Pair:
        return sorted(self.pairs, key=lambda pair: pair.ratio)[len(self.pairs) // 2]


@dataclass(frozen=True)
class StateJob:
    name: str
    title: str
    rows: int
    memory_cpu_seconds: float
    memory_peak_mb: float
    rocksdb_cpu_seconds: float
    rocksdb_peak_mb: float
    #: The number of rows and the checksum of both results.
    totals: list[int]


@dataclass(frozen=True)
class Series:
    """The queries of one kind beside one engine, from the lowest ratio to the highest."""

    engine: str
    kind: str
    queries: list[Query]

    @property
    def median_ratio(self) -> float:
        return statistics.median(query.median.ratio for query in self.queries)


@dataclass
class Results:
    environment: dict[str, str]
    method: Method
    queries: list[Query] = field(default_factory=list)
    state_jobs: list[StateJob] = field(default_factory=list)
    failures: list[str] = field(default_factory=list)
    #: The cost of the whole run.
    cpu_seconds: float = 0

    def group_queries(self) -> list[Series]:
        groups: dict[tuple[str, str], list[Query]] = {}
        for query in sorted(self.queries, key=lambda query: (query.engine, query.kind, query.median.ratio)):
            groups.setdefault((query.engine, query.kind), []).append(query)
        return [Series(engine, kind, queries) for (engine, kind), queries in groups.items()]

    def save(self, file: Path) -> None:
        file.write_text(json.dumps(asdict(self), indent=1) + "\n", encoding="utf-8")

    @staticmethod
    def load(file: Path) -> Results:
        saved = json.loads(file.read_bytes())
        saved["method"] = Method(**saved["method"])
        saved["queries"] = [Query(**query | {"pairs": [Pair(**pair) for pair in query["pairs"]]}) for query in saved["queries"]]
        saved["state_jobs"] = [StateJob(**job) for job in saved["state_jobs"]]
        return Results(**saved)
