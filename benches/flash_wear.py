"""Measures what a gateway writes to its disk, extrapolated to a day.

    python3 benches/flash_wear.py [--efctl FILE] [--seconds 900] [--traces DIR] [CASE ...]

Each case has its own broker, cloud and gateway, with the default checkpoint interval. Readings arrive with QoS 1. They are
joined with rules from the cloud for local alarms, and go to the cloud both raw and as 10-second totals. Bytes are `write_bytes`
of /proc/PID/io, without the file system's journal; fsyncs are counted with strace for a further minute. An idle gateway also
takes a checkpoint every hour, so one is triggered, measured, and added 24 times. Needs mosquitto, its clients, strace, and a
TMPDIR on a disk.
"""

import argparse
import json
import socket
import statistics
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

DAY_S = 86_400
WARM_UP_S = 70
TRACE_S = 60


@dataclass(frozen=True)
class Case:
    rules: int
    messages_per_second: int
    options: str = ""


GROUPED = ", 'ingest.log.sync-interval' = '10 s'"
CASES = {
    "idle": Case(10_000, 0),
    "busy": Case(10_000, 10),
    "grouped": Case(10_000, 10, GROUPED),
}

SQL = """
CREATE TABLE limits (pump INT, most DOUBLE, PRIMARY KEY (pump) NOT ENFORCED)
WITH ('connector' = 'filesystem', 'path' = 'limits.csv', 'format' = 'csv', 'tier' = 'cloud');
CREATE TABLE readings (
  pump INT, pressure DOUBLE, sent DOUBLE, ts TIMESTAMP_LTZ(3) METADATA FROM 'received-time', now AS PROCTIME(),
  WATERMARK FOR ts AS ts
) WITH ({mqtt}, 'topic' = 'readings' {options});
CREATE TABLE alarms (sent DOUBLE) WITH ({mqtt}, 'topic' = 'alarms');
CREATE TABLE history (pump INT, pressure DOUBLE, ts TIMESTAMP_LTZ(3)) WITH ('connector' = 'blackhole', 'tier' = 'cloud');
CREATE TABLE totals (pump INT, n BIGINT) WITH ('connector' = 'blackhole', 'tier' = 'cloud');
INSERT INTO alarms SELECT sent FROM readings AS r JOIN limits FOR SYSTEM_TIME AS OF r.now AS l ON r.pump = l.pump
WHERE pressure > most;
INSERT INTO history SELECT pump, pressure, ts FROM readings;
INSERT INTO totals SELECT pump, COUNT(*) FROM TABLE(TUMBLE(TABLE readings, DESCRIPTOR(ts), INTERVAL '10' SECOND))
GROUP BY pump, window_start, window_end;
"""


def find_free_port() -> int:
    with socket.socket() as listener:
        listener.bind(("127.0.0.1", 0))
        return int(listener.getsockname()[1])


def read_written_bytes(pid: int) -> int:
    counters = dict(line.split(": ") for line in Path(f"/proc/{pid}/io").read_text().splitlines())
    return int(counters["write_bytes"])


class Station:
    """A broker, a cloud and a gateway that run one case."""

    def __init__(self, efctl: str, case: Case, stack: ExitStack) -> None:
        self.efctl = efctl
        self.stack = stack
        self.work = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        self.delays_ms: list[float] = []
        self.broker = str(find_free_port())
        self.cloud_url = f"http://127.0.0.1:{find_free_port()}"
        self.gateway_url = f"http://127.0.0.1:{find_free_port()}"

        settings = f"listener {self.broker} 127.0.0.1\nallow_anonymous true\nset_tcp_nodelay true\n"
        (self.work / "broker.conf").write_text(settings)
        self.start("mosquitto", "-c", "broker.conf")
        self.serve("cloud", self.cloud_url)
        self.pid = self.serve("gateway", self.gateway_url, "--tier", "gateway", "--site", "g", "--parent", self.cloud_url)
        while "CONNECTED" not in self.call(self.cloud_url, "get", "sites"):
            time.sleep(0.1)

        mqtt = f"'connector' = 'mqtt', 'url' = 'mqtt://127.0.0.1:{self.broker}', 'format' = 'json', 'tier' = 'gateway'"
        (self.work / "limits.csv").write_text("".join(f"{pump},{7 + 1 / (pump + 1)}\n" for pump in range(case.rules)))
        (self.work / "pumps.sql").write_text(SQL.format(mqtt=mqtt, options=case.options))
        self.call(self.cloud_url, "submit", "pumps.sql")

    def start(self, *command: str) -> subprocess.Popen[str]:
        pipe = subprocess.PIPE
        process = subprocess.Popen(command, cwd=self.work, stdin=pipe, stdout=pipe, stderr=subprocess.DEVNULL, text=True)
        self.stack.callback(process.wait)
        self.stack.callback(process.kill)
        return process

    def serve(self, name: str, url: str, *flags: str) -> int:
        listen = ["--listen", url.removeprefix("http://"), "--http", "127.0.0.1:0"]
        process = self.start(self.efctl, "serve", "--data-dir", name, *listen, *flags)
        assert process.stdout and process.stdout.readline(), f"the {name} does not start"
        return process.pid

    def call(self, url: str, *arguments: str) -> str:
        return subprocess.check_output([self.efctl, *arguments, "--coordinator", url], cwd=self.work, text=True)

    def start_readings(self, per_second: int) -> None:
        """Publishes readings, of which every eleventh raises an alarm, and records the delay of each alarm."""
        client = ["-h", "127.0.0.1", "-p", self.broker, "-q", "1", "--nodelay"]
        publisher = self.start("mosquitto_pub", *client, "-t", "readings", "-l")
        alarms = self.start("mosquitto_sub", *client, "-t", "alarms").stdout
        stopped = threading.Event()
        self.stack.callback(stopped.set)

        def publish() -> None:
            began = time.monotonic()
            count = 0
            while not stopped.wait(began + count / per_second - time.monotonic()):
                reading = {"pump": count % 10, "pressure": 4.25 if count % 11 else 9.75, "unit": "bar", "sent": time.time()}
                print(json.dumps(reading), file=publisher.stdin, flush=True)
                count += 1

        def listen() -> None:
            for alarm in alarms or []:
                self.delays_ms.append(1000 * (time.time() - json.loads(alarm)["sent"]))

        for work in (publish, listen):
            threading.Thread(target=work, daemon=True).start()

    def count_fsyncs(self, trace: Path, during: Callable[[], None]) -> int:
        tracer = self.start("strace", "-fy", "-e", "trace=fsync,fdatasync", "-o", str(trace), "-p", str(self.pid))
        during()
        assert tracer.poll() is None, "strace cannot attach to the gateway"
        tracer.terminate()
        tracer.wait()
        return trace.read_text().count("sync(")

    def take_checkpoint(self) -> None:
        time.sleep(1)
        self.call(self.gateway_url, "checkpoint", "pumps")
        time.sleep(6)


def measure(name: str, arguments: argparse.Namespace) -> str:
    case = CASES[name]
    with ExitStack() as stack:
        station = Station(str(arguments.efctl.resolve()), case, stack)
        traces = (arguments.traces or station.work).resolve()
        if case.messages_per_second:
            station.start_readings(case.messages_per_second)
        time.sleep(WARM_UP_S)

        station.delays_ms.clear()
        before = read_written_bytes(station.pid)
        time.sleep(arguments.seconds)
        daily_bytes = (read_written_bytes(station.pid) - before) * DAY_S / arguments.seconds
        delays = list(station.delays_ms)
        daily_fsyncs = station.count_fsyncs(traces / name, lambda: time.sleep(TRACE_S)) * DAY_S / TRACE_S

        delay = "-"
        if case.messages_per_second:
            delay = f"{statistics.median(delays):.1f} / {max(delays):.1f}"
        else:
            before = read_written_bytes(station.pid)
            daily_fsyncs += 24 * station.count_fsyncs(traces / "hourly", station.take_checkpoint)
            daily_bytes += 24 * (read_written_bytes(station.pid) - before)
        return f"| {name} | {daily_bytes / 1e6:,.1f} | {daily_fsyncs:,.0f} | {delay} |"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--efctl", type=Path, default=Path("target/release/efctl"))
    parser.add_argument("--seconds", type=int, default=900, help="a gateway writes its charts every 900")
    parser.add_argument("--traces", type=Path, help="keep the lists of fsyncs in this directory")
    parser.add_argument("cases", nargs="*", default=list(CASES), help=", ".join(CASES))
    arguments = parser.parse_args()

    print("| gateway | MB a day | fsyncs a day | alarm delay in ms: median / worst |\n|---|---|---|---|")
    with ThreadPoolExecutor(len(CASES)) as pool:
        for line in pool.map(lambda name: measure(name, arguments), arguments.cases):
            print(line)


if __name__ == "__main__":
    main()
