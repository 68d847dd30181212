"""Writes readings.csv, and records what Apache Flink returns for calls.txt: python3 tests/data/process/record.py.

The Java functions are in benches/flink. Flink does not interleave rows and timers within one watermark, so rows of a
dummy key advance its watermark in small steps.
"""

import random
import subprocess
import tempfile
from pathlib import Path

HERE = Path(__file__).resolve().parent
SECONDS = 600
RESULTS = {
    "alarm": "raised BOOLEAN, peak DOUBLE",
    "silence": "readings BIGINT",
    "trip": "duration_ms BIGINT, distance DOUBLE",
    "basket": "event STRING, items STRING",
}

JOB = """SET 'parallelism.default' = '1';
CREATE FUNCTION {name} AS 'edgeflow.bench.ProcessFunctions${java_class}';
CREATE TABLE readings (k STRING, ts TIMESTAMP(3), v DOUBLE, item STRING, WATERMARK FOR ts AS ts - INTERVAL '3' SECOND)
WITH ('connector' = 'filesystem', 'path' = '{work}/input.csv', 'format' = 'csv');
CREATE TABLE results (k STRING, {columns}, rowtime TIMESTAMP(3))
WITH ('connector' = 'filesystem', 'path' = '{work}/{name}', 'format' = 'json');
INSERT INTO results SELECT * FROM {call} WHERE k <> 'dummy'
"""


def format_row(key: str, time_ms: int, value: int, item: str) -> str:
    return f"{key},2026-03-14 07:{time_ms // 60_000:02}:{time_ms % 60_000 / 1000:06.3f},{value},{item}\n"


def generate_rows() -> list[tuple[int, str]]:
    """Returns rows with their arrival times, which are up to 2.5 seconds after their event times."""
    rng = random.Random(1)
    rows = []
    for key in "abcd":
        second = 0
        while (second := second + rng.choice([1, 1, 1, 1, 2, 2, 3, 4, 5, 8, 10, 12, 25])) < SECONDS:
            item = rng.choice(["tea", "milk", "rye", "jam", "checkout"])
            rows.append((second * 1000 + rng.randrange(2500), format_row(key, second * 1000, rng.randrange(100), item)))

    # Without a later row, EdgeFlow would drop the timers that the last timers set.
    end_ms = (SECONDS + 30) * 1000
    return [*sorted(rows), (end_ms, format_row("end", end_ms, 0, "checkout"))]


def record_results(work: Path) -> None:
    calls = {call.split("(")[0]: call for call in (HERE / "calls.txt").read_text().splitlines()}
    for name, call in calls.items():
        sql = JOB.format(name=name, java_class=name.title(), columns=RESULTS[name], call=call, work=work)
        (work / f"{name}.sql").write_text(sql)

    jobs = "".join(f"{work}/{name}.sql\n" for name in calls)
    subprocess.run(["sh", HERE.parents[2] / "benches/flink/run.sh", "-"], input=jobs, text=True, check=True)

    for name in calls:
        lines = [line for part in (work / name).glob("part-*") for line in part.read_text().splitlines(keepends=True)]
        if not lines:
            raise SystemExit(f"Flink returned no rows for {name}")
        (HERE / f"{name}.ndjson").write_text("".join(sorted(lines)))


def main() -> None:
    rows = generate_rows()
    (HERE / "readings.csv").write_text("".join(row for _, row in rows))

    ticks = [(time_ms, format_row("dummy", time_ms, 0, "checkout")) for time_ms in range(0, rows[-1][0], 250)]
    with tempfile.TemporaryDirectory() as directory:
        work = Path(directory)
        (work / "input.csv").write_text("".join(row for _, row in sorted(rows + ticks)))
        record_results(work)


if __name__ == "__main__":
    main()
