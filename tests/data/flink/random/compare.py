#!/usr/bin/env python3
"""Runs random queries in EdgeFlow and in Flink, and prints those whose final rows differ.

    FLINK_HOME=… python3 tests/data/flink/random/compare.py EFCTL GRAMMAR COUNT [SEED] [--record COUNT]

GRAMMAR is a module of this folder, such as `windows`. FLINK_HOME is Flink 2.3: a distribution, or `pyflink` of its Python
package. Each query has a folder below RANDOM_FLINK_DIR, which keeps what is needed to run it again, and Flink's rows for the next
run of the same query. `--record` writes so many queries on which both agree to `GRAMMAR.txt` in `tests/data/recorded`, where CI runs
them without Flink. `flink.py` starts a cluster that several comparisons share.
"""

import argparse
import dataclasses
import importlib
import json
import math
import os
import pathlib
import random
import re
import subprocess
import tempfile
from typing import Protocol

from flink import Flink, Row, answer

HERE = pathlib.Path(__file__).resolve().parent
RECORDED = HERE.parents[1] / "recorded"
#: Recorded results are small, so that one sees at once what is wrong.
RECORDED_ROWS = 30


@dataclasses.dataclass
class Query:
    """A query, without a semicolon at its end."""

    sql: str
    #: Columns that tell rows apart where Flink replaces a row without taking it back.
    key: tuple[str, ...] = ()
    #: SET statements in front of the tables, each with `;` and a line break behind it.
    options: str = ""
    #: Expressions over a row of `t`, each compared by itself. See `expressions`.
    columns: tuple[str, ...] = ()


def expressions(columns: tuple[str, ...], options: str = "") -> Query:
    """A query of many expressions over one row. Where it fails, its halves run, so that one expression hides no other."""
    names = ", ".join(f"{column} AS c{i}" for i, column in enumerate(columns))
    return Query(f"SELECT id, {names} FROM t", options=options, columns=columns)


class Grammar(Protocol):
    """What a module of this folder has. Grammars that take `files` from one module take its `TABLES`, too."""

    #: CREATE TABLE and CREATE VIEW; `${dir}` is the folder of the files.
    TABLES: str

    def files(self, r: random.Random) -> dict[str, str]: ...

    def query(self, r: random.Random) -> Query: ...


def start(efctl: str, folder: pathlib.Path) -> subprocess.Popen[str]:
    command = [efctl, "run", str(folder / "job.sql"), "-q", "-D", f"dir={folder}"]
    return subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, encoding="utf-8")


def final(process: subprocess.Popen[str]) -> list[Row] | str:
    """The rows that a query leaves, or its error."""
    try:
        out, error = process.communicate(timeout=60)
    except subprocess.TimeoutExpired:
        process.kill()
        process.communicate()
        return "still running after a minute"
    if process.returncode:
        return error.strip()
    left: dict[str, int] = {}
    for line in filter(None, out.split("\n")):
        row = json.loads(line)
        change = 1 if row.pop("_op", "+I") in ("+I", "+U") else -1
        text = json.dumps(row)
        left[text] = left.get(text, 0) + change
    return [json.loads(text) if n > 0 else {"minus": text} for text, n in left.items() for _ in range(abs(n))]


def whole_time(text: str) -> str:
    """Without the zeros at the end of a time, of which TIMESTAMP(1) has others here."""
    return re.sub(r"(:\d\d)(\.\d*?)0+(Z?)$", lambda at: at[1] + at[2].rstrip(".") + at[3], text)


def same(a: object, b: object) -> bool:
    """Numbers up to rounding, a time with and without its zeros, all else exactly."""
    if isinstance(a, list) and isinstance(b, list):
        return len(a) == len(b) and all(map(same, a, b))
    if isinstance(a, dict) and isinstance(b, dict):
        return a.keys() == b.keys() and all(same(a[name], b[name]) for name in a)
    if isinstance(a, str) and isinstance(b, str):
        return a == b or whole_time(a) == whole_time(b)
    if isinstance(a, bool) or isinstance(b, bool) or (isinstance(a, int) and isinstance(b, int)):
        return a == b
    if isinstance(a, (int, float)) and isinstance(b, (int, float)):
        return math.isclose(a, b, rel_tol=1e-9, abs_tol=1e-12)
    return a == b


def only(a: list[Row], b: list[Row]) -> list[Row]:
    """The rows of `a` that `b` lacks."""
    rest = list(b)
    out = []
    for row in a:
        at = next((i for i, other in enumerate(rest) if list(row) == list(other) and same(row, other)), None)
        if at is None:
            out.append(row)
        else:
            del rest[at]
    return out


def different_columns(query: Query, ours: list[Row], theirs: list[Row]) -> list[str]:
    """The expressions of a query that differ, with their first values that do. Rows have the same ids in both."""
    values = {str(row["id"]): row for row in theirs}
    found = []
    for i, column in enumerate(query.columns):
        pairs = [(row["id"], row[f"c{i}"], values[str(row["id"])][f"c{i}"]) for row in ours]
        first = next((f"row {id}: {here!r} here, {there!r} in Flink" for id, here, there in pairs if not same(here, there)), None)
        if first:
            found.append(f"{column}\n    {first}")
    return found


def write(folder: pathlib.Path, tables: str, query: Query, files: dict[str, str]) -> bool:
    """Writes what a query needs; true if all of it was there before."""
    folder.mkdir(parents=True, exist_ok=True)
    job = f"{query.options}{tables}{query.sql};\n"
    is_known = True
    for name, text in {**files, "job.sql": job, "key": ",".join(query.key)}.items():
        path = folder / name
        if not path.exists() or path.read_text(encoding="utf-8") != text:
            is_known = False
            path.write_text(text, encoding="utf-8")
    if not is_known:
        (folder / "flink.ndjson").unlink(missing_ok=True)
    return is_known


class Recorder:
    """Queries for CI: of those that differ in constants only the first."""

    def __init__(self, count: int) -> None:
        self.count = count
        self.kinds: set[str] = set()
        self.cases: list[str] = []

    def add(self, query: Query, rows: list[Row]) -> None:
        kind = re.sub(r"'[^']*'|\b\d+\b", "?", query.sql)
        is_wanted = 0 < len(rows) <= RECORDED_ROWS and kind not in self.kinds and len(self.cases) < self.count
        if is_wanted and not any("minus" in row for row in rows):
            self.kinds.add(kind)
            lines = sorted(json.dumps(row, ensure_ascii=False) + "\n" for row in rows)
            self.cases.append(f"{query.options}{query.sql};\n{''.join(lines)}")

    def write(self, file: pathlib.Path, tables: str, files: dict[str, str]) -> None:
        folder = file.parent
        folder.mkdir(parents=True, exist_ok=True)
        for name, text in {**files, "tables.sql": tables, file.name: "\n".join(self.cases)}.items():
            (folder / name).write_text(text, encoding="utf-8")


class Comparison:
    """Runs queries in both, prints what differs, and counts."""

    def __init__(self, efctl: str, tables: str, flink: Flink, recorder: Recorder) -> None:
        self.efctl = efctl
        self.tables = tables
        self.flink = flink
        self.recorder = recorder
        self.ran = self.different = self.failed = 0
        self.refused: list[str] = []

    def run(self, folder: pathlib.Path, query: Query, files: dict[str, str]) -> None:
        is_known = write(folder, self.tables, query, files)
        process = start(self.efctl, folder)
        known = answer(folder) if is_known and (folder / "flink.ndjson").exists() else "error: not asked yet"
        theirs = self.flink.run(folder) if isinstance(known, str) else known
        ours = final(process)
        if len(query.columns) > 1 and (isinstance(ours, str) or isinstance(theirs, str)):
            half = len(query.columns) // 2
            for i, part in enumerate([query.columns[:half], query.columns[half:]]):
                self.run(folder / str(i), expressions(part, query.options), files)
        elif isinstance(ours, str):
            both = " (Flink too)" if isinstance(theirs, str) else ""
            self.refused.append(f"{folder}{both}: {query.sql}\n    {' '.join(ours.split())[:400]}\n")
        elif isinstance(theirs, str):
            self.failed += 1
            print(f"FLINK FAILS {folder}\n  {query.options}{query.sql}\n  {theirs[-300:]}", flush=True)
        else:
            self._compare(folder, query, ours, theirs)

    def _compare(self, folder: pathlib.Path, query: Query, ours: list[Row], theirs: list[Row]) -> None:
        self.ran += len(query.columns) or 1
        here, there = only(ours, theirs), only(theirs, ours)
        if not here and not there:
            self.recorder.add(query, theirs)
        elif query.columns:
            found = different_columns(query, ours, theirs)
            self.different += len(found)
            print("\n".join([f"DIFFERENT {folder} {query.options.strip()}", *found]), flush=True)
        else:
            self.different += 1
            print(f"DIFFERENT {folder}\n  {query.options}{query.sql}", flush=True)
            print(f"  {len(ours)} rows here, alone: {here[:3]}\n  {len(theirs)} in Flink, alone: {there[:3]}", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("efctl")
    parser.add_argument("grammar")
    parser.add_argument("count", type=int)
    parser.add_argument("seed", nargs="?", default="1")
    parser.add_argument("--record", type=int, default=0, metavar="COUNT")
    options = parser.parse_args()
    work = pathlib.Path(os.environ.get("RANDOM_FLINK_DIR", os.path.join(tempfile.gettempdir(), "random_flink"))).resolve()
    base = work / f"{options.grammar}-{options.seed}"
    base.mkdir(parents=True, exist_ok=True)
    grammar: Grammar = importlib.import_module(options.grammar)
    recorder = Recorder(options.record)
    flink = Flink(pathlib.Path(os.environ["FLINK_HOME"]).resolve(), base)
    both = Comparison(options.efctl, grammar.TABLES, flink, recorder)
    # The recorded queries have the same files.
    shared = grammar.files(random.Random("recorded"))
    for i in range(options.count):
        r = random.Random(f"{options.seed}/{i}")
        files = grammar.files(r)
        query = grammar.query(r)
        both.run(base / str(i), query, shared if options.record else files)
        (base / "refused.txt").write_text("".join(both.refused), encoding="utf-8")
    here = f"{len(both.refused)} fail here: {base}/refused.txt"
    print(f"{both.ran} ran in both, {both.different} of them differ; {both.failed} fail in Flink alone; {here}")
    if options.record:
        recorder.write(RECORDED / grammar.files.__module__ / f"{options.grammar}.txt", grammar.TABLES, shared)


if __name__ == "__main__":
    main()
