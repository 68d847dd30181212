"""Starts an efctl that keeps running, calls its HTTP API, and samples its use of resources."""

import contextlib
import http.client
import json
import os
import re
import shutil
import subprocess
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from streaming import JobFailed

FREE_PORTS = ["--listen", "127.0.0.1:0", "--http", "127.0.0.1:0"]
TIMEOUT_SECONDS = 300


def wait_until(condition: Callable[[], object], description: str) -> None:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not condition():
        if time.monotonic() > deadline:
            raise JobFailed(f"timed out waiting for {description}")
        time.sleep(0.1)


def find_address(log: Path) -> str | None:
    ready = re.search(rb"^ready .*http=(\S+)\s", log.read_bytes(), re.MULTILINE)
    return ready[1].decode() if ready else None


def request(address: str, path: str, body: object = None) -> str:
    with contextlib.closing(http.client.HTTPConnection(address, timeout=TIMEOUT_SECONDS)) as connection:
        headers = {"X-EdgeFlow": "1", "Content-Type": "application/json"}
        connection.request("POST" if body else "GET", path, json.dumps(body) if body else None, headers)
        response = connection.getresponse()
        content = response.read().decode()
    if response.status != 200:
        raise ConnectionError(f"{path} returned {response.status}: {content}")
    return content


def read_metrics(address: str) -> defaultdict[str, float]:
    """Each metric without the prefix `edgeflow_`, summed over its labels."""
    metrics: defaultdict[str, float] = defaultdict(float)
    for name, value in re.findall(r"^edgeflow_(\w+).* (\S+)$", request(address, "/metrics"), re.MULTILINE):
        metrics[name] += float(value)
    return metrics


class Server:
    def __init__(self, command: list[str], directory: Path) -> None:
        self.command = command + FREE_PORTS
        self.output = directory / "server.out"
        self.log = directory / "server.log"
        self.log.write_bytes(b"")

    def start(self) -> None:
        with self.output.open("wb") as output, self.log.open("ab") as log:
            self.process = subprocess.Popen(self.command, stdout=output, stderr=log)
        wait_until(self._is_ready, "efctl to start")

    def _is_ready(self) -> bool:
        self.require_alive()
        # `efctl serve` prints its address to standard output, `efctl run` to standard error.
        self.address = find_address(self.output) or find_address(self.log) or ""
        return bool(self.address)

    def require_alive(self) -> None:
        if self.process.poll() is not None:
            raise JobFailed(f"efctl exited with {self.process.returncode}: {self.log.read_text(errors='replace')[-2000:]}")

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def call(self, route: str, body: object = None) -> Any:
        return json.loads(request(self.address, f"/api/v1/{route}", body))

    def read_cpu_seconds(self) -> float:
        self.require_alive()
        fields = Path(f"/proc/{self.process.pid}/stat").read_text().rpartition(")")[2].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")

    def read_status(self, field: str) -> int:
        """A field of `/proc/PID/status`. Sizes are in kB."""
        self.require_alive()
        return int(Path(f"/proc/{self.process.pid}/status").read_text().partition(f"\n{field}:")[2].split()[0])

    def measure_load(self, action: Callable[[], object]) -> float:
        """The percentage of a core that the process uses during `action`."""
        begin = time.monotonic()
        cpu_before = self.read_cpu_seconds()
        action()
        return 100 * (self.read_cpu_seconds() - cpu_before) / (time.monotonic() - begin)


@contextlib.contextmanager
def launch(command: list[str], state: Path) -> Iterator[Server]:
    """`state` is the directory that the command writes to. It is deleted before and after."""
    shutil.rmtree(state, ignore_errors=True)
    server = Server(command, state.parent)
    try:
        server.start()
        yield server
    finally:
        server.kill()
        shutil.rmtree(state, ignore_errors=True)


def serve(binary: Path, directory: Path, *flags: str) -> contextlib.AbstractContextManager[Server]:
    return launch([str(binary), "serve", "--data-dir", str(directory / "data"), *flags], directory / "data")
