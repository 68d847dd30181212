"""Measures rules in `efctl serve` that filter from MQTT to MQTT with default options. Exactly the expected alarms must arrive."""

import contextlib
import os
import statistics
import time
from collections.abc import Iterator
from pathlib import Path

import markdown
from streaming import JobFailed

from sizes import mosquitto, server
from sizes.suite import Goal, Suite

#: A topic, and the numbers of the rules that read it.
Job = tuple[str, list[int]]

IDLE_LOAD = Goal("1,000 idle rules: % of a core", 5)
IDLE_RSS = Goal("1,000 idle rules: RSS, MB", 400)
ONE_TOPIC = Goal("100 jobs on one topic, pooled: CPU time / one statement set", 2)
LATENCY = Goal("median MQTT latency / baseline", 1)
HOT = 99.0
COLD = 20.0
#: The id of the readings that test whether the rules have subscribed.
PROBE = -1
#: Lets each job complete the checkpoint after its probe.
SETTLE_SECONDS = 12
#: A job skips checkpoints only from its third interval without rows.
IDLE_SETTLE_SECONDS = 30
USAGE_TITLES = "RSS, MB", "threads", "open files"


def write_sql(port: int, topic: str, rules: list[int], source_options: str) -> str:
    table = f"(id BIGINT, temperature DOUBLE) WITH ('connector' = 'mqtt', 'url' = 'mqtt://127.0.0.1:{port}', 'format' = 'json'"
    sinks = "".join(f"CREATE TABLE alarms_{rule} {table}, 'topic' = 'alarms/{rule}');\n" for rule in rules)
    inserts = "".join(f"INSERT INTO alarms_{rule} SELECT * FROM readings WHERE temperature > 90.{rule:04};\n" for rule in rules)
    return f"CREATE TABLE readings {table}, 'topic' = '{topic}'{source_options});\n{sinks}EXECUTE STATEMENT SET BEGIN\n{inserts}END;\n"


@contextlib.contextmanager
def start_rules(
    suite: Suite, binary: Path, jobs: list[Job], source_options: str = ""
) -> Iterator[tuple[server.Server, mosquitto.Client]]:
    slots = str(max(1000, len(jobs)))
    with mosquitto.start(suite.directory) as client, server.serve(binary, suite.directory, "--slots", slots) as efctl:
        for number, (topic, rules) in enumerate(jobs):
            efctl.call("jobs", {"name": f"rule-{number}", "sql": write_sql(client.port, topic, rules, source_options)})

        def probe_rules() -> bool:
            efctl.require_alive()
            silent_topics = {topic for topic, rules in jobs for rule in rules if (rule, PROBE) not in client.alarms}
            for topic in silent_topics:
                client.publish(topic, PROBE, HOT)
            time.sleep(1)
            return not silent_topics

        server.wait_until(probe_rules, "the first alarm of every rule")
        time.sleep(min(SETTLE_SECONDS, suite.args.seconds))
        yield efctl, client


def require_alarms(client: mosquitto.Client, expected: set[tuple[int, int]]) -> None:
    with contextlib.suppress(JobFailed):
        server.wait_until(lambda: expected <= client.alarms.keys(), "alarms")
    arrived = {alarm for alarm in client.alarms.copy() if alarm[1] != PROBE}
    if arrived != expected:
        raise JobFailed(f"{len(expected - arrived)} of {len(expected)} alarms are missing; {len(arrived - expected)} are false")


def publish_steadily(client: mosquitto.Client, rules: int, rate: int, seconds: int, hot_every: int) -> list[float]:
    """Returns the latency of each alarm in seconds, once all have arrived."""
    begin = time.monotonic()
    sent = {}
    for reading in range(rate * seconds):
        time.sleep(max(0, begin + (reading + 1) / rate - time.monotonic()))
        if (reading + 1) % hot_every == 0:
            sent[reading] = time.monotonic()
        client.publish("readings", reading, HOT if reading in sent else COLD)

    expected = {(rule, reading) for rule in range(rules) for reading in sent}
    require_alarms(client, expected)
    return [client.alarms[rule, reading] - sent[reading] for rule, reading in expected]


def read_usage(efctl: server.Server) -> tuple[int, int, int]:
    return efctl.read_status("VmRSS") // 1024, efctl.read_status("Threads"), len(os.listdir(f"/proc/{efctl.process.pid}/fd"))


def measure_idle_rules(suite: Suite) -> None:
    rules = range(suite.scale(1000))
    markdown.header("rules, each with its own topic", "% of a core", *USAGE_TITLES, "alarms afterwards")
    with start_rules(suite, suite.efctl.binary, [(f"readings/{rule}", [rule]) for rule in rules]) as (efctl, client):
        time.sleep(IDLE_SETTLE_SECONDS)
        load = efctl.measure_load(lambda: time.sleep(suite.args.seconds))
        rss_mb, *counts = read_usage(efctl)

        for rule in rules:
            client.publish(f"readings/{rule}", rule, HOT)
        require_alarms(client, {(rule, rule) for rule in rules})
        markdown.row(len(rules), suite.record(IDLE_LOAD, "rules", load), suite.record(IDLE_RSS, "rules", rss_mb), *counts, "all")


def measure_one_topic(suite: Suite) -> None:
    rules = list(range(suite.scale(100)))

    def measure_jobs(jobs: list[Job], pooled: bool = False, linger: str = "") -> float:
        source_options = f", 'ingest.linger' = '{linger}'" if linger else ""
        source_options += ", 'session.pooled' = 'true'" if pooled else ""
        with start_rules(suite, suite.efctl.binary, jobs, source_options) as (efctl, client):
            cpu_before = efctl.read_cpu_seconds()
            alarms = publish_steadily(client, len(rules), 20, suite.args.seconds, hot_every=20)
            cpu_seconds = efctl.read_cpu_seconds() - cpu_before
            load = 100 * cpu_seconds / suite.args.seconds
            setup = len(jobs), len(rules), "pooled" if pooled else "own", linger or "default"
            markdown.row(*setup, f"{cpu_seconds:.2f}", f"{load:.1f}", *read_usage(efctl), f"all {len(alarms):,}")
            return cpu_seconds

    print("The topic has 20 messages a second. One of them raises the alarm of every rule.\n")
    markdown.header("jobs", "rules", "session", "ingest.linger", "CPU s", "% of a core", *USAGE_TITLES, "alarms")
    statement_set = measure_jobs([("readings", rules)])
    if not statement_set:
        raise JobFailed("the CPU time is too small to measure; raise --seconds")

    jobs = [("readings", [rule]) for rule in rules]
    measure_jobs(jobs)
    suite.record(ONE_TOPIC, "rules", measure_jobs(jobs, pooled=True) / statement_set)
    measure_jobs(jobs, pooled=True, linger="100 ms")


def measure_latency(suite: Suite) -> None:
    markdown.header("build", "messages a second", "median, ms", "99th percentile, ms")
    for rate in (100, 2000):
        medians = []
        for title, binary in (("efctl", suite.args.efctl), ("baseline", suite.args.baseline)):
            if binary:
                with start_rules(suite, binary.resolve(), [("readings", [0])]) as (_, client):
                    latencies = publish_steadily(client, 1, rate, suite.args.seconds, hot_every=1)
                medians.append(statistics.median(latencies))
                markdown.row(title, rate, f"{1000 * medians[-1]:.2f}", f"{1000 * statistics.quantiles(latencies, n=100)[-1]:.2f}")
        if suite.args.baseline:
            suite.record(LATENCY, f"{rate} a second", medians[0] / medians[1])
