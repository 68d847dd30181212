"""Compares the CPU time per reading of the Modbus source with that of pymodbus's clients, for 100 units at 10 Hz.

    python3 benches/modbus.py [--efctl FILE] [--runtime FILE] [--seconds N]

Each reading is one request for ten floats. EdgeFlow also syncs its log and takes checkpoints; pymodbus only decodes. Startup is
not measured. With --runtime, the job runs as a standalone binary. `sh deploy/setup.sh test-full` installs pymodbus.
"""

import argparse
import os
import socket
import struct
import subprocess
import sys
import tempfile
import threading
import time
from pathlib import Path

UNITS = 100
FLOATS = 10
WARM_UP_REQUESTS = 2_000

CLIENT = """
import asyncio, sys, time
from pymodbus.client import {name} as Client

async def poll():
    client = Client("127.0.0.1", port=int(sys.argv[1]))
    {wait}client.connect()
    while True:
        for unit in range(1, {units} + 1):
            response = {wait}client.read_holding_registers(0, count={registers}, device_id=unit)
            client.convert_from_registers(response.registers, Client.DATATYPE.FLOAT32)
        await asyncio.sleep(0.1 - time.monotonic() % 0.1)

asyncio.run(poll())
"""


class CountingGateway:
    """Responds at once for every unit, and counts the requests."""

    def __init__(self) -> None:
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.port: int = self.listener.getsockname()[1]
        self.requests = 0
        threading.Thread(target=self.serve, daemon=True).start()

    def serve(self) -> None:
        body = struct.pack(f">BB{FLOATS}f", 3, 4 * FLOATS, *range(FLOATS))
        length = struct.pack(">H", len(body) + 1)
        while True:
            with self.listener.accept()[0] as connection:
                try:
                    while request := connection.recv(12, socket.MSG_WAITALL):
                        connection.sendall(request[:4] + length + request[6:7] + body)
                        self.requests += 1
                except ConnectionError:
                    continue


def format_job(port: int) -> str:
    columns = ", ".join(f"v{index} FLOAT" for index in range(FLOATS))
    registers = ", ".join(f"'fields.v{index}.register' = 'holding:{2 * index}:float32'" for index in range(FLOATS))
    return f"""
        SET 'parallelism.default' = '1';
        CREATE TABLE meters ({columns}, unit INT METADATA, status STRING METADATA)
        WITH ('connector' = 'modbus', 'url' = 'tcp://127.0.0.1:{port}', 'units' = '1-{UNITS}', 'scan.interval' = '100 ms',
          'address.base' = '0', 'byte-order' = 'big', {registers});
        CREATE TABLE discarded WITH ('connector' = 'blackhole') AS SELECT * FROM meters;"""


def read_cpu_seconds(pid: int) -> float:
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def measure_client(name: str, command: list[str], gateway: CountingGateway, seconds: float) -> float:
    """Returns the CPU microseconds per reading."""
    gateway.requests = 0
    environment = os.environ | {"PYTHONPATH": str(Path.home() / ".cache/edgeflow/plc/python")}
    with subprocess.Popen(command, env=environment, stdout=subprocess.DEVNULL) as process:
        try:
            while gateway.requests < WARM_UP_REQUESTS:
                if process.poll() is not None:
                    sys.exit(f"{name} has ended")
                time.sleep(0.1)

            requests_before = gateway.requests
            cpu_before = read_cpu_seconds(process.pid)
            time.sleep(seconds)
            readings = gateway.requests - requests_before
            micros = (read_cpu_seconds(process.pid) - cpu_before) / readings * 1e6
            peak_kb = int(Path(f"/proc/{process.pid}/status").read_text().partition("VmHWM:")[2].split()[0])
        finally:
            process.kill()

    print(f"{name}: {readings / seconds:.0f} readings/s, {micros:.1f} µs per reading, {peak_kb / 1024:.0f} MB")
    return micros


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--efctl", default="target/release/efctl")
    parser.add_argument("--runtime")
    parser.add_argument("--seconds", type=float, default=20)
    arguments = parser.parse_args()
    gateway = CountingGateway()

    with tempfile.TemporaryDirectory() as work:
        job = f"{work}/job.sql"
        Path(job).write_text(format_job(gateway.port))
        command = [arguments.efctl, "run", job, "--quiet"]
        if arguments.runtime:
            subprocess.run([arguments.efctl, "build", job, "--runtime", arguments.runtime, "--output-file", f"{work}/job"], check=True)
            command = [f"{work}/job"]
        edgeflow = measure_client("EdgeFlow", [*command, "--state-dir", f"{work}/state"], gateway, arguments.seconds)

    for name, wait in [("ModbusTcpClient", ""), ("AsyncModbusTcpClient", "await ")]:
        script = CLIENT.format(name=name, wait=wait, units=UNITS, registers=2 * FLOATS)
        pymodbus = measure_client(name, [sys.executable, "-c", script, str(gateway.port)], gateway, arguments.seconds)
        print(f"  EdgeFlow takes {edgeflow / pymodbus:.2f} of its CPU time")


if __name__ == "__main__":
    main()
