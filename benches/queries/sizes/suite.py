"""The options of a run of `scale.py`, its failures, and its results beside their goals."""

import argparse
import contextlib
import fnmatch
import sys
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path

import markdown
from edgeflow import Efctl
from streaming import JobFailed

#: As in `--memory 64mb`.
MB = 1 << 20


@dataclass(frozen=True)
class Goal:
    title: str
    limit: float
    is_minimum: bool = False

    def holds(self, value: float) -> bool:
        return value >= self.limit if self.is_minimum else value <= self.limit


class Suite:
    def __init__(self, args: argparse.Namespace) -> None:
        self.args = args
        self.root: Path = args.dir.resolve()
        self.failures: list[str] = []
        self.results: dict[Goal, dict[str, tuple[float, str]]] = {}

    def begin(self, benchmark: str, patterns: list[str]) -> None:
        self.patterns = patterns
        self.directory = self.root / benchmark
        self.efctl = Efctl(self.args.efctl.resolve(), self.directory, self.args.cpu_limit)
        print(f"\n## {benchmark}\n", flush=True)

    def scale(self, count: int) -> int:
        return max(2, round(count * float(self.args.scale)))

    def select(self, names: Iterable[str]) -> list[str]:
        known = list(names)
        for pattern in self.patterns:
            if not fnmatch.filter(known, pattern):
                raise JobFailed(f"{pattern} matches none of {', '.join(known)}")
        return [name for name in known if any(fnmatch.fnmatchcase(name, pattern) for pattern in self.patterns)]

    @contextlib.contextmanager
    def reporting_failure(self, name: str) -> Iterator[None]:
        """A failed job is reported, and the others still run."""
        try:
            yield
        except (JobFailed, OSError) as error:
            self.failures.append(name)
            markdown.row(name, "failed")
            print(f"{name}: {str(error).strip()}", file=sys.stderr)

    def record(self, goal: Goal, job: str, value: float, is_lower_bound: bool = False) -> str:
        """Returns the value as a table cell, in bold if it misses the goal."""
        number = f"{'over ' if is_lower_bound else ''}{value:.2f}"
        self.results.setdefault(goal, {})[job] = value, number
        return number if goal.holds(value) else f"**{number}**"

    def print_goals(self) -> None:
        print(f"\n## Goals, at {100 * self.args.scale:g} % of the full size\n")
        markdown.header("measurement", "goal", "worst", "holds for", "missed by")
        for goal, results in self.results.items():
            _, worst = (min if goal.is_minimum else max)(results.values())
            misses = [job for job, (value, _) in results.items() if not goal.holds(value)]
            limit = f"{'at least' if goal.is_minimum else 'at most'} {goal.limit:g}"
            markdown.row(goal.title, limit, worst, f"{len(results) - len(misses)} of {len(results)}", ", ".join(misses))
        if self.failures:
            print(f"\nFailed, and missing from the table: {', '.join(self.failures)}")
