#!/usr/bin/env python3
"""Records anew what Flink makes of the expressions in this folder, which `tests/quick/sql/flink.rs` runs in EdgeFlow.

    FLINK_HOME=… python3 tests/data/flink/record.py

FLINK_HOME is Flink 2.3: a distribution, or `pyflink` of its Python package. Java 17 or later is needed too. To add a case, append
a line with the text alone, as `["UPPER(s)"]`; one that Flink refuses is reported and left out.
"""

import json
import os
import pathlib
import subprocess
import sys
import tempfile
from collections.abc import Iterator

HERE = pathlib.Path(__file__).resolve().parent
#: Expressions of one query.
TOGETHER = 60

Case = list[object]


class Flink:
    """A session in a process of its own."""

    def __init__(self, home: pathlib.Path, work: pathlib.Path) -> None:
        log = work / "log4j2.properties"
        log.write_text("rootLogger.level = off\n")
        options = (home / "conf/config.yaml").read_text().splitlines()
        exports = next((line.split("all:", 1)[1].split() for line in options if "all: --add-exports" in line), [])
        command = ["java", *exports, f"-Dlog4j.configurationFile={log}", "-cp", f"{home}/lib/*", str(HERE / "Statements.java")]
        self.process = subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True, encoding="utf-8"
        )
        self.work = work
        self.tables = 0

    def run(self, statement: str) -> str | None:
        """None, or why the statement failed."""
        assert self.process.stdin and self.process.stdout
        self.process.stdin.write(" ".join(statement.split("\n")) + "\n")
        self.process.stdin.flush()
        for line in self.process.stdout:
            if line.startswith("answer: "):
                answer = line.removeprefix("answer: ").strip()
                return None if answer == "done" else answer
        raise SystemExit("Flink ended")

    def rows(self, query: str) -> list[dict[str, object]] | str:
        """The rows of a query, or why it failed."""
        self.tables += 1
        path = self.work / f"out{self.tables}"
        options = f"'connector' = 'filesystem', 'path' = '{path}', 'format' = 'json'"
        failed = self.run(f"CREATE TABLE o{self.tables} WITH ({options}) AS {query}")
        if failed:
            return failed
        files = [file for file in path.rglob("*") if file.is_file()]
        return [json.loads(line) for file in files for line in file.read_text(encoding="utf-8").splitlines()]


def values(flink: Flink, texts: list[str]) -> Iterator[Case]:
    """Each expression with its values in the rows of the table, by id; with one if it is the same in all."""
    columns = ", ".join(f"{text} AS c{i}" for i, text in enumerate(texts))
    rows = flink.rows(f"SELECT id, {columns} FROM t")
    if isinstance(rows, list):
        rows.sort(key=lambda row: int(str(row["id"])))
        for i, text in enumerate(texts):
            found = [row.get(f"c{i}") for row in rows]
            yield [text, *(found[:1] if all(value == found[0] for value in found) else found)]
    elif len(texts) == 1:
        print(f"{texts[0]}: {rows[:200]}", file=sys.stderr)
    else:
        half = len(texts) // 2
        yield from values(flink, texts[:half])
        yield from values(flink, texts[half:])


def expressions(flink: Flink, cases: list[Case]) -> Iterator[Case]:
    """All expressions; a case `["SET …"]` holds for those below it."""
    texts: list[str] = []
    for case in cases:
        text = str(case[0])
        is_option = text.startswith("SET ")
        if texts and (is_option or len(texts) == TOGETHER):
            yield from values(flink, texts)
            texts = []
        if is_option:
            flink.run(text)
            yield [text]
        else:
            texts.append(text)
    if texts:
        yield from values(flink, texts)


def main() -> None:
    home = os.environ.get("FLINK_HOME")
    if not home:
        raise SystemExit("FLINK_HOME is not set: where is Flink 2.3?")
    with tempfile.TemporaryDirectory() as work:
        flink = Flink(pathlib.Path(home), pathlib.Path(work))
        table = (HERE / "table.sql").read_text(encoding="utf-8").replace("${input}", str(HERE / "input.ndjson"))
        if failed := flink.run(table.strip().removesuffix(";")):
            raise SystemExit(f"table.sql: {failed}")
        file = HERE / "expressions.ndjson"
        cases: list[Case] = [json.loads(line) for line in file.read_text(encoding="utf-8").splitlines()]
        lines = [json.dumps(case, ensure_ascii=False, separators=(",", ":")) + "\n" for case in expressions(flink, cases)]
    file.write_text("".join(lines), encoding="utf-8")


if __name__ == "__main__":
    main()
