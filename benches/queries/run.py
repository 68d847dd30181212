"""Measures everyday queries in EdgeFlow beside DuckDB and Flink, and prints a Markdown table.

    pip install duckdb==2.0.1
    python3 benches/queries/run.py [--efctl FILE] [--flink | --growth | --scaling | --baseline FILE] [JOB ...]

JOB is a name from `jobs/*.toml`, a glob, a group (formats, functions, operators, growth), `append-only` or `updating`.
Needs Linux and Python 3.14. Inputs are generated on first use and cached in --dir. The exit code is 1 if a job fails.

By default, each job runs in `efctl run -p 1` and in DuckDB with one thread, at the same time on the same core. Both read the same
files and discard the result. EdgeFlow's CPU time and peak memory are those of the whole process; DuckDB's CPU time is that of the
query. The results must have the same number of rows. For an updating job, DuckDB computes only the final result, while EdgeFlow
emits a changelog; its final row count is checked in a separate run on a small input.

--flink also runs the jobs in Flink 2.3, which needs Java 25 and Maven: in a warm JVM, best of two runs, without startup and
planning. `jvm.py` has the full method. The default jobs are those with `flink_rows`.

--growth runs EdgeFlow alone on n and 10 n rows, and subtracts the CPU time of a run on almost no rows. By default, n is a tenth
of the job's size, and the jobs are the group `growth`.

--scaling measures the wall time of `-p 1`, of `-p 2`, and of two `-p 1` processes that each read half of the input. The two
processes show what the machine's second core can give. It needs two idle cores. The default job is `tumble`.

--baseline compares the CPU time with that of another efctl, which runs at the same time on the same core.
"""

import argparse
import contextlib
import importlib.util
import sys
from pathlib import Path

import catalog
import modes
from edgeflow import Efctl
from inputs import Cache
from jvm import Flink

TARGET = Path(__file__).resolve().parents[2] / "target"


def positive(value: str) -> int:
    if int(value) < 1:
        raise argparse.ArgumentTypeError("must be at least 1")
    return int(value)


def arguments() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("jobs", nargs="*", metavar="JOB")
    parser.add_argument("--efctl", type=Path, default=TARGET / "release" / "efctl", help="default: target/release/efctl")
    parser.add_argument("--dir", type=Path, default=TARGET / "queries", help="for inputs and SQL; default: target/queries")
    parser.add_argument("--rows", type=positive, help="the input size of every job; n for --growth")
    parser.add_argument("--repeat", type=positive, help="runs for a median; default: 1, or 5 with --growth and --scaling")
    parser.add_argument("--seed", type=int, default=1)
    mode = parser.add_mutually_exclusive_group()
    for flag in ("--flink", "--growth", "--scaling"):
        mode.add_argument(flag, action="store_true", help="see above")
    mode.add_argument("--baseline", type=Path, metavar="FILE", help="see above")
    mode.add_argument("--list", action="store_true", help="list the jobs")
    return parser


def select(jobs: list[catalog.Job], args: argparse.Namespace) -> list[catalog.Job]:
    if args.flink and not args.jobs:
        return [job for job in jobs if job.flink_rows]
    patterns = args.jobs or ["growth" if args.growth else "tumble" if args.scaling else "*"]
    return [job for job in jobs if any(map(job.matches, patterns))]


def main() -> int:
    parser = arguments()
    args = parser.parse_intermixed_args()
    known = catalog.load()
    for pattern in args.jobs:
        if not any(job.matches(pattern) for job in known):
            parser.error(f"no job matches {pattern}; see --list")
    jobs = select(known, args)
    if args.list:
        print("\n".join(f"{job.name:24} {job.group:10} {job.result}" for job in jobs))
        return 0
    if not args.efctl.is_file():
        parser.error(f"{args.efctl} does not exist; build it, or set --efctl")
    if args.baseline and not args.baseline.is_file():
        parser.error(f"the baseline {args.baseline} does not exist")
    if not (args.growth or args.scaling or args.baseline or importlib.util.find_spec("duckdb")):
        parser.error("DuckDB is missing: pip install duckdb==2.0.1")

    directory = args.dir.resolve()
    efctl = Efctl(args.efctl.resolve(), directory / "edgeflow")
    repeat = args.repeat or (5 if args.growth or args.scaling else 1)
    bench = modes.Bench(efctl, Cache(directory, args.seed), directory, args.rows, repeat)
    if args.growth:
        modes.growth(bench, jobs)
    elif args.scaling:
        modes.scaling(bench, jobs)
    elif args.baseline:
        modes.compare_with_baseline(bench, jobs, Efctl(args.baseline.resolve(), directory / "baseline"))
    elif args.flink:
        with contextlib.closing(Flink(directory / "flink")) as flink:
            warm_up = next(job for job in known if job.name == "tumble")
            flink.cpu_seconds(warm_up, bench.sources(warm_up, 1_000_000))
            modes.compare(bench, jobs, flink)
    else:
        modes.compare(bench, jobs, None)
    return 1 if bench.failures else 0


if __name__ == "__main__":
    sys.exit(main())
