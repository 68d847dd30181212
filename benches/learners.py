"""Measures the anomaly detectors and the recommender.

    python3 benches/learners.py [--efctl FILE] [MEASUREMENT ...]

Needs the Python packages numpy and scikit-learn. Times are CPU time on one core: the median of five runs.
"""

import argparse
import importlib
import os
import statistics
import subprocess
import tempfile
import time
from pathlib import Path

from plant_floor import ONE_CORE, files, job, medians

os.environ["OMP_NUM_THREADS"] = "1"
numpy, ensemble = (importlib.import_module(name) for name in ("numpy", "sklearn.ensemble"))

DISCARD = "CREATE TABLE o WITH ('connector' = 'blackhole') AS"
NAMES = ", ".join(f"x{at}" for at in range(8))
INPUTS = ", ".join(f"x{at} DOUBLE" for at in range(8))
READINGS = files("t", f"machine STRING, {INPUTS}", "readings.csv", "csv")
BATCH_ROWS = 1024


def write_readings(rows: int) -> None:
    """Writes rows of 10,000 machines in random order."""
    rng = numpy.random.default_rng(1)
    part = numpy.column_stack([rng.integers(10_000, size=500_000), 50 + rng.normal(size=(500_000, 8))])
    numpy.savetxt("readings.csv", part, fmt=["machine-%d"] + ["%.3f"] * 8, delimiter=",")
    Path("readings.csv").write_bytes(Path("readings.csv").read_bytes() * (rows // 500_000))


def mahalanobis(args: argparse.Namespace) -> None:
    rows, modes = 5_000_000, ["never", "always"]
    write_readings(rows)
    jobs = [
        job(args, adapt, f"""{READINGS} CREATE MODEL m INPUT ({INPUTS}) OUTPUT (unusual BOOLEAN, score DOUBLE, cause STRING)
            WITH ('provider' = 'learn', 'algorithm' = 'mahalanobis', 'warm-up.rows' = '100', 'adapt' = '{adapt}');
            {DISCARD} SELECT machine, score, cause FROM ML_LEARN(TABLE t PARTITION BY machine, MODEL m, DESCRIPTOR({NAMES})) WHERE unusual;""")
        for adapt in modes
    ]
    for name, seconds in zip([*modes, "only reading the CSV"], medians(*jobs, job(args, "read", f"{READINGS} {DISCARD} SELECT * FROM t;"))):
        print(f"Mahalanobis, {name}: {rows / seconds / 1e6:.2f} M rows/s")


def forest(args: argparse.Namespace) -> None:
    rows, registry = 1_000_000, ["--registry", "registry"]
    write_readings(rows)
    model = f"{READINGS} CREATE MODEL m INPUT ({INPUTS}) OUTPUT (score DOUBLE) WITH ('provider' = 'learn', 'algorithm' = 'isolation-forest');"
    learn, predict = (
        job(args, function, f"{model} {DISCARD} SELECT score FROM {function}(TABLE t, MODEL m, DESCRIPTOR({NAMES}));") + registry
        for function in ("ML_LEARN", "ML_PREDICT")
    )
    subprocess.run(learn, check=True)
    values = 50 + numpy.random.default_rng(1).normal(size=(100 * BATCH_ROWS, 8)).astype("float32")
    fitted = ensemble.IsolationForest(random_state=1).fit(values)

    def reference() -> float:
        start = time.process_time()
        for batch in numpy.split(values, 100):
            fitted.score_samples(batch)
        return len(values) / (time.process_time() - start)

    ours, theirs = rows / medians(predict)[0], statistics.median(reference() for _ in range(5))
    print(f"isolation forest: whole job {ours:,.0f} rows/s, scikit-learn {theirs:,.0f}, ratio {ours / theirs:.1f}")


def recommender(args: argparse.Namespace) -> None:
    """20,000 items whose popularity falls like 1 / rank. 1,000 customers are active at a time, each for 50 clicks."""
    rng, weights = numpy.random.default_rng(1), 1 / numpy.arange(1, 20_001)
    for rows in (1_000_000, 4_000_000):
        customers = numpy.arange(rows) // 50_000 * 1000 + rng.integers(1000, size=rows)
        clicks = numpy.column_stack([customers, rng.choice(len(weights), rows, p=weights / weights.sum())])
        numpy.savetxt("clicks.csv", clicks, fmt=["customer-%d", "item-%d"], delimiter=",")
        command = job(args, "recommend", f"""{files("t", "customer STRING, item STRING", "clicks.csv", "csv")}
            SET 'table.exec.state.ttl' = '2 s';
            {DISCARD} SELECT * FROM ML_RECOMMEND(TABLE t PARTITION BY customer, DESCRIPTOR(item));""")
        peak_kb = 0
        with subprocess.Popen(ONE_CORE + command) as process:
            while process.poll() is None:
                status = Path(f"/proc/{process.pid}/status").read_text().partition("VmHWM:")[2].split()
                peak_kb = int(status[0]) if status else peak_kb
                time.sleep(0.1)
        speed = f"{rows / medians(command)[0]:,.0f} clicks/s, " if rows == 1_000_000 else ""
        print(f"recommender, {rows:,} clicks: {speed}{peak_kb >> 10} MB")


def main() -> None:
    measurements = {function.__name__: function for function in (mahalanobis, forest, recommender)}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--efctl", type=lambda path: str(Path(path).resolve()), default="target/release/efctl")
    parser.add_argument("names", nargs="*", metavar="MEASUREMENT", help=", ".join(measurements))
    args = parser.parse_args()
    with tempfile.TemporaryDirectory() as work:
        os.chdir(work)
        for name in args.names or measurements:
            measurements[name](args)


if __name__ == "__main__":
    main()
