"""The measurements: beside DuckDB, Flink or another build, on ten times the rows, and on two cores."""

import os
import statistics
import sys
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

import duck
import markdown
from catalog import Job
from edgeflow import Efctl, Usage
from inputs import Cache, Input, split
from jvm import Flink
from streaming import JobFailed

#: Updating jobs print their whole changelog for the check of their row count, so it uses a small input.
CHECK_ROWS = 20_000
#: A run on so few rows measures the start of the process and planning.
STARTUP_ROWS = 20
SCALING_ROWS = 4_000_000


@dataclass
class Bench:
    efctl: Efctl
    cache: Cache
    directory: Path
    #: Overrides the size of every job.
    rows: int | None
    repeat: int
    core: int = field(default_factory=lambda: max(os.sched_getaffinity(0)))
    failures: list[str] = field(default_factory=list)

    def sources(self, job: Job, rows: int) -> list[Input]:
        """The job's inputs, read once so that no engine waits for the disk."""
        sources = [self.cache.get(spec, rows) for spec in job.inputs]
        for path in (path for source in sources for path in source.files()):
            with path.open("rb", buffering=0) as file:
                while file.read(1 << 20):
                    pass
        return sources

    def each(self, jobs: list[Job], measure: Callable[[Job], None]) -> None:
        """A failed job is reported, and the others still run."""
        for job in jobs:
            try:
                measure(job)
            except JobFailed as error:
                self.failures.append(job.name)
                markdown.row(job.name, "failed")
                print(f"{job.name}: {str(error).strip()}", file=sys.stderr)
        print()


def side_by_side(bench: Bench, job: Job, sources: list[Input]) -> tuple[Usage, duck.Answer]:
    """Both engines start together on one core, so other load and the clock speed affect them alike."""
    command = bench.efctl.prepare(job, sources)
    query = duck.Query(job, sources, bench.directory, bench.core)
    process = bench.efctl.start(command, bench.core)
    query.start()
    try:
        ours = bench.efctl.finish(process)
    finally:
        theirs = query.finish()
    return ours, theirs


def check_rows(bench: Bench, job: Job, ours: int, theirs: int) -> None:
    if job.is_updating:
        sources = bench.sources(job, CHECK_ROWS)
        query = duck.Query(job, sources, bench.directory, bench.core)
        query.start()
        theirs = query.finish().rows
        ours = bench.efctl.final_rows(job, sources)
    if ours != theirs:
        raise JobFailed(f"the result has {ours} rows in EdgeFlow and {theirs} in DuckDB")


def compare(bench: Bench, jobs: list[Job], flink: Flink | None) -> dict[str, float]:
    """Returns the ratio of each job's CPU time to DuckDB's."""
    to_duckdb: dict[str, dict[str, float]] = {"append-only jobs in memory": {}, "updating jobs in memory": {}, "RocksDB jobs": {}}
    from_flink: dict[str, float] = {}
    from_best_flink: dict[str, float] = {}

    def flink_cells(flink: Flink, job: Job, sources: list[Input], ours: float) -> list[str]:
        times = [flink.cpu_seconds(job, sources, mini_batch) for mini_batch in ([False, True] if job.is_updating else [False])]
        from_flink[job.name] = times[0] / ours
        from_best_flink[job.name] = min(times) / ours
        cells = [cell for seconds in times for cell in (f"{seconds:.2f}", f"{seconds / ours:.1f}")]
        return cells + [""] * (4 - len(cells))

    def measure(job: Job) -> None:
        rows = bench.rows or (job.flink_rows if flink else None) or job.rows
        sources = bench.sources(job, rows)
        runs = [side_by_side(bench, job, sources) for _ in range(bench.repeat)]
        ours, theirs = sorted(runs, key=lambda run: run[0].cpu_seconds / run[1].cpu_seconds)[len(runs) // 2]
        check_rows(bench, job, ours.rows, theirs.rows)
        ratio = ours.cpu_seconds / theirs.cpu_seconds
        to_duckdb["RocksDB jobs" if job.memory else f"{job.result} jobs in memory"][job.name] = ratio
        cells = [f"{ours.cpu_seconds:.2f}", ours.peak_bytes // 10**6, f"{theirs.cpu_seconds:.2f}", f"{ratio:.2f}"]
        if flink:
            cells += flink_cells(flink, job, sources, ours.cpu_seconds)
        markdown.row(job.name, job.result, f"{rows:,}", *cells)

    flink_titles = ["Flink, CPU s", "Flink / EdgeFlow", "with mini-batches, CPU s", "/ EdgeFlow"] if flink else []
    markdown.header("job", "result", "rows", "EdgeFlow, CPU s", "peak MB", "DuckDB, CPU s", "EdgeFlow / DuckDB", *flink_titles)
    bench.each(jobs, measure)
    for kind, ratios in to_duckdb.items():
        markdown.summary(f"EdgeFlow / DuckDB, {kind}", ratios)
    markdown.summary("Flink / EdgeFlow", from_flink, higher_is_better=True)
    markdown.summary("Flink / EdgeFlow, with mini-batches where they are faster", from_best_flink, higher_is_better=True)
    return {name: ratio for ratios in to_duckdb.values() for name, ratio in ratios.items()}


def compare_with_baseline(bench: Bench, jobs: list[Job], baseline: Efctl) -> dict[str, float]:
    ratios: dict[str, float] = {}

    def run_pair(job: Job, sources: list[Input]) -> tuple[Usage, Usage]:
        new_command = bench.efctl.prepare(job, sources)
        old_process = baseline.start(baseline.prepare(job, sources), bench.core)
        try:
            new = bench.efctl.finish(bench.efctl.start(new_command, bench.core))
        finally:
            old = baseline.finish(old_process)
        return new, old

    def measure(job: Job) -> None:
        sources = bench.sources(job, bench.rows or job.rows)
        pairs = [run_pair(job, sources) for _ in range(bench.repeat)]
        new, old = sorted(pairs, key=lambda pair: pair[0].cpu_seconds / pair[1].cpu_seconds)[len(pairs) // 2]

        # The length of a changelog depends on timing.
        if not job.is_updating and new.rows != old.rows:
            raise JobFailed(f"the result has {new.rows} rows, and {old.rows} in the baseline")

        ratios[job.name] = new.cpu_seconds / old.cpu_seconds
        markdown.row(job.name, f"{new.cpu_seconds:.3f}", f"{old.cpu_seconds:.3f}", f"{ratios[job.name]:.3f}")

    markdown.header("job", "CPU s", "baseline, CPU s", "ratio")
    bench.each(jobs, measure)
    markdown.summary("CPU time / baseline", ratios)
    return ratios


def growth(bench: Bench, jobs: list[Job]) -> None:
    ratios: dict[str, float] = {}

    def run(job: Job, sources: list[Input]) -> Usage:
        return bench.efctl.finish(bench.efctl.start(bench.efctl.prepare(job, sources), bench.core))

    def measure(job: Job) -> None:
        rows = bench.rows or job.rows // 10
        sizes = [bench.sources(job, size) for size in (STARTUP_ROWS, rows, 10 * rows)]
        rounds = [[run(job, sources) for sources in sizes] for _ in range(bench.repeat)]
        startup, few, many = (statistics.median(usage.cpu_seconds for usage in runs) for runs in zip(*rounds, strict=True))
        if few <= startup:
            raise JobFailed(f"{rows} rows take no longer than the start of the process; raise --rows")
        ratios[job.name] = (many - startup) / (few - startup)
        _, small, large = rounds[-1]
        times = f"{few - startup:.3f}", f"{many - startup:.3f}", f"{ratios[job.name]:.1f}"
        markdown.row(job.name, f"{rows:,}", *times, f"{large.rows / max(small.rows, 1):.1f}", large.peak_bytes // 10**6)

    markdown.header("job", "n", "n rows, CPU s", "10 n rows, CPU s", "growth of CPU time", "growth of output", "peak MB")
    bench.each(jobs, measure)
    markdown.summary("Growth of CPU time", ratios)


def scaling(bench: Bench, jobs: list[Job]) -> dict[str, float]:
    """Returns the ratio of each job's speed-up with `-p 2` to that of two processes."""
    ratios: dict[str, float] = {}
    result_rows: dict[str, int] = {}
    engines = [Efctl(bench.efctl.binary, bench.directory / f"process-{number}") for number in range(2)]

    def wall_seconds(job: Job, sources: list[Input], parallelism: int) -> float:
        """Runs one process for each source."""
        commands = [engine.prepare(job, [source], parallelism) for engine, source in zip(engines, sources, strict=False)]
        begin = time.monotonic()
        processes = [engine.start(command) for engine, command in zip(engines, commands, strict=False)]
        for engine, process in zip(engines, processes, strict=False):
            rows = engine.finish(process).rows
            # Two processes both emit the window in which the input was cut.
            if len(sources) == 1 and not job.is_updating and result_rows.setdefault(job.name, rows) != rows:
                raise JobFailed(f"the result has {rows} rows at -p {parallelism}, and {result_rows[job.name]} at -p 1")
        return time.monotonic() - begin

    def measure(job: Job) -> None:
        rows = bench.rows or SCALING_ROWS
        whole, *others = bench.sources(job, rows)
        if others or whole.path.suffix != f".{whole.format}":
            raise JobFailed("--scaling needs a job that reads one uncompressed file")
        split(whole.path, bench.directory / "halves", (rows + 1) // 2)
        halves = [Input(whole.name, whole.format, path) for path in sorted((bench.directory / "halves").iterdir())]
        setups = [([whole], 1), ([whole], 2), (halves, 1)]
        # Writing the halves back to disk would take a core from the timed runs. The first round warms the page cache.
        for half in halves:
            with half.path.open("rb") as file:
                os.fsync(file.fileno())
        _, *rounds = [[wall_seconds(job, *setup) for setup in setups] for _ in range(bench.repeat + 1)]
        one, two, separate = (statistics.median(times) for times in zip(*rounds, strict=True))
        ratios[job.name] = separate / two
        cells = (f"{value:.2f}" for value in (one, two, separate, one / two, one / separate))
        markdown.row(job.name, f"{rows:,}", *cells, f"{100 * separate / two:.0f} %")

    times = "`-p 1`, s", "`-p 2`, s", "two processes, s"
    markdown.header("job", "rows", *times, "speed-up of `-p 2`", "speed-up of two processes", "ratio of the speed-ups")
    bench.each(jobs, measure)
    return ratios
