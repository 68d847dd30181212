"""The goals that the modes of `run.py` measure."""

import dataclasses
import statistics

import catalog
import modes
from edgeflow import Efctl
from inputs import Cache

from sizes.suite import Goal, Suite

TWO_CORES = Goal("window: speed-up of `-p 2` / that of two processes", 0.9, is_minimum=True)
TOP_N = Goal("updating Top-N / DuckDB", 1.5)
SLOW_QUERIES = {"hot-pattern": Goal("hot pattern / DuckDB", 3), "top-of-sums": TOP_N, "top-of-counts": TOP_N}
SMALL_JOBS = Goal("small in-memory jobs: median CPU time / baseline", 1.01)


def create_bench(suite: Suite, rows: int | None = None) -> modes.Bench:
    return modes.Bench(suite.efctl, Cache(suite.root, 1), suite.directory, rows, suite.args.repeat, failures=suite.failures)


def load_jobs(suite: Suite, names: list[str]) -> list[catalog.Job]:
    selected = suite.select(names)
    return [dataclasses.replace(job, rows=suite.scale(job.rows)) for job in catalog.load() if job.name in selected]


def measure_two_cores(suite: Suite) -> None:
    bench = create_bench(suite, suite.scale(modes.SCALING_ROWS))
    for name, ratio in modes.scaling(bench, load_jobs(suite, ["tumble"])).items():
        suite.record(TWO_CORES, name, ratio)


def measure_slow_queries(suite: Suite) -> None:
    for name, ratio in modes.compare(create_bench(suite), load_jobs(suite, list(SLOW_QUERIES)), None).items():
        suite.record(SLOW_QUERIES[name], name, ratio)


def measure_small_jobs(suite: Suite) -> None:
    if not suite.args.baseline:
        print("Not measured: it needs --baseline.")
        return

    jobs = load_jobs(suite, [job.name for job in catalog.load() if not job.memory and job.name not in SLOW_QUERIES])
    baseline = Efctl(suite.args.baseline.resolve(), suite.directory / "baseline")
    if ratios := modes.compare_with_baseline(create_bench(suite), jobs, baseline):
        suite.record(SMALL_JOBS, f"{len(ratios)} jobs", statistics.median(ratios.values()))
    print("- `make test-core` checks the size of the runtime `core`.")
