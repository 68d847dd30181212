"""Compares the CPU time per row of each learner in two builds of efctl.

    python3 benches/learner_cost.py OLD NEW [LEARNER ...]

Needs numpy. Each job reads eight numbers per row from a CSV file. The builds run in turn, and the fastest run of each counts.
"""

import argparse
import importlib
import resource
import subprocess
import tempfile
from pathlib import Path
from typing import NamedTuple

numpy = importlib.import_module("numpy")

NAMES = ", ".join(f"x{column}" for column in range(8))
INPUTS = ", ".join(f"x{column} DOUBLE" for column in range(8))
PART_ROWS = 20_000


class Learner(NamedTuple):
    options: str
    label: str = ""
    is_keyed: bool = False
    rows: int = 1_000_000
    output: str = "DOUBLE"


LEARNERS = {
    "linear": Learner("'linear-regression'", "target"),
    "logistic": Learner("'logistic-regression'", "failed"),
    "logistic-keyed": Learner("'logistic-regression'", "failed", is_keyed=True),
    "logistic-federated": Learner("'logistic-regression', 'federated' = 'true'", "failed"),
    "softmax": Learner("'softmax-regression'", "failed"),
    "bayes": Learner("'naive-bayes'", "failed"),
    "k-means": Learner("'k-means', 'clusters' = '4'"),
    "scaler": Learner("'standard-scaler'", output="ARRAY<DOUBLE>"),
    "baseline-fixed": Learner("'mahalanobis', 'warm-up.rows' = '100', 'adapt' = 'never'", is_keyed=True),
    "baseline-adapting": Learner("'mahalanobis', 'warm-up.rows' = '100', 'adapt' = 'always'", is_keyed=True),
    "forest": Learner("'isolation-forest'", rows=200_000),
    # The number of trees varies tenfold between similar windows, so this job has 20 fits.
    "trees": Learner("'boosted-trees', 'budget' = '0.5', 'window.rows' = '2000', 'publish.every' = '1000 s'", "failed", rows=PART_ROWS),
    "auto": Learner("'auto', 'window.rows' = '2000'", "failed", rows=200_000),
}


def generate_part(path: Path) -> bytes:
    """Returns rows of 1,000 machines in random order."""
    rng = numpy.random.default_rng(1)
    inputs = rng.normal(size=(PART_ROWS, 8))
    target = inputs[:, 0] + inputs[:, 1] + rng.normal(size=PART_ROWS)

    rows = numpy.column_stack([rng.integers(1000, size=PART_ROWS), 50 + inputs, target, target > 1, numpy.arange(PART_ROWS)])
    numpy.savetxt(path, rows, fmt=["machine-%d"] + ["%.3f"] * 9 + ["%d"] * 2, delimiter=",")
    return path.read_bytes()


def write_sql(learner: Learner) -> str:
    keys = "PARTITION BY machine" if learner.is_keyed else ""
    label = f"DESCRIPTOR({learner.label})," if learner.label else ""
    time = ", ts AS TO_TIMESTAMP_LTZ(n, 0), WATERMARK FOR ts AS ts" if "publish.every" in learner.options else ""
    return f"""CREATE TABLE t (machine STRING, {INPUTS}, target DOUBLE, failed INT, n BIGINT {time})
        WITH ('connector' = 'filesystem', 'path' = 'rows.csv', 'format' = 'csv');
        CREATE MODEL m INPUT ({INPUTS}) OUTPUT (o {learner.output}) WITH ('provider' = 'learn', 'algorithm' = {learner.options});
        CREATE TABLE o WITH ('connector' = 'blackhole') AS SELECT o FROM ML_LEARN(TABLE t {keys}, MODEL m, {label} DESCRIPTOR({NAMES}));"""


def measure_seconds(efctl: Path, work: Path) -> float:
    command = [str(efctl.resolve()), "run", "job.sql", "-p", "1", "--registry", tempfile.mkdtemp(dir=work)]
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    subprocess.run(command, cwd=work, check=True, capture_output=True)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("builds", type=Path, nargs=2, metavar="EFCTL")
    parser.add_argument("names", nargs="*", metavar="LEARNER", help=", ".join(LEARNERS))
    parser.add_argument("--runs", type=int, default=5)
    args = parser.parse_args()

    with tempfile.TemporaryDirectory() as directory:
        work = Path(directory)
        part = generate_part(work / "rows.csv")
        for name in args.names or LEARNERS:
            learner = LEARNERS[name]
            (work / "rows.csv").write_bytes(part * (learner.rows // PART_ROWS))
            (work / "job.sql").write_text(write_sql(learner))

            runs = [[measure_seconds(efctl, work) for efctl in args.builds] for _ in range(args.runs)]
            old, new = numpy.min(runs, axis=0) / learner.rows * 1e9
            print(f"{name}: {old:.0f} ns, then {new:.0f} ns per row ({new / old - 1:+.0%})", flush=True)


if __name__ == "__main__":
    main()
