"""Samples of sources with an ingest log. Each log has two generations, and records that no checkpoint covers."""

import http.client
import json
import os
import socketserver
import struct
import threading
import time
from pathlib import Path

from harness import MODES, REPOSITORY, await_running, await_stable, call, efctl, settle, wait_until, write_file


def publish(topic, numbers):
    lines = "".join(json.dumps({"n": n}) + "\n" for n in numbers)
    call("mosquitto_pub", "-h", "127.0.0.1", "-p", "21710", "-q", "2", "-t", topic, "-l", input=lines)


def record_mqtt(it):
    def await_broker():
        await_stable(lambda: [line for line in it.read_log("mosquitto").splitlines() if "PING" not in line], 5)

    settings = ["listener 21710 127.0.0.1", "allow_anonymous true", "user root", "log_type all", "persistence true"]
    write_file("mosquitto.conf", [*settings, "autosave_interval 0"])
    it.start("mosquitto", "mosquitto -c mosquitto.conf", 21710)
    for n in [1, 2]:
        rule = json.dumps({"id": n, "most": 10 * n})
        call("mosquitto_pub", "-h", "127.0.0.1", "-p", "21710", "-q", "1", "-r", "-t", f"rules/{n}", "-m", rule)

    it.start_both_modes("mqtt.sql")
    it.copy("mqtt-table.sql")
    pooled = "'session.pooled'='true'"
    for name, option in {
        "pooled-a": pooled,
        "pooled-b": pooled,
        "unacknowledged": "'ack'='checkpoint'",
        "stopped": "'qos'='1'",
    }.items():
        efctl(
            21700,
            "submit",
            "mqtt-table.sql",
            "--name",
            name,
            "-D",
            f"name={name}",
            "-D",
            f"option={option}",
            "--until",
            "running",
        )
    await_broker()
    publish("readings", range(1, 41))
    settle()
    if not it.is_reference:
        efctl(21700, "stop", "stopped", "--savepoint", "--wait")

    it.restart(*MODES)
    publish("readings", range(41, 51))
    settle(but=["pooled-b"])
    publish("readings", range(51, 61))
    await_broker()
    it.crash(*MODES)

    # These wait at the broker. The test publishes the others.
    publish("again/readings", [5, 45, 55])
    publish("readings", range(61, 81))
    if it.is_reference:
        publish("readings", range(81, 101))
        settle()
    it.stop("mosquitto")
    it.save("mqtt")


class Meter(socketserver.ThreadingTCPServer):
    """A Modbus device whose register counts the polls up to `limit`. After that, it is busy."""

    allow_reuse_address = daemon_threads = True
    count = limit = 0

    def finish_request(self, request, _):
        while frame := request.recv(12):
            if self.count < self.limit:
                self.count += 1
                reply = struct.pack(">BBH", 3, 2, self.count)
            else:
                reply = bytes([0x83, 6])
            request.sendall(frame[:4] + struct.pack(">H", len(reply) + 1) + frame[6:7] + reply)

    def handle_error(self, *_):
        """A killed job resets its connection."""


def post(port, path, body):
    connection = http.client.HTTPConnection("127.0.0.1", port)
    connection.request("POST", path, json.dumps(body))
    response = connection.getresponse()
    assert response.status < 300
    return response.read()


def record_intake(it):
    def send(first, last):
        post(21741, "/", {"write": [{"path": "Line/Speed", "values": list(range(first, last + 1))}]})
        for n in range(first, last + 1):
            for port in MODES.values():
                post(port + 20, "/uplinks", {"n": n})
        for meter in meters:
            meter.limit = last
        wait_until(lambda: all(meter.count == last for meter in meters), "the polls")
        time.sleep(5)

    def await_sources():
        for port in MODES.values():
            await_running(port)
        wait_until(lambda: json.loads(post(21741, "/", {}))["monitored"].count("Line/Speed") == 2, "the subscriptions")
        time.sleep(5)

    meters = [Meter(("127.0.0.1", port + 30), None) for port in MODES.values()]
    for meter in meters:
        threading.Thread(target=meter.serve_forever, daemon=True).start()
    packages = {"NODE_PATH": str(Path.home() / ".cache/edgeflow/plc/node/node_modules"), "XDG_CONFIG_HOME": str(it.scratch)}
    server = ["node", REPOSITORY / "tests/harness/servers/opcua/plc.cjs", it.scratch, "21740", "21741", "21742"]
    it.start("plc", server, 21741, env=os.environ | packages)
    post(21741, "/", {"write": [{"path": "Line/Speed", "values": [0]}]})

    it.start_both_modes("intake.sql", lambda mode: f"-D hook={MODES[mode] + 20} -D meter={MODES[mode] + 30}")
    await_sources()
    send(1, 10)
    settle()
    it.restart(*MODES)
    await_sources()
    send(11, 20)
    settle()
    send(21, 30)
    it.crash(*MODES)

    if it.is_reference:
        for port in MODES.values():
            post(port + 20, "/uplinks", {"n": 31})
        settle()
    for meter in meters:
        meter.shutdown()
        meter.server_close()
    for file in Path().rglob("session.json"):
        ticket = json.loads(file.read_text())
        ticket["content"] |= {"token": "b=AAAA", "nonce": [0] * 32}
        file.write_text(json.dumps(ticket))
    it.save("intake")
