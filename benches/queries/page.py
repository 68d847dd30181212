"""Measures the release build in one run, and writes the manual's page of benchmarks from `report/template.md`.

    make build && pip install duckdb==2.0.1
    python3 benches/queries/page.py --efctl target/release/efctl

Writes reference/benchmarks.md, pictures/benchmarks.svg and the raw results, reference/benchmarks.json, under --output.
Needs Linux, Python 3.14, Java 25, Maven and 10 GB of disk. The sizes aim at 20 CPU-minutes on a 2 GHz Xeon.
If a job fails or its results differ, the others still run, the page names the job, and the exit code is 1.
"""

import argparse
import dataclasses
import importlib.util
import shutil
import subprocess
import sys
from pathlib import Path

from report import chart, environment, measure, render
from report.results import Results
from run import TARGET, positive

MANUAL = TARGET.parent / "docs"
RESULTS = "reference/benchmarks.json"
PAGE = "reference/benchmarks.md"
CHART = "pictures/benchmarks.svg"


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    mode = parser.add_mutually_exclusive_group(required=True)
    mode.add_argument("--efctl", type=Path, metavar="FILE", help="the binary of `make build`")
    mode.add_argument("--render", action="store_true", help="write the page from the saved results, without measuring")
    parser.add_argument("--output", type=Path, default=MANUAL, metavar="DIR", help="default: docs")
    parser.add_argument("--dir", type=Path, default=TARGET / "queries", help="for inputs, SQL and state; default: target/queries")
    parser.add_argument("--repeat", type=positive, default=1, help="runs of each everyday query, for a median; default: 1")
    parser.add_argument("--trial", action="store_true", help="try this script on tiny inputs, with any build; needs --output")
    return parser.parse_args()


def refuse_trial_in_manual(is_trial: bool, output: Path) -> None:
    if is_trial and output.resolve().is_relative_to(MANUAL):
        sys.exit("a trial must not be written to the manual; set --output to a directory outside docs")


def measure_and_save(args: argparse.Namespace) -> None:
    refuse_trial_in_manual(args.trial, args.output)
    binary = args.efctl.resolve()
    try:
        version = environment.read_version(binary)
    except (OSError, ValueError, KeyError, subprocess.CalledProcessError) as error:
        sys.exit(f"cannot read the version of {binary}: {error}")

    if not args.trial and not version.is_fast_build:
        sys.exit(f"{binary} is not the fast build; run `make build`, or try this script with --trial --output DIR")
    if not importlib.util.find_spec("duckdb"):
        sys.exit("DuckDB is missing: pip install duckdb==2.0.1")
    if not shutil.which(environment.JAVA):
        sys.exit("Java is missing: Flink needs Java 25 and Maven")

    file = args.output / RESULTS
    file.parent.mkdir(parents=True, exist_ok=True)
    method = dataclasses.replace(measure.TRIAL if args.trial else measure.FULL, runs=args.repeat)
    results = Results(environment.describe(version), method)
    measure.Measurement(binary, args.dir.resolve(), results).run()
    results.save(file)


def main() -> int:
    args = parse_arguments()
    if args.efctl:
        measure_and_save(args)

    try:
        results = Results.load(args.output / RESULTS)
    except (OSError, ValueError, KeyError, TypeError) as error:
        sys.exit(f"cannot read {args.output / RESULTS}: {error}; measure with --efctl")
    refuse_trial_in_manual(results.method.is_trial, args.output)

    for name, content in {PAGE: render.render_page(results), CHART: chart.draw_chart(results)}.items():
        file = args.output / name
        file.parent.mkdir(exist_ok=True)
        file.write_text(content, encoding="utf-8")
        print(f"wrote {file}")

    if results.failures:
        print(f"failed: {', '.join(results.failures)}", file=sys.stderr)
    return 1 if results.failures else 0


if __name__ == "__main__":
    sys.exit(main())
