"""Compares the CPU time per value of the OPC UA source with that of node-opcua's client, for 1,000 nodes at 10 Hz.

    python3 benches/opcua.py [--efctl FILE] [--runtime FILE] [--seconds N]

EdgeFlow also syncs its log and takes checkpoints; node-opcua only counts. Startup is not measured. With --runtime, the job runs
as a standalone binary. `sh deploy/setup.sh test-full` installs node-opcua.
"""

import argparse
import json
import os
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from http.client import HTTPConnection
from pathlib import Path

from modbus import read_cpu_seconds

NODES = 1_000
WARM_UP_VALUES = 50_000
SERVER = Path(__file__).parent.parent / "tests/harness/servers/opcua/plc.cjs"

CLIENT = """
require("node:os").hostname = () => "localhost";
const ua = require("node-opcua");

async function subscribe(url, length) {
  const client = ua.OPCUAClient.create({ endpointMustExist: false });
  await client.connect(url);
  const session = await client.createSession();
  const subscription = await session.createSubscription2({ requestedPublishingInterval: 100, publishingEnabled: true });
  const nodes = Array.from({ length }, (_, n) => ({ nodeId: `ns=2;s=Counters/N${n}`, attributeId: ua.AttributeIds.Value }));
  const items = await subscription.monitorItems(nodes, { samplingInterval: 0, queueSize: 1000 }, ua.TimestampsToReturn.Both);

  let count = 0;
  items.on("changed", () => count++);
}

subscribe(process.argv[1], Number(process.argv[2]));
"""


@contextmanager
def run_process(command: list[str], work: Path) -> Iterator[subprocess.Popen[str]]:
    packages = Path.home() / ".cache/edgeflow/plc/node/node_modules"
    environment = os.environ | {"NODE_PATH": str(packages), "XDG_CONFIG_HOME": str(work)}
    with subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, text=True) as process:
        try:
            yield process
        finally:
            process.kill()


def find_free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return int(listener.getsockname()[1])


def control_server(port: int, **commands: object) -> int:
    """Returns the number of values that the server has sent."""
    connection = HTTPConnection("127.0.0.1", port)
    connection.request("POST", "/", json.dumps(commands))
    return int(json.load(connection.getresponse())["sentValues"])


def prepare_job(arguments: argparse.Namespace, work: Path, url: str, security: str) -> list[str]:
    job = work / "job.sql"
    job.write_text(f"""
        SET 'parallelism.default' = '1';
        CREATE TABLE tags (node_id STRING, path STRING, `value` DOUBLE, status STRING, `timestamp` TIMESTAMP_LTZ(3))
        WITH ('connector' = 'opcua', 'url' = '{url}', 'browse' = 'Counters/*', 'sampling.interval' = '0 ms', {security});
        CREATE TABLE discarded WITH ('connector' = 'blackhole') AS SELECT * FROM tags;""")
    if not arguments.runtime:
        return [arguments.efctl, "run", str(job), "--quiet", "--state-dir", f"{work}/state"]

    subprocess.run([arguments.efctl, "build", job, "--runtime", arguments.runtime, "--output-file", work / "job"], check=True)
    return [f"{work}/job", "--state-dir", f"{work}/state"]


def measure_process(name: str, process: subprocess.Popen[str], control_port: int, seconds: float) -> float:
    while (values_before := control_server(control_port)) < WARM_UP_VALUES:
        if process.poll() is not None:
            sys.exit(f"{name} has ended")
        time.sleep(0.5)

    cpu_before = read_cpu_seconds(process.pid)
    time.sleep(seconds)
    values = control_server(control_port) - values_before
    micros = (read_cpu_seconds(process.pid) - cpu_before) / values * 1e6

    peak_kb = int(Path(f"/proc/{process.pid}/status").read_text().partition("VmHWM:")[2].split()[0])
    print(f"{name}: {values / seconds:.0f} values/s, {micros:.2f} µs per value, {peak_kb / 1024:.0f} MB")
    return micros


def measure_client(name: str, arguments: argparse.Namespace, work: Path) -> float:
    """Returns the CPU microseconds per value. Each client has a new server, without abandoned subscriptions."""
    port, control_port, noisy_port = (find_free_port() for _ in range(3))
    url = f"opc.tcp://127.0.0.1:{port}"

    with run_process(["node", *map(str, [SERVER, work, port, control_port, noisy_port])], work) as server:
        if not server.stdout or "ready\n" not in server.stdout:
            sys.exit("the server has ended")
        control_server(control_port, count={"nodes": NODES, "intervalMs": 100})

        if name == "node-opcua":
            command = ["node", "-e", CLIENT, url, str(NODES)]
        elif name == "EdgeFlow":
            command = prepare_job(arguments, work, url, "'security' = 'none'")
        else:
            command = prepare_job(arguments, work, url, f"'server.cert.pem' = '{(work / 'server.pem').read_text()}'")
        with run_process(command, work) as client:
            return measure_process(name, client, control_port, arguments.seconds)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--efctl", default="target/release/efctl")
    parser.add_argument("--runtime")
    parser.add_argument("--seconds", type=float, default=20)
    arguments = parser.parse_args()

    micros = {}
    for name in ["node-opcua", "EdgeFlow", "EdgeFlow, encrypted"]:
        with tempfile.TemporaryDirectory() as work:
            micros[name] = measure_client(name, arguments, Path(work))
    print(f"EdgeFlow takes {micros['EdgeFlow'] / micros['node-opcua']:.2f} of node-opcua's CPU time")


if __name__ == "__main__":
    main()
