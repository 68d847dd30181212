"""The JSON input of the jobs with large state. `datagen` writes it, because `inputs.py` would take many minutes.

An input is a directory of hard links to parts of a million rows, so inputs of all sizes share their files.
"""

import hashlib
import shutil
from pathlib import Path

from streaming import file_options

from sizes.suite import Suite

PART_ROWS = 1_000_000
#: `ts` is unique and up to 2,000 out of order. Quarters add up exactly, so sums do not depend on the order of rows.
GENERATOR = """
CREATE TABLE numbers (i BIGINT, k INT, t INT, v INT, p INT) WITH ('connector' = 'datagen', 'seed' = '{first}',
  'fields.i.kind' = 'sequence', 'fields.i.start' = '{first}', 'fields.i.end' = '{last}',
  'fields.k.min' = '0', 'fields.k.max' = '{last_key}', 'fields.t.min' = '-40', 'fields.t.max' = '440',
  'fields.v.min' = '0', 'fields.v.max' = '99', 'fields.p.min' = '4', 'fields.p.max' = '36');
CREATE TABLE part WITH ({sink}) AS
SELECT 'dev-' || CAST(k AS STRING) AS device_id, 1700000001000 + i - i % 2000 + i * 1237 % 2000 AS ts,
  CAST(t AS DOUBLE) / 4 AS temperature, CAST(v AS DOUBLE) / 100 AS vibration, CAST(p AS DOUBLE) / 4 AS pressure
FROM numbers;
"""
VERSION = hashlib.sha256(GENERATOR.encode()).hexdigest()[:8]


def declare(path: Path, rows_per_ms: int) -> str:
    milliseconds = "ts" if rows_per_ms == 1 else f"ts / {rows_per_ms}"
    return f"""CREATE TABLE sensor (device_id STRING, ts BIGINT, temperature DOUBLE, vibration DOUBLE, pressure DOUBLE,
  rt AS TO_TIMESTAMP_LTZ({milliseconds}, 3), WATERMARK FOR rt AS rt - INTERVAL '2' SECOND
) WITH ({file_options(path, "json")});
"""


def generate(suite: Suite, rows: int, keys: int) -> Path:
    """Returns the input's directory, after writing the parts that it lacks."""
    directory = suite.root / f"sensor-{VERSION}" / f"{keys}-keys" / f"{rows}-rows"
    directory.mkdir(parents=True, exist_ok=True)
    for first in range(0, rows, PART_ROWS):
        last = min(first + PART_ROWS, rows) - 1
        part = directory.parent / f"{first:010}-{last:010}.json"
        if not part.exists():
            write_part(suite, part, first, last, keys)
        if not (directory / part.name).exists():
            (directory / part.name).hardlink_to(part)
    return directory


def write_part(suite: Suite, part: Path, first: int, last: int, keys: int) -> None:
    efctl = suite.efctl
    shutil.rmtree(efctl.output, ignore_errors=True)
    file = suite.directory / "generator.sql"
    sql = GENERATOR.format(first=first, last=last, last_key=keys - 1, sink=file_options(efctl.output, "json"))
    # A checkpoint would start a second file.
    file.write_text(f"SET 'execution.checkpointing.interval' = '1 h';{sql}", encoding="utf-8")
    efctl.finish(efctl.start([str(efctl.binary), "run", str(file), "-q", "--summary-json", str(efctl.summary)]))

    (written,) = efctl.output.glob("[!._]*")
    written.rename(part)


def concatenate(directory: Path, target: Path) -> None:
    with target.open("wb") as whole:
        for part in sorted(directory.iterdir()):
            with part.open("rb") as file:
                shutil.copyfileobj(file, whole)
