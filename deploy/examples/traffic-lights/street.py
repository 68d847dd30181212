"""A crossing in SUMO with its controller, which asks the job for each decision over MQTT.

    street.py WORK BROKER_PORT learn HOURS | measure NAME CONTROL SEED... | await LONGEST_GREEN EXPLORE

One road has 700 cars an hour on each arm and the other 200; after half an hour they swap. The yellow phase and the shortest and
longest green are enforced here, never left to the model. Without a command, the controller follows its fixed plan.
"""

import importlib
import json
import socket
import statistics
import sys
import time
from datetime import UTC, datetime
from pathlib import Path
from typing import Any
from xml.etree import ElementTree

sumo = importlib.import_module("libsumo")

ROADS = [[("top0", "bottom0"), ("bottom0", "top0")], [("left0", "right0"), ("right0", "left0")]]
STEP, YELLOW, PLANNED_GREEN, GREEN_MAX, DETECTOR_METRES = 5, 3, 42, 60, 60
COMMAND_TIMEOUT = 5


class Job:
    """The job at the gateway, reached through a minimal MQTT 3.1.1 client."""

    def __init__(self, port: int) -> None:
        self.socket, self.received = socket.create_connection(("127.0.0.1", port)), b""
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.send(0x10, b"\0\4MQTT\4\2\0\0\0\0")
        self.send(0x82, b"\0\1\0\10commands\0")
        self.last_ms = 0

    def send(self, kind: int, body: bytes) -> None:
        length = [len(body)] if len(body) < 128 else [len(body) % 128 + 128, len(body) // 128]
        self.socket.sendall(bytes([kind, *length]) + body)

    def read(self, count: int) -> bytes:
        while len(self.received) < count:
            self.received += self.socket.recv(4096) or sys.exit("the broker has closed the connection")
        data, self.received = self.received[:count], self.received[count:]
        return data

    def ask(self, crossing: str, detectors: dict[str, int], halting: int | None, timeout: float) -> dict[str, Any] | None:
        """Sends the readings of both sensors, and returns the command for them. Commands for older readings are ignored."""
        self.last_ms = max(self.last_ms + 1, time.time_ns() // 1_000_000)
        key = {"crossing": crossing, "ts": datetime.fromtimestamp(self.last_ms / 1000, UTC).strftime("%F %T.%f")[:-3]}
        for topic, values in (("detectors", detectors), ("camera", {"halting": halting})):
            self.send(0x30, bytes([0, len(topic)]) + topic.encode() + json.dumps({**key, **values}).encode())
        self.socket.settimeout(timeout)
        try:
            while True:
                kind, length = self.read(2)
                body = self.read(length if length < 128 else length - 128 + 128 * self.read(1)[0])
                command = json.loads(body[2 + body[1] :]) if kind >> 4 == 3 else {}
                if key.items() <= command.items():
                    return dict(command)
        except TimeoutError:
            return None


def write_routes(path: Path) -> None:
    flows = [
        f'<flow id="{start}{half}" from="{start}A0" to="A0{end}" begin="{1800 * half}" end="{1800 * half + 1800}" '
        f'departSpeed="max" probability="{(700 if road == half else 200) / 3600}"/>'
        for half in (0, 1)
        for road in (0, 1)
        for start, end in ROADS[road]
    ]
    path.write_text(f"<routes>{''.join(flows)}</routes>")


def cars_near(road: int) -> int:
    lanes = [f"{start}A0_0" for start, _ in ROADS[road]]
    distances = (sumo.lane.getLength(lane) - sumo.vehicle.getLanePosition(car) for lane in lanes for car in sumo.lane.getLastStepVehicleIDs(lane))
    return sum(distance <= DETECTOR_METRES for distance in distances)


def show(phase: int, seconds: int) -> None:
    """Phases 0 and 2 are green for one road each, and the next phase is its yellow."""
    sumo.trafficlight.setPhase("A0", phase)
    sumo.simulationStep(sumo.simulation.getTime() + seconds)


def control(job: Job, column: str) -> int:
    """Switches the lights as this column of the commands asks. Returns the longest green."""
    road, green, longest, halting = 0, 0, 0, None
    while sumo.simulation.getMinExpectedNumber() > 0:
        command = job.ask(column, {"on_green": cars_near(road), "on_red": cars_near(1 - road)}, halting, COMMAND_TIMEOUT)
        limit = min(command["longest_green"], GREEN_MAX) if command else PLANNED_GREEN
        if green > 0 and (command and command[column] or green + STEP > limit):
            show(2 * road + 1, YELLOW)
            road, green = 1 - road, 0
        show(2 * road, STEP)
        green += STEP
        longest = max(longest, green)
        halting = sum(sumo.edge.getLastStepHaltingNumber(f"{start}A0") for arms in ROADS for start, _ in arms)
    return longest


def simulate(work: Path, job: Job, column: str, seed: int) -> tuple[float, int]:
    """Simulates an hour. Returns the mean seconds that a car has lost, and the longest green."""
    write_routes(work / "cars.rou.xml")
    files = ["-n", work / "crossing.net.xml", "-r", work / "cars.rou.xml", "--tripinfo-output", work / "trips.xml"]
    sumo.start(["sumo", *map(str, files), "--seed", str(seed), "--xml-validation", "never", "--no-step-log", "--no-warnings"])
    longest = PLANNED_GREEN if column == "plan" else control(job, column)
    while sumo.simulation.getMinExpectedNumber() > 0:
        sumo.simulationStep()
    sumo.close()
    trips = ElementTree.parse(work / "trips.xml").getroot()
    return statistics.mean(float(trip.attrib["timeLoss"]) + float(trip.attrib["departDelay"]) for trip in trips), longest


def main(work: Path, job: Job, arguments: list[str]) -> None:
    match arguments:
        case ["learn", hours]:
            losses = []
            for hour in range(1, int(hours) + 1):
                losses.append(simulate(work, job, "learned", hour)[0])
                print(f"hour {hour}: a car loses {losses[-1]:.1f} s", file=sys.stderr)
            (work / "learning.json").write_text(json.dumps(losses))
        case ["measure", name, column, *seeds]:
            losses, greens = map(list, zip(*(simulate(work, job, column, int(seed)) for seed in seeds)))
            line = json.dumps({"control": name, "seconds_lost": round(statistics.mean(losses), 1), "longest_green": max(greens)})
            with (work / "results.json").open("a") as results:
                results.write(line + "\n")
            print(line)
        case ["await", green, explore]:
            # The commands for a crossing that does not exist show which settings the gateway has.
            for _ in range(600):
                command = job.ask("test", {"on_green": 0, "on_red": 0}, None, 0.3)
                if command and (command["longest_green"], command["explore"]) == (int(green), float(explore)):
                    return
                time.sleep(0.2)
            sys.exit("the gateway does not get the new settings")
        case _:
            sys.exit(__doc__)


if __name__ == "__main__":
    main(Path(sys.argv[1]), Job(int(sys.argv[2])), sys.argv[3:])
