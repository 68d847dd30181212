"""Measures EdgeFlow with large state, many jobs and wide jobs. Prints Markdown tables, and last the goals that hold or miss.

    python3 benches/queries/scale.py [--efctl FILE] [--scale FRACTION] [--flink] [BENCHMARK[:JOB,...] ...]

    state            jobs/large-state.toml with state of ten times the memory limit
    idle-rules       1,000 MQTT rules without messages
    one-topic        100 jobs on one MQTT topic, beside one statement set
    wide             a window at -p 1, 2 and 64, at full speed and at 1,000 rows a second
    two-cores        a window at -p 2, beside two processes; needs two idle cores
    slow-queries     a hot pattern and updating Top-N, beside DuckDB
    small-jobs       the in-memory jobs of run.py, beside --baseline
    latency          from MQTT to MQTT, beside --baseline
    nexmark          jobs/nexmark.toml at 10 M and 100 M events
    nexmark-results  their checksums at 1 M events: in memory, spilled and in Flink
    recovery         10 GB of state: checkpoints, kill -9 and a rescale

JOB may be a glob. The files in sizes/ describe each method. Needs Linux, Python 3.14, Mosquitto and what run.py needs;
idle-rules, one-topic, latency and recovery need `efctl serve`, and so the full build. The SQL of each job stays in --dir,
with its command in the first line. The exit code is 1 if a job fails or results differ; a missed goal does not change it.
"""

import argparse
import resource
import sys
from pathlib import Path

from run import TARGET, positive
from sizes import everyday, large_state, many_jobs, nexmark, recovery, wide
from sizes.suite import Suite

BENCHMARKS = {
    "state": large_state.measure,
    "idle-rules": many_jobs.measure_idle_rules,
    "one-topic": many_jobs.measure_one_topic,
    "wide": wide.measure,
    "two-cores": everyday.measure_two_cores,
    "slow-queries": everyday.measure_slow_queries,
    "small-jobs": everyday.measure_small_jobs,
    "latency": many_jobs.measure_latency,
    "nexmark": nexmark.measure,
    "nexmark-results": nexmark.compare_results,
    "recovery": recovery.measure,
}


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("benchmarks", nargs="*", metavar="BENCHMARK", help="default: all")
    add("--efctl", type=Path, default=TARGET / "release" / "efctl", help="default: target/release/efctl")
    add("--baseline", type=Path, metavar="FILE", help="an earlier efctl")
    add("--dir", type=Path, default=TARGET / "queries", help="for inputs, SQL and state; default: target/queries")
    add("--scale", type=float, default=1.0, help="multiplies the numbers of rows, keys and rules")
    add("--memory-mb", type=positive, help="replaces the memory limit of state (64), nexmark (2048) and recovery (512)")
    add("--seconds", type=positive, default=20, help="the length of a sample at a steady rate; default: 20")
    add("--repeat", type=positive, default=3, help="runs for a median in two-cores, slow-queries and small-jobs; default: 3")
    add("--cpu-limit", type=positive, default=1800, help="CPU seconds after which `efctl run` fails; default: 1800")
    add("--skip", action="append", default=[], choices=["ample", "0.5x", "10x", "half", "100m"], help="omit a run of each job")
    add("--blackhole", action="store_true", help="state: discard the results instead of comparing checksums")
    add("--prepare", action="store_true", help="state: only write the inputs and the SQL")
    add("--event-rate", type=positive, default=10_000, help="Nexmark events per second of event time; default: 10000")
    add("--flink", action="store_true", help="also run Flink in state, nexmark and nexmark-results")
    add("--flink-limit", type=float, metavar="N", help="stop Flink at N times EdgeFlow's CPU time, which gives a lower bound")
    add("--flink-seconds", type=float, default=0, metavar="S", help="with --flink-limit: give Flink at least S CPU seconds")

    args = parser.parse_intermixed_args()
    for selection in args.benchmarks:
        if selection.partition(":")[0] not in BENCHMARKS:
            parser.error(f"there is no benchmark {selection}; see --help")
    for binary in filter(None, (args.efctl, args.baseline)):
        if not binary.is_file():
            parser.error(f"{binary} does not exist")
    if args.scale <= 0:
        parser.error("--scale must be positive")
    return args


def main() -> int:
    args = parse_arguments()
    # The broker inherits the limit, and a thousand rules exceed the usual one.
    _, open_files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (open_files_max, open_files_max))

    suite = Suite(args)
    for selection in args.benchmarks or BENCHMARKS:
        name, _, patterns = selection.partition(":")
        suite.begin(name, patterns.split(",") if patterns else ["*"])
        with suite.reporting_failure(name):
            BENCHMARKS[name](suite)

    suite.print_goals()
    return 1 if suite.failures else 0


if __name__ == "__main__":
    sys.exit(main())
