"""Runs `efctl` for the measurements of models. EFCTL names the program."""

import json
import os
import subprocess
from pathlib import Path
from typing import Any

EFCTL = os.environ.get("EFCTL", "target/release/efctl")

Row = dict[str, Any]


def efctl(*args: str | Path) -> str:
    done = subprocess.run([EFCTL, *args], capture_output=True, text=True, check=False)
    if done.returncode != 0:
        raise SystemExit(f"efctl {args}: {done.stderr}")
    return done.stdout


def command(work: Path, sql: str, parallelism: int = 1) -> list[str]:
    """The command that runs a text, with the registry in `work`."""
    (work / "job.sql").write_text(sql)
    return [EFCTL, "run", str(work / "job.sql"), "-q", "-p", str(parallelism), "--registry", str(work / "registry")]


def rows(work: Path, sql: str) -> list[Row]:
    """The rows of the text's SELECT."""
    return [json.loads(line) for line in efctl(*command(work, sql)[1:]).splitlines()]


def declared(names: list[str], kind: str = "DOUBLE") -> str:
    return ", ".join(f"{name} {kind}" for name in names)
