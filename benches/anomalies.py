"""Scores the recipes of docs/guides/anomalies.md on public data.

    python3 benches/anomalies.py --nab DIR --skab DIR [--efctl FILE] [RECIPE ...]

The directories are clones of github.com/numenta/NAB and github.com/waico/SKAB. NAB is scored by its own `nab.sweeper`, with
the standard profile and no search for a threshold. SKAB is scored row by row after the first 400, as on its leaderboard.

Settings were chosen on the first, third, … series in order of their paths, and on the first 4,700 rows of SKAB's anomaly-free
run. The rest was held back.
"""

import argparse
import csv
import importlib
import json
import re
import subprocess
import sys
import tempfile
from collections import Counter
from dataclasses import dataclass, field
from pathlib import Path

MANUAL = Path(__file__).resolve().parent.parent / "docs/guides/anomalies.md"
HALVES = {"all": slice(None), "tuning": slice(0, None, 2), "held back": slice(1, None, 2)}
SKAB_TRAINING_ROWS = 400
HEALTHY_TUNING_ROWS = 4700
HEALTHY_PARTS = {
    "all": slice(SKAB_TRAINING_ROWS, None),
    "tuning": slice(SKAB_TRAINING_ROWS, HEALTHY_TUNING_ROWS),
    "held back": slice(HEALTHY_TUNING_ROWS, None),
}
QUIET_ROWS = 20


@dataclass
class Recipe:
    options: dict[str, str]
    mean_rows: int = 1


@dataclass
class Series:
    name: str
    times: list[str]
    rows: list[list[str]]
    labels: list[bool] = field(default_factory=list)


def read_options(model: str) -> dict[str, str]:
    statement = MANUAL.read_text().split(f"CREATE MODEL {model} ")[1].split(";")[0]
    return dict(re.findall(r"'([^']+)' = '([^']+)'", statement))


def list_recipes() -> dict[str, Recipe]:
    recipes = {
        "control-chart": Recipe(read_options("normal")),
        "control-chart-default": Recipe(read_options("by_product")),
        "novelty": Recipe(read_options("unseen")),
        "mahalanobis": Recipe(read_options("together")),
    }
    for adapt in ("never", "normal", "always"):
        recipes[f"means-{adapt}"] = Recipe(read_options("together") | {"adapt": adapt}, mean_rows=10)
    return recipes


def read_nab(root: Path) -> list[Series]:
    corpus = []
    for path in sorted(root.glob("data/*/*.csv"), key=str):
        rows = list(csv.reader(path.read_text().splitlines()[1:]))
        corpus.append(Series(f"{path.parent.name}/{path.name}", [row[0] for row in rows], [row[1:] for row in rows]))
    return corpus


def read_skab(root: Path) -> list[Series]:
    """The anomaly-free run comes first."""
    corpus = []
    for path in sorted(root.glob("data/*/*.csv"), key=str):
        rows = list(csv.reader(path.read_text().splitlines()[1:], delimiter=";"))
        labels = [len(row) > 9 and float(row[9]) > 0 for row in rows]
        corpus.append(Series(path.name, [row[0] for row in rows], [row[1:9] for row in rows], labels))
    return corpus


def write_job(recipe: Recipe, inputs: int) -> str:
    names = [f"x{at}" for at in range(inputs)]
    columns = ", ".join(f"{name} DOUBLE" for name in names)
    means = ", ".join(f"AVG({name}) OVER w AS {name}" for name in names)
    options = ", ".join(f"'{key}' = '{value}'" for key, value in recipe.options.items())
    table = "means" if recipe.mean_rows > 1 else "readings"
    return f"""
        CREATE TABLE readings (series INT, n INT, {columns}, arrival AS PROCTIME())
        WITH ('connector' = 'filesystem', 'path' = 'readings.csv', 'format' = 'csv');
        CREATE VIEW means AS SELECT series, n, {means} FROM readings
        WINDOW w AS (PARTITION BY series ORDER BY arrival ROWS {recipe.mean_rows - 1} PRECEDING);
        CREATE MODEL m INPUT ({columns}) OUTPUT (unusual BOOLEAN) WITH ({options});
        SELECT series, n FROM ML_LEARN(TABLE {table} PARTITION BY series, MODEL m, DESCRIPTOR({", ".join(names)})) WHERE unusual;
    """


def flag_rows(efctl: Path, recipe: Recipe, corpus: list[Series]) -> list[list[bool]]:
    """Runs one job with a key for each series, and returns whether each row is flagged."""
    with tempfile.TemporaryDirectory() as work:
        with Path(work, "readings.csv").open("w") as file:
            for key, series in enumerate(corpus):
                file.writelines(f"{key},{n},{','.join(row)}\n" for n, row in enumerate(series.rows))
        Path(work, "job.sql").write_text(write_job(recipe, len(corpus[0].rows[0])))
        job = subprocess.run([efctl.resolve(), "run", "job.sql", "-p", "1"], cwd=work, capture_output=True, text=True, check=False)
    if job.returncode != 0:
        sys.exit(job.stderr)

    flags = [[False] * len(series.rows) for series in corpus]
    for flagged in map(json.loads, job.stdout.splitlines()):
        flags[flagged["series"]][flagged["n"]] = True
    return flags


def keep_event_starts(flags: list[bool]) -> list[bool]:
    return [flag and not any(flags[max(0, at - QUIET_ROWS) : at]) for at, flag in enumerate(flags)]


def report_nab(efctl: Path, recipe: Recipe, root: Path) -> None:
    costs = json.loads((root / "config/profiles.json").read_text())["standard"]["CostMatrix"]
    windows = json.loads((root / "labels/combined_windows.json").read_text())
    sweeper = importlib.import_module("nab.sweeper").Sweeper(costMatrix=costs)
    corpus = read_nab(root)

    # As NAB's runner does, scale the scores so that no alarm at all gives 0, and a perfect detector 100.
    gains = []
    perfect_gains = []
    for series, flags in zip(corpus, flag_rows(efctl, recipe, corpus)):
        alarms = flags if "quiet.rows" in recipe.options else keep_event_starts(flags)
        limits = [[time.removesuffix(".000000") for time in window] for window in windows[series.name]]
        _, result = sweeper.scoreDataSet(series.times, list(map(float, alarms)), limits, series.name, 0.5)
        gains.append(result.score + len(limits) * costs["fnWeight"])
        perfect_gains.append(len(limits) * (costs["tpWeight"] + costs["fnWeight"]))

    for name, half in HALVES.items():
        print(f"  NAB, {name}, {len(gains[half])} series: {100 * sum(gains[half]) / sum(perfect_gains[half]):.1f}")


def report_skab(efctl: Path, recipe: Recipe, root: Path) -> None:
    corpus = read_skab(root)
    healthy, *faulty = flag_rows(efctl, recipe, corpus)

    for name, half in HALVES.items():
        counts: Counter[tuple[bool, bool]] = Counter()
        for series, flags in zip(corpus[1:][half], faulty[half]):
            counts.update(zip(series.labels[SKAB_TRAINING_ROWS:], flags[SKAB_TRAINING_ROWS:]))

        f1 = counts[True, True] / (counts[True, True] + (counts[True, False] + counts[False, True]) / 2)
        false_alarms = counts[False, True] / (counts[False, True] + counts[False, False])
        missed = counts[True, False] / (counts[True, False] + counts[True, True])
        part = healthy[HEALTHY_PARTS[name]]
        print(
            f"  SKAB, {name}, {len(faulty[half])} series: F1 {f1:.3f}, false alarms {false_alarms:.1%}, missed {missed:.1%};"
            f" anomaly-free run {sum(part) / len(part):.1%}"
        )


def main() -> None:
    recipes = list_recipes()
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--efctl", type=Path, default="target/release/efctl")
    parser.add_argument("--nab", type=Path, required=True)
    parser.add_argument("--skab", type=Path, required=True)
    parser.add_argument("names", nargs="*", metavar="RECIPE", help=", ".join(recipes))
    args = parser.parse_args()
    sys.path.append(str(args.nab))

    for name in args.names or recipes:
        print(name)
        report_nab(args.efctl, recipes[name], args.nab)
        report_skab(args.efctl, recipes[name], args.skab)


if __name__ == "__main__":
    main()
