"""Measures the queries of `jobs/nexmark.toml` at `-p 1`, with RocksDB and a checkpoint every 10 s.

Both engines run the same SQL, generate the same events in their own process, compute only the columns that a query reads, and
discard the result. `NexmarkModel.java` is the port of the generator; `compare_results` checks it and the queries. `bounded.py`
has the rest of the method for Flink. The published suite has longer `extra` strings and 10 M events per second of event time, so
its numbers are not comparable with these.
"""

import statistics
import tomllib
from dataclasses import dataclass
from pathlib import Path

import markdown
from jvm import MINI_BATCH, Flink
from streaming import file_options, script, sink_options

from sizes import bounded, checksum
from sizes.suite import Goal, Suite

MEMORY_MB = 2048
EVENTS = 10_000_000
#: No metric counts spills. State that takes this share of `--memory` has reached what RocksDB leaves to the operators.
SPILLING_SHARE = 0.8
CHECK_MEMORY_MB = 32
CHECK_EVENTS = 1_000_000
GROWTH = Goal("Nexmark: cost per event at ten times the events", 2)
SPILLED_GROWTH = Goal("Nexmark: the same where only the larger state exceeds `--memory`", 5)
FLINK = Goal("Nexmark: Flink / EdgeFlow", 3, is_minimum=True)
FLINK_MEAN = Goal("Nexmark: Flink / EdgeFlow, geometric mean", 10, is_minimum=True)

TABLES = """CREATE TABLE events (
  event_type INT,
  person ROW<id BIGINT, name STRING, emailAddress STRING, creditCard STRING, city STRING, state STRING,
    `dateTime` TIMESTAMP(3), extra STRING>,
  auction ROW<id BIGINT, itemName STRING, description STRING, initialBid BIGINT, reserve BIGINT, `dateTime` TIMESTAMP(3),
    expires TIMESTAMP(3), seller BIGINT, category BIGINT, extra STRING>,
  bid ROW<auction BIGINT, bidder BIGINT, price BIGINT, channel STRING, url STRING, `dateTime` TIMESTAMP(3), extra STRING>,
  ts AS CASE event_type WHEN 0 THEN person.`dateTime` WHEN 1 THEN auction.`dateTime` ELSE bid.`dateTime` END,
  arrival AS PROCTIME(),
  WATERMARK FOR ts AS ts - INTERVAL '4' SECOND
) WITH ('connector' = 'nexmark', 'events.num' = '{events}', 'first-event.rate' = '{rate}');
CREATE VIEW person AS SELECT person.id, person.name, person.emailAddress, person.creditCard, person.city, person.state, ts,
  person.extra FROM events WHERE event_type = 0;
CREATE VIEW auction AS SELECT auction.id, auction.itemName, auction.description, auction.initialBid, auction.reserve, ts,
  auction.expires, auction.seller, auction.category, auction.extra FROM events WHERE event_type = 1;
CREATE VIEW bid AS SELECT bid.auction, bid.bidder, bid.price, bid.channel, bid.url, ts, bid.extra
  FROM events WHERE event_type = 2;
CREATE VIEW arriving_bid AS SELECT bid.auction, bid.bidder, bid.price, ts, arrival FROM events WHERE event_type = 2;
CREATE TABLE side_input (id BIGINT, digits STRING) WITH ({side_input});
"""


@dataclass(frozen=True)
class Query:
    name: str
    sql: str
    #: The result's columns, for `checksum`, unless the result depends on processing time.
    columns: str | None = None
    updating: bool = False
    #: The format of the files that receive the result. Without it, the result is discarded.
    output: str | None = None


def load_queries() -> dict[str, Query]:
    tables = tomllib.loads((Path(__file__).parents[1] / "jobs" / "nexmark.toml").read_text(encoding="utf-8"))
    return {name: Query(name, **fields) for name, fields in tables.items()}


def declare(suite: Suite, events: int, is_flink: bool = False) -> str:
    file = suite.directory / "side-input.csv"
    file.write_text("".join(f"{key},{key}\n" for key in range(10_000)), encoding="utf-8")
    side_input = "'connector' = 'side-input'" if is_flink else file_options(file, "csv")
    return TABLES.format(events=events, rate=suite.args.event_rate, side_input=side_input)


def write_insert(query: Query, directory: Path) -> str:
    return script([], query.sql, sink_options(query.output, directory / "output"))


def run_query(suite: Suite, query: Query, events: int) -> bounded.Run:
    sql = declare(suite, events) + write_insert(query, suite.directory)
    return bounded.run(suite, f"{query.name}.{events}", sql, suite.args.memory_mb or MEMORY_MB, samples_state=True)


def print_run(query: Query, events: int, run: bounded.Run, ratio: str) -> None:
    # A run that ends before the first sample or checkpoint has no size.
    sizes = (f"{size:.1f}" if size else "" for size in (run.cached_mb, run.checkpoint_mb))
    speed = f"{run.cpu_seconds:.2f}", f"{events / run.cpu_seconds:,.0f}"
    markdown.row(query.name, "EdgeFlow", f"{events:,}", *speed, *sizes, round(run.peak_mb), ratio)


def measure_flink(suite: Suite, flink: Flink, query: Query, events: int, ours: bounded.Run) -> tuple[float, bool]:
    """Returns the ratio of the CPU times, and whether it is a lower bound."""
    sql = declare(suite, events, is_flink=True) + write_insert(query, flink.directory)
    run = bounded.time_flink(suite, flink, query.name, sql, query.updating, ours)
    ratio = run.cpu_seconds / ours.cpu_seconds

    speed = f"{run.cpu_seconds:.2f}", "stopped" if run.was_stopped else f"{events / run.cpu_seconds:,.0f}"
    markdown.row(query.name, "Flink", f"{events:,}", *speed, "", "", "", suite.record(FLINK, query.name, ratio, run.was_stopped))
    return ratio, run.was_stopped


def measure(suite: Suite) -> None:
    queries = load_queries()
    events = suite.scale(EVENTS)
    memory_mb = suite.args.memory_mb or MEMORY_MB
    warm_up = declare(suite, events // 10, is_flink=True) + write_insert(queries["q4"], suite.directory)

    sizes = "state in memory, MB", "largest checkpoint, MB", "peak RSS, MB"
    markdown.header("query", "engine", "events", "CPU s", "events per CPU s", *sizes, "cost per event / first row")
    from_flink = []
    with bounded.start_flink(suite, memory_mb, warm_up) as flink:
        for query in (queries[name] for name in suite.select(queries)):
            with suite.reporting_failure(query.name):
                small = run_query(suite, query, events)
                print_run(query, events, small, "")
                if "100m" not in suite.args.skip:
                    large = run_query(suite, query, 10 * events)
                    goal = SPILLED_GROWTH if small.cached_mb < SPILLING_SHARE * memory_mb < large.cached_mb else GROWTH
                    growth = suite.record(goal, query.name, large.cpu_seconds / small.cpu_seconds / 10)
                    print_run(query, 10 * events, large, growth + (", only this run spills" if goal is SPILLED_GROWTH else ""))
                if flink:
                    from_flink.append(measure_flink(suite, flink, query, events, small))

    if from_flink:
        ratios, lower_bounds = zip(*from_flink, strict=True)
        suite.record(FLINK_MEAN, f"{len(ratios)} queries", statistics.geometric_mean(ratios), any(lower_bounds))


def compare_results(suite: Suite) -> None:
    """The checksum of every column would cost more than many of the queries, so these runs are not the timed ones."""
    queries = load_queries()
    events = suite.scale(CHECK_EVENTS)
    memory_mb = suite.args.memory_mb or CHECK_MEMORY_MB

    markdown.header("query", f"result rows with RocksDB and {memory_mb} MB, against the memory backend", "in Flink")
    with bounded.start_flink(suite, MEMORY_MB, None) as flink:
        for query in (queries[name] for name in suite.select(queries)):
            if not query.columns:
                markdown.row(query.name, "depends on processing time", "")
                continue

            with suite.reporting_failure(query.name):
                sql = declare(suite, events) + checksum.for_edgeflow(query.sql, query.columns)
                expected = bounded.run(suite, f"{query.name}.memory", sql, None).totals
                ours = checksum.require_equal(bounded.run(suite, query.name, sql, memory_mb).totals, expected)
                theirs = ""
                if flink:
                    # Without mini-batches, Flink 2.3 leaves replaced rows in the result of q9.
                    sql = MINI_BATCH if query.name == "q9" else ""
                    sql += declare(suite, events, is_flink=True) + checksum.for_flink(query.sql, query.columns)
                    theirs = checksum.require_equal(bounded.run_flink(flink, query.name, sql, None).totals, expected)
                markdown.row(query.name, ours, theirs)
