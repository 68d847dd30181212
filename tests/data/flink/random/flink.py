#!/usr/bin/env python3
"""A small Flink cluster that runs queries: in a process of its own, or in one that several comparisons share.

    FLINK_HOME=… python3 tests/data/flink/random/flink.py

serves all comparisons with the same FLINK_HOME until it is ended, and saves them the start of a cluster each.
"""

import json
import os
import pathlib
import socket
import subprocess
import tempfile
from typing import IO

HERE = pathlib.Path(__file__).resolve().parent
#: Where the shared cluster listens, below FLINK_HOME.
SOCKET = "final-rows.socket"

Row = dict[str, object]


def command(home: pathlib.Path, work: pathlib.Path, *arguments: str) -> list[str]:
    """FinalRows.java with Flink's classes and without a log."""
    log = work / "log4j2.properties"
    log.write_text("rootLogger.level = off\n", encoding="utf-8")
    options = (home / "conf/config.yaml").read_text(encoding="utf-8").splitlines()
    exports = next((line.split("all:", 1)[1].split() for line in options if "all: --add-exports" in line), [])
    flags = [*exports, "-Xmx3g", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", f"-Dlog4j.configurationFile={log}"]
    return ["java", *flags, "-cp", f"{home}/lib/*", str(HERE / "FinalRows.java"), *arguments]


class Flink:
    """Takes folders with a job.sql; the cluster starts with the first one."""

    def __init__(self, home: pathlib.Path, work: pathlib.Path) -> None:
        self.home = home
        self.work = work
        self.pipes: tuple[IO[str], IO[str]] | None = None

    def _connect(self) -> tuple[IO[str], IO[str]]:
        if (self.home / SOCKET).exists():
            server = socket.socket(socket.AF_UNIX)
            server.connect(str(self.home / SOCKET))
            return server.makefile("w", encoding="utf-8"), server.makefile("r", encoding="utf-8")
        process = subprocess.Popen(
            command(self.home, self.work),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            text=True,
            encoding="utf-8",
        )
        assert process.stdin and process.stdout
        return process.stdin, process.stdout

    def run(self, folder: pathlib.Path) -> list[Row] | str:
        """The final rows, or why the query failed."""
        self.pipes = self.pipes or self._connect()
        folders, done = self.pipes
        folders.write(f"{folder}\n")
        folders.flush()
        if not any(line.strip() == str(folder) for line in done):
            raise SystemExit("Flink ended")
        return answer(folder)


def answer(folder: pathlib.Path) -> list[Row] | str:
    """What Flink has left in a folder."""
    text = (folder / "flink.ndjson").read_text(encoding="utf-8")
    return text if text.startswith("error:") else [json.loads(row) for row in text.split("\n") if row]


def main() -> None:
    home = pathlib.Path(os.environ["FLINK_HOME"]).resolve()
    (home / SOCKET).unlink(missing_ok=True)
    with tempfile.TemporaryDirectory() as work:
        try:
            subprocess.run(command(home, pathlib.Path(work), str(home / SOCKET)), check=True)
        finally:
            (home / SOCKET).unlink(missing_ok=True)


if __name__ == "__main__":
    main()
