"""The input tables: their columns, their seeded generators, and the files that cache them."""

import csv
import gzip
import hashlib
import itertools
import json
import random
import shutil
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

Row = tuple[object, ...]

#: Midnight in UTC, so that all windows start with the input.
START_MS = 1_772_323_200_000
METERS = [f"meter-{number:04}" for number in range(1000)]
WIDE_COLUMNS = 96
ROWS_PER_SMALL_FILE = 20
#: Cached files are named after this file's content, so a changed generator never meets a stale file.
VERSION = hashlib.sha256(Path(__file__).read_bytes()).hexdigest()[:8]


def shuffled_times(rng: random.Random, rows: int, step_ms: int, block: int) -> Iterator[int]:
    """Distinct times, `step_ms` apart and in random order within each `block` of rows."""
    for first in range(0, rows, block):
        positions = list(range(first, min(first + block, rows)))
        rng.shuffle(positions)
        yield from (START_MS + position * step_ms for position in positions)


def calendar(ms: int, pattern: str) -> str:
    return time.strftime(pattern, time.gmtime(ms // 1000))


def uniform(rng: random.Random, low: int, high: int, scale: int) -> float:
    """A number from `low` to `high` that is a multiple of 1 / `scale`."""
    return (low * scale + int(rng.random() * (high - low) * scale)) / scale


def readings(rng: random.Random, rows: int) -> Iterator[Row]:
    """1000 rows per second from 1000 electricity meters, up to a second out of order."""
    for ms in shuffled_times(rng, rows, 1, 1000):
        yield rng.choice(METERS), ms, uniform(rng, 205, 255, 10), uniform(rng, 0, 32, 100), uniform(rng, 49, 51, 100)


def dated(rng: random.Random, rows: int) -> Iterator[Row]:
    """The same with the time as a string."""
    for ms in shuffled_times(rng, rows, 1, 1000):
        stamp = f"{calendar(ms, '%Y-%m-%d %H:%M:%S')}.{ms % 1000:03}"
        yield rng.choice(METERS), stamp, uniform(rng, 205, 255, 10), uniform(rng, 0, 32, 100)


def backfill(rng: random.Random, rows: int) -> Iterator[Row]:
    """A day of readings in random order."""
    for ms in shuffled_times(rng, rows, max(1, 86_400_000 // rows), rows):
        yield rng.choice(METERS), ms, uniform(rng, 0, 32, 100)


def tariffs(rng: random.Random, rows: int) -> Iterator[Row]:
    """A price change for every ten readings, over the same period."""
    for ms in range(START_MS, START_MS + rows, 10):
        yield rng.choice(METERS), ms, rng.randrange(15, 60)


def meters(rng: random.Random, _rows: int) -> Iterator[Row]:
    """One row per meter."""
    for meter in METERS:
        yield meter, f"district-{rng.randrange(25)}", rng.choice([16, 25, 32])


def clicks(rng: random.Random, rows: int) -> Iterator[Row]:
    """100 rows per second in order, from 20 shops and half as many visitors as rows."""
    for row in range(rows):
        visitor = f"visitor-{rng.randrange(rows // 2 + 1)}"
        yield visitor, rng.randrange(20), START_MS + 10 * row, round(rng.expovariate(1 / 40), 4)


def trips(rng: random.Random, rows: int) -> Iterator[Row]:
    """Nested rows, maps and arrays."""
    for row in range(rows):
        position = {"north": uniform(rng, 47, 55, 100_000), "east": uniform(rng, 6, 15, 100_000)}
        vehicle = {"plate": f"van-{rng.randrange(400)}", "gps": position}
        labels = {"depot": f"depot-{rng.randrange(12)}", "cargo": rng.choice(["parcels", "frozen", "mail"])}
        speeds = [uniform(rng, 0, 130, 10) for _ in range(rng.randrange(4, 12))]
        stops = [{"zip": str(rng.randrange(10_000, 99_999)), "parcels": rng.randrange(9)} for _ in range(rng.randrange(1, 5))]
        yield vehicle, labels, speeds, stops, START_MS + row


def wide(rng: random.Random, rows: int) -> Iterator[Row]:
    """A machine's process image: a measurement, a counter and a status, many times over."""
    for _ in range(rows):
        channels = [
            (uniform(rng, 0, 500, 100), rng.getrandbits(14), rng.choice(["run", "idle", "fault"]))
            for _ in range(WIDE_COLUMNS // 3)
        ]
        yield tuple(itertools.chain.from_iterable(channels))


def requests(rng: random.Random, rows: int) -> Iterator[Row]:
    """An access log."""
    agents = ["curl/8.5", "Mozilla/5.0 (X11; Linux)", "Zählerableser/2.1", "okhttp/4.12"]
    for _ in range(rows):
        path = f"/api/v{rng.randrange(1, 4)}/{rng.choice(['orders', 'carts', 'users'])}/{rng.getrandbits(17)}"
        client = f"192.0.2.{rng.getrandbits(8)}"
        status = rng.choice([200, 200, 200, 304, 404, 503])
        yield path, f"{client} {rng.choice(['GET', 'POST'])} status={status} bytes={rng.getrandbits(15)} {rng.choice(agents)}"


def messages(rng: random.Random, rows: int) -> Iterator[Row]:
    """JSON documents inside a string column."""
    for _ in range(rows):
        battery = {"percent": rng.randrange(101), "charging": rng.random() < 0.3}
        signal = [-rng.randrange(40, 120) for _ in range(3)]
        body = {"sender": rng.choice(METERS), "kwh": uniform(rng, 0, 9000, 100), "battery": battery, "signal": signal}
        yield (json.dumps(body, separators=(",", ":")),)


def invoices(rng: random.Random, rows: int) -> Iterator[Row]:
    """Decimals, and numbers and times as strings."""
    for row in range(rows):
        amounts = uniform(rng, 1, 5000, 100), rng.randrange(1, 50), rng.choice([0.0, 0.07, 0.19])
        issued = calendar(START_MS + 250 * row, "%Y/%m/%d %H:%M:%S")
        yield *amounts, str(uniform(rng, 0, 900, 1000)), str(rng.getrandbits(30)), issued


@dataclass(frozen=True)
class Table:
    generate: Callable[[random.Random, int], Iterator[Row]]
    #: Names and Flink SQL types, in the order of the generator's values.
    columns: dict[str, str]
    #: The watermark delay of the event time `ts`, which is derived from `ms` unless it is a column.
    delay: str | None = None


SECOND = "'1' SECOND"
TABLES = {
    "readings": Table(
        readings, {"meter": "STRING", "ms": "BIGINT", "volts": "DOUBLE", "amps": "DOUBLE", "hertz": "DOUBLE"}, SECOND
    ),
    "dated": Table(dated, {"meter": "STRING", "ts": "TIMESTAMP(3)", "volts": "DOUBLE", "amps": "DOUBLE"}, SECOND),
    "backfill": Table(backfill, {"meter": "STRING", "ms": "BIGINT", "amps": "DOUBLE"}, "'1' DAY"),
    "tariffs": Table(tariffs, {"meter": "STRING", "ms": "BIGINT", "cents": "INT"}, SECOND),
    "meters": Table(meters, {"meter": "STRING", "district": "STRING", "fuse": "INT"}),
    "clicks": Table(clicks, {"visitor": "STRING", "shop": "INT", "ms": "BIGINT", "dwell": "DOUBLE"}, SECOND),
    "trips": Table(
        trips,
        {
            "vehicle": "ROW<plate STRING, gps ROW<north DOUBLE, east DOUBLE>>",
            "labels": "MAP<STRING, STRING>",
            "speeds": "ARRAY<DOUBLE>",
            "stops": "ARRAY<ROW<zip STRING, parcels INT>>",
            "ms": "BIGINT",
        },
    ),
    "wide": Table(wide, {f"tag{number}": ("DOUBLE", "INT", "STRING")[number % 3] for number in range(WIDE_COLUMNS)}),
    "requests": Table(requests, {"resource": "STRING", "line": "STRING"}),
    "messages": Table(messages, {"body": "STRING"}),
    "invoices": Table(
        invoices,
        {
            "net": "DECIMAL(10, 2)",
            "units": "INT",
            "tax": "DECIMAL(4, 2)",
            "weight": "STRING",
            "account": "STRING",
            "issued": "STRING",
        },
    ),
}


@dataclass(frozen=True)
class Input:
    """A table in a file, or in a directory of files."""

    name: str
    format: str
    path: Path

    @property
    def table(self) -> Table:
        return TABLES[self.name]

    def files(self) -> list[Path]:
        return sorted(self.path.iterdir()) if self.path.is_dir() else [self.path]


class Cache:
    """Generates each input once. An input is named `TABLE.json`, `TABLE.csv`, `TABLE.json.gz` or `TABLE.json.parts`."""

    def __init__(self, directory: Path, seed: int) -> None:
        self.directory = directory / f"inputs-{VERSION}-{seed}"
        self.seed = seed
        self.directory.mkdir(parents=True, exist_ok=True)

    def get(self, spec: str, rows: int) -> Input:
        name, format_name, *packing = spec.split(".")
        path = self.directory / f"{rows}-{spec}"
        if not path.exists():
            # An interrupted run must not leave a short file under the final name.
            unfinished = path.with_name(f"unfinished-{path.name}")
            if not packing:
                self._generate(name, format_name, rows, unfinished)
            else:
                pack = {"gz": compress, "parts": split_small}[packing[0]]
                pack(self.get(f"{name}.{format_name}", rows).path, unfinished)
            unfinished.rename(path)
        return Input(name, format_name, path)

    def _generate(self, name: str, format_name: str, rows: int, path: Path) -> None:
        table = TABLES[name]
        values = table.generate(random.Random(f"{name}/{self.seed}"), rows)
        with path.open("w", encoding="utf-8", newline="") as out:
            if format_name == "csv":
                csv.writer(out, lineterminator="\n").writerows(values)
            else:
                encode = json.JSONEncoder(ensure_ascii=False, separators=(",", ":")).encode
                out.writelines(encode(dict(zip(table.columns, row, strict=True))) + "\n" for row in values)


def compress(source: Path, target: Path) -> None:
    with source.open("rb") as plain, gzip.open(target, "wb", compresslevel=6) as out:
        shutil.copyfileobj(plain, out)


def split(source: Path, directory: Path, rows_per_file: int) -> None:
    """Cuts a file into consecutive files."""
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir()
    with source.open("rb") as lines:
        for number, part in enumerate(iter(lambda: b"".join(itertools.islice(lines, rows_per_file)), b"")):
            (directory / f"{number:07}{source.suffix}").write_bytes(part)


def split_small(source: Path, directory: Path) -> None:
    split(source, directory, ROWS_PER_SMALL_FILE)
