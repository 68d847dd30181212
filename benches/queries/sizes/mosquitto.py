"""Starts Mosquitto on a free loopback port, with an MQTT 3.1.1 client that publishes readings and collects alarms."""

import contextlib
import json
import os
import shutil
import socket
import subprocess
import threading
import time
from collections.abc import Iterator
from pathlib import Path

from streaming import JobFailed

from sizes.server import wait_until

CONNECT = 0x10
PUBLISH = 0x30
QOS_1 = 0x02
SUBSCRIBE = 0x82


def encode_string(value: str) -> bytes:
    return len(value).to_bytes(2) + value.encode()


class Client:
    """All packets are shorter than 128 bytes, so their length takes one byte."""

    def __init__(self, port: int) -> None:
        self.port = port
        #: The first time of arrival, by rule and id of the reading.
        self.alarms: dict[tuple[int, int], float] = {}
        self.packet_id = 1
        self.socket = socket.create_connection(("127.0.0.1", port))
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

        # Protocol level 4, a clean session, and no keep-alive.
        self._send(CONNECT, encode_string("MQTT") + bytes([4, 2, 0, 0]) + encode_string("benchmark"))
        self._send(SUBSCRIBE, self.packet_id.to_bytes(2) + encode_string("alarms/#") + bytes([0]))
        threading.Thread(target=self._receive_alarms, daemon=True).start()

    def publish(self, topic: str, reading: int, temperature: float) -> None:
        self.packet_id = self.packet_id % 65_535 + 1
        payload = json.dumps({"id": reading, "temperature": temperature}).encode()
        self._send(PUBLISH | QOS_1, encode_string(topic) + self.packet_id.to_bytes(2) + payload)

    def _send(self, kind: int, body: bytes) -> None:
        assert len(body) < 128
        self.socket.sendall(bytes([kind, len(body)]) + body)

    def _receive_alarms(self) -> None:
        with self.socket, self.socket.makefile("rb") as stream, contextlib.suppress(ConnectionResetError):
            while header := stream.read(2):
                assert header[1] < 128
                body = stream.read(header[1])
                if header[0] == PUBLISH:
                    topic_end = 2 + int.from_bytes(body[:2])
                    rule = int(body[2:topic_end].removeprefix(b"alarms/"))
                    self.alarms.setdefault((rule, json.loads(body[topic_end:])["id"]), time.monotonic())


@contextlib.contextmanager
def start(directory: Path) -> Iterator[Client]:
    binary = shutil.which("mosquitto", path=f"{os.environ['PATH']}:/usr/sbin")
    if not binary:
        raise JobFailed("Mosquitto is not installed")
    with socket.create_server(("127.0.0.1", 0)) as listener:
        port = listener.getsockname()[1]
    config = directory / "mosquitto.conf"
    config.write_text(f"listener {port} 127.0.0.1\nallow_anonymous true\nmax_queued_messages 1000000\nset_tcp_nodelay true\n")

    log = directory / "mosquitto.log"
    with log.open("wb") as output, subprocess.Popen([binary, "-c", str(config)], stdout=output, stderr=output) as process:
        try:
            wait_until(lambda: process.poll() is not None or b" running" in log.read_bytes(), "Mosquitto")
            if process.returncode is not None:
                raise JobFailed(f"Mosquitto exited: {log.read_text()}")
            yield Client(port)
        finally:
            process.kill()
