"""Compares the CPU time of a process table function with Flink's: one counter and one timer reset per row of JSON.

Usage: python3 benches/process_functions.py EFCTL [--rows N] [--no-flink]

EdgeFlow's time includes its start and the compilation of the module. Flink's begins when its job is running.
"""

import argparse
import json
import resource
import shutil
import subprocess
import tempfile
from datetime import datetime, timedelta
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
JAVA_CLASS = "edgeflow.bench.ProcessFunctions$Silence"

JOB = """SET 'parallelism.default' = '1';
CREATE FUNCTION silence AS '{function}';
CREATE TABLE readings (k STRING, ts TIMESTAMP(3), v DOUBLE, WATERMARK FOR ts AS ts - INTERVAL '2' SECOND)
WITH ('connector' = 'filesystem', 'path' = '{work}/readings.json', 'format' = 'json');
CREATE TABLE counts (n BIGINT) WITH ('connector' = 'filesystem', 'path' = '{work}/counts', 'format' = 'csv');
INSERT INTO counts SELECT readings
FROM silence(input => TABLE readings PARTITION BY k {order}, quiet => INTERVAL '10' SECOND, on_time => DESCRIPTOR(ts))
"""


def build_module(work: Path) -> Path:
    project = shutil.copytree(ROOT / "deploy/functions/rust", work / "rust")
    for name in ["lib.rs", "cases.rs"]:
        shutil.copy(ROOT / "tests/data/process" / name, project / "src")
    subprocess.run(["make", "-s", "-C", project, "functions.wasm"], check=True)
    return project / "functions.wasm"


def write_readings(work: Path, rows: int, keys: int) -> None:
    start = datetime.fromisoformat("2026-03-14")
    with (work / "readings.json").open("w") as file:
        for row in range(rows):
            time = (start + timedelta(milliseconds=row)).isoformat(" ", "milliseconds")
            file.write(json.dumps({"k": f"machine-{row % keys}", "ts": time, "v": row % 997 / 10}) + "\n")


def write_job(work: Path, function: str, order: str) -> Path:
    shutil.rmtree(work / "counts", ignore_errors=True)
    (work / "job.sql").write_text(JOB.format(function=function, work=work, order=order))
    return work / "job.sql"


def check_counts(work: Path, rows: int) -> None:
    counted = sum(int(line) for part in (work / "counts").glob("part-*") for line in part.read_text().split())
    if counted != rows:
        raise SystemExit(f"the function counted {counted} of {rows} rows")


def measure_edgeflow(efctl: str, job: Path) -> float:
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    subprocess.run([efctl, "run", "--quiet", job], check=True)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime


def measure_flink(job: Path) -> float:
    report = subprocess.check_output(["sh", ROOT / "benches/flink/run.sh", job], text=True)
    return float(report.split(" cpu_s=")[1].split()[0])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("efctl")
    parser.add_argument("--rows", type=int, default=4_000_000)
    parser.add_argument("--no-flink", action="store_true")
    options = parser.parse_args()

    with tempfile.TemporaryDirectory() as directory:
        work = Path(directory)
        module = build_module(work)
        for keys in [1_000, 1]:
            write_readings(work, options.rows, keys)
            for order in ["", "ORDER BY ts"]:
                own_seconds = measure_edgeflow(options.efctl, write_job(work, str(module), order))
                check_counts(work, options.rows)
                line = f"{keys:4} keys {order:11} EdgeFlow {own_seconds / options.rows * 1e6:.2f} µs per row"

                if not options.no_flink:
                    flink_seconds = measure_flink(write_job(work, JAVA_CLASS, order))
                    check_counts(work, options.rows)
                    line += f", Flink {flink_seconds / options.rows * 1e6:.2f}: {flink_seconds / own_seconds:.1f} times"
                print(line, flush=True)


if __name__ == "__main__":
    main()
