"""Measures Parquet, line protocol, Sparkplug, spectra, areas and broadcast tables, each beside its reference.

    python3 benches/plant_floor.py [--efctl FILE] [--duckdb FILE] [--python PYTHON_WITH_NUMPY] [MEASUREMENT ...]

Times are the CPU time of a whole process on one core: the median of five runs, alternating with the reference.
"""

import argparse
import json
import math
import os
import random
import resource
import select
import socket
import statistics
import struct
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

Command = list[str]
ONE_CORE = ["taskset", "-c", "0"]
START_MS = 1_773_471_600_000


def cpu_seconds(command: Command) -> float:
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    subprocess.run(ONE_CORE + command, check=True, stdout=subprocess.DEVNULL)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime


def medians(*commands: Command) -> list[float]:
    rounds = [[cpu_seconds(command) for command in commands] for _ in range(5)]
    return [statistics.median(times) for times in zip(*rounds, strict=True)]


def job(args: argparse.Namespace, name: str, sql: str) -> Command:
    Path(f"{name}.sql").write_text(sql)
    return [args.efctl, "run", f"{name}.sql", "-p", "1", "--quiet"]


def files(name: str, columns: str, path: str, format_name: str) -> str:
    return f"CREATE TABLE {name} ({columns}) WITH ('connector' = 'filesystem', 'path' = '{path}', 'format' = '{format_name}');"


@contextmanager
def running(command: Command, output: str = os.devnull, directory: str = ".") -> Iterator[subprocess.Popen[bytes]]:
    with open(output, "wb") as out, subprocess.Popen(command, stdout=out, stderr=subprocess.DEVNULL, cwd=directory) as process:
        try:
            yield process
        finally:
            process.kill()


def until(condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + 300
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError("the measurement makes no progress")
        time.sleep(0.05)


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as server:
        return int(server.getsockname()[1])


def is_listening(port: int) -> bool:
    with socket.socket() as client:
        return client.connect_ex(("127.0.0.1", port)) == 0


def parquet(args: argparse.Namespace) -> None:
    def duckdb(sql: str) -> Command:
        return [args.duckdb, "-no-init", "-c", f"SET threads = 1; {sql}"]

    rows = f"""SELECT 'pump-' || i % 1000 AS device, make_timestamp({START_MS * 1000} + i * 1000) AS ts,
        round(20 + random() * 60, 2) AS celsius, random() AS vibration, i AS seq FROM range(10000000) AS t (i)"""
    subprocess.run(duckdb(f"COPY ({rows}) TO 'in.parquet'"), check=True)
    columns = "device STRING, ts TIMESTAMP(6), celsius DOUBLE, vibration DOUBLE, seq BIGINT"
    source = files("t", columns, "in.parquet", "parquet")
    totals = "SELECT MAX(device), MAX(ts), SUM(celsius), SUM(vibration), SUM(seq) FROM"
    for what, ours, theirs in [
        ("read", f"SET 'execution.runtime-mode' = 'batch'; {source} {totals} t", f"{totals} 'in.parquet'"),
        ("read and written", f"{source} {files('o', columns, 'out', 'parquet')} INSERT INTO o SELECT * FROM t",
         "COPY (FROM 'in.parquet') TO 'out.parquet'"),
    ]:
        own, other = medians(job(args, "parquet", ours), duckdb(theirs))
        print(f"Parquet, 10 M rows {what}: {own:.2f} s, DuckDB {other:.2f} s, ratio {own / other:.2f}")


def line_protocol(args: argparse.Namespace) -> None:
    with open("in.influx", "w") as lines, open("in.json", "w") as objects:
        for n in range(3_000_000):
            device, celsius, ms = f"pump-{n % 1000}", round(random.uniform(20, 80), 2), START_MS + n
            lines.write(f"pumps,device={device} celsius={celsius},seq={n}i {ms}000000\n")
            objects.write(f'{{"measurement":"pumps","device":"{device}","celsius":{celsius},"seq":{n},"time":{ms}}}\n')
    columns = "measurement STRING, device STRING, celsius DOUBLE, seq BIGINT, `time` TIMESTAMP(3)"
    query = "SELECT * FROM t WHERE celsius < 0"
    own, other = medians(*(job(args, name, files("t", columns, f"in.{name}", name) + query) for name in ["influx", "json"]))
    print(f"line protocol, 3 M rows: {own:.2f} s, JSON {other:.2f} s, {other / own:.2f} of JSON's rows/s")


def varint(value: int) -> bytes:
    return bytes([value]) if value < 0x80 else bytes([value & 0x7F | 0x80]) + varint(value >> 7)


def mqtt_packet(kind: int, name: str, rest: bytes) -> bytes:
    body = struct.pack(">H", len(name)) + name.encode() + rest
    return bytes([kind]) + varint(len(body)) + body


def sparkplug_metrics(values: list[float], is_birth: bool) -> bytes:
    def metric(alias: int, value: float) -> bytes:
        declared = b"\x0a\x0a" + f"metric-{alias:03}".encode() + b"\x20\x0a" if is_birth else b""
        body = declared + b"\x10" + varint(alias) + b"\x18" + varint(START_MS) + b"\x69" + struct.pack("<d", value)
        return b"\x12" + varint(len(body)) + body

    return b"".join(metric(alias, value) for alias, value in enumerate(values))


def mqtt_cpu_seconds(args: argparse.Namespace, format_name: str, messages: list[tuple[str, bytes]]) -> float:
    """The last message has a negative value, which the job prints."""
    port = free_port()
    Path("broker.conf").write_text(f"listener {port} 127.0.0.1\nallow_anonymous true\nmax_queued_messages 10000000\n"
                                   "log_dest stdout\nlog_type subscribe\n")
    sql = f"""CREATE TABLE t (name STRING, `timestamp` TIMESTAMP(3), `value` DOUBLE) WITH ('connector' = 'mqtt',
        'url' = 'mqtt://127.0.0.1:{port}', 'topic' = 'spBv1.0/#', 'format' = '{format_name}'); SELECT * FROM t WHERE `value` < 0"""
    with running(["stdbuf", "-oL", "mosquitto", "-c", "broker.conf"], "broker.log"):
        until(lambda: is_listening(port))
        with running(ONE_CORE + job(args, "mqtt", sql), "rows") as efctl, socket.create_connection(("127.0.0.1", port)) as client:
            until(lambda: "spBv1.0" in Path("broker.log").read_text())
            client.sendall(mqtt_packet(0x10, "MQTT", b"\x04\x02\0\0\0\0"))
            client.sendall(b"".join(mqtt_packet(0x30, f"spBv1.0/plant/{kind}/node", payload) for kind, payload in messages))
            until(lambda: Path("rows").stat().st_size > 0)
            ticks = Path(f"/proc/{efctl.pid}/stat").read_text().split()[13:15]
    return sum(map(int, ticks)) / os.sysconf("SC_CLK_TCK")


def sparkplug(args: argparse.Namespace) -> None:
    def objects(values: list[float]) -> bytes:
        rows = [{"name": f"metric-{at:03}", "timestamp": START_MS, "value": value} for at, value in enumerate(values)]
        return json.dumps(rows, separators=(",", ":")).encode()

    values = [round(random.uniform(20, 80), 2) for _ in range(100)]
    metrics = [("NDATA", sparkplug_metrics(values, False))] * 40_000
    ours = [("NBIRTH", sparkplug_metrics(values, True)), *metrics, ("NDATA", sparkplug_metrics([-1], False))]
    theirs = [("NDATA", objects(values))] * 40_000 + [("NDATA", objects([-1]))]
    rounds = [(mqtt_cpu_seconds(args, "sparkplug", ours), mqtt_cpu_seconds(args, "json", theirs)) for _ in range(5)]
    own, other = (statistics.median(times) for times in zip(*rounds, strict=True))
    print(f"Sparkplug over MQTT, 4 M rows: {own:.2f} s, JSON {other:.2f} s, {other / own:.2f} of JSON's rows/s")


def spectrum(args: argparse.Namespace) -> None:
    count = 100_000
    blocks = f"""CREATE TABLE t (n BIGINT, a AS SAMPLES(CASE WHEN n >= 0 THEN FROM_HEX('{random.randbytes(4096).hex()}') END, 's16le'))
        WITH ('connector' = 'datagen', 'rows-per-second' = '1000000000', 'fields.n.kind' = 'sequence', 'fields.n.start' = '1',
        'fields.n.end' = '{count}');"""
    loop = "import numpy as np; a = np.random.rand(2048)\nfor _ in range({}): np.abs(np.fft.rfft(a))"
    own, own_base, other, other_base = medians(
        job(args, "spectrum", f"{blocks} SELECT n FROM t WHERE FFT_MAGNITUDE(a)[2] < 0"),
        job(args, "samples", f"{blocks} SELECT n FROM t WHERE a[2] > 1e9"),
        [args.python, "-c", loop.format(count)],
        [args.python, "-c", loop.format(0)],
    )
    own, other = (own - own_base) / count * 1e6, (other - other_base) / count * 1e6
    print(f"spectrum of 2,048 samples, without the time to generate them: {own:.1f} µs, numpy {other:.1f} µs, ratio {own / other:.2f}")


def areas(args: argparse.Namespace) -> None:
    with open("areas.json", "w") as out:
        for area in range(1000):
            x, y = random.uniform(10, 14), random.uniform(50, 54)
            polar = [(random.uniform(0.04, 0.1), corner * math.tau / 64) for corner in range(64)]
            ring = [[round(x + radius * math.cos(angle), 6), round(y + radius * math.sin(angle), 6)] for radius, angle in polar]
            out.write(json.dumps({"id": area, "shape": {"type": "Polygon", "coordinates": [ring + ring[:1]]}}) + "\n")
    with open("positions.csv", "w") as out:
        out.writelines(f"{START_MS + n},{random.uniform(10, 14):.6f},{random.uniform(50, 54):.6f}\n" for n in range(1_000_000))
    sql = f"""{files("areas", "id INT, shape STRING", "areas.json", "json")}
        {files("positions", "ts TIMESTAMP(3), lon DOUBLE, lat DOUBLE, WATERMARK FOR ts AS ts", "positions.csv", "csv")}
        CREATE VIEW visits AS SELECT id, ts FROM positions JOIN areas ON ST_CONTAINS(ST_GEOMFROMGEOJSON(shape), ST_POINT(lon, lat));
        SELECT id, COUNT(*) FROM TUMBLE(TABLE visits, DESCRIPTOR(ts), INTERVAL '1' HOUR) GROUP BY id, window_start, window_end"""
    print(f"1 M positions in 1,000 concave polygons of 64 vertices: {medians(job(args, 'areas', sql))[0]:.2f} s")


def count_downlink(listener: socket.socket, port: int, counts: list[int]) -> None:
    """Forwards connections to `port`, and appends the size of everything that the server sends to `counts`."""
    peers: dict[socket.socket, socket.socket] = {}
    while True:
        for ready in select.select([listener, *peers], [], [])[0]:
            if ready is listener:
                client, server = listener.accept()[0], socket.create_connection(("127.0.0.1", port))
                peers.update({client: server, server: client})
            elif ready in peers:
                data = ready.recv(1 << 16)
                if not data:
                    peers.pop(peers.pop(ready)).close()
                    continue
                counts.append(len(data) if ready.getpeername()[1] == port else 0)
                peers[ready].sendall(data)


def broadcast(args: argparse.Namespace) -> None:
    interval, port, counts = 5, free_port(), [0]
    Path("in").mkdir()
    Path("in/0.csv").write_text("".join(f"{rule},0\n" for rule in range(1000)))
    Path("rules.sql").write_text(f"""SET 'execution.checkpointing.interval' = '{interval} s';
        CREATE TABLE rules (id INT, revision INT, PRIMARY KEY (id) NOT ENFORCED) WITH ('connector' = 'filesystem', 'path' = 'in',
          'format' = 'csv', 'source.monitor-interval' = '100 ms', 'tier' = 'cloud');
        CREATE TABLE readings (id INT, now AS PROCTIME()) WITH ('connector' = 'datagen', 'rows-per-second' = '4',
          'fields.id.min' = '1', 'fields.id.max' = '1', 'tier' = 'device');
        CREATE TABLE alarms (revision INT) WITH ('connector' = 'print', 'tier' = 'device');
        INSERT INTO alarms SELECT revision FROM readings JOIN rules FOR SYSTEM_TIME AS OF now ON readings.id = rules.id""")
    subprocess.run([args.efctl, "build", "rules.sql", "--tier", "device", "--runtime", "full"], check=True, capture_output=True)
    listener = socket.create_server(("127.0.0.1", 0))
    threading.Thread(target=count_downlink, args=(listener, port, counts), daemon=True).start()

    def seconds_until_in_force(revision: int) -> float:
        start, waiting = time.monotonic(), set(range(args.sites))

        def have_all_changed() -> bool:
            waiting.difference_update([site for site in waiting if f"[{revision}]" in Path(f"{site}.out").read_text()[-40:]])
            return not waiting

        until(have_all_changed)
        return time.monotonic() - start

    with ExitStack() as processes:
        serve = [args.efctl, "serve", "--data-dir", "cloud", "--listen", f"127.0.0.1:{port}", "--http", "127.0.0.1:0"]
        processes.enter_context(running(serve))
        until(lambda: is_listening(port))
        subprocess.run([args.efctl, "submit", "rules.sql", "--coordinator", f"127.0.0.1:{port}"], check=True, capture_output=True)
        for site in range(args.sites):
            parent = f"http://127.0.0.1:{port if site else listener.getsockname()[1]}"
            device = ["./rules", "--state-dir", f"state-{site}", "--parent", parent, "--site", f"site-{site}"]
            processes.enter_context(running(device, f"{site}.out"))
        seconds_until_in_force(0)
        time.sleep(2 * interval)
        before = sum(counts)
        time.sleep(6 * interval)
        print(f"an unchanged table of 1,000 rules: {sum(counts) - before} bytes to a site in 6 checkpoint intervals")
        times = []
        for revision in range(1, 9):
            time.sleep(random.uniform(0, interval))
            Path("next").write_text(f"1,{revision}\n")
            Path("next").rename(f"in/{revision}.csv")
            times.append(seconds_until_in_force(revision) / interval)
        print(f"a changed rule is in force at all {args.sites} sites after {min(times):.2f} to {max(times):.2f} intervals of {interval} s")


def main() -> None:
    measurements = {each.__name__: each for each in [parquet, line_protocol, sparkplug, spectrum, areas, broadcast]}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--efctl", default="target/release/efctl", type=os.path.abspath)
    parser.add_argument("--duckdb", default="duckdb")
    parser.add_argument("--python", default="python3")
    parser.add_argument("--sites", default=200, type=int)
    parser.add_argument("names", nargs="*", metavar="MEASUREMENT", help=", ".join(measurements))
    args = parser.parse_args()
    random.seed(1)
    for name in args.names or measurements:
        with tempfile.TemporaryDirectory() as work:
            os.chdir(work)
            measurements[name](args)


if __name__ == "__main__":
    main()
