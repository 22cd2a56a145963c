"""Drives the simulated robot through the node, with deploy/recipes/ros2.toml. `check_ros2.sh` starts it.

Each run has new processes: two devices, the node and the robot. The added time runs from just before the robot
publishes a velocity until the node's middleware stamps its own message, so it includes the one extra hop.
"""

import argparse
import contextlib
import json
import math
import os
import signal
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import IO, Any

import paho.mqtt.client as mqtt

FLOCKMQ = (sys.executable, "-m", "flockmq")
GATE = """
device = "gate"
broker.port = 1884
neighbour = [{ name = "r1", host = "127.0.0.1" }]
floor.observers.door.covers = [[-5, -5], [5, -5], [5, 50], [-5, 50]]
"""


def _send_go(log: IO[str]) -> None:
    """Start the robot, as soon as its device answers."""
    deadline_s = time.monotonic() + 60
    while subprocess.call(
        [*FLOCKMQ, "swarm", "go", "--host", "127.0.0.1", "--port", "1883"], stdout=log, stderr=log
    ):
        assert time.monotonic() < deadline_s, "the robot's device takes no `go`"


class _Run:
    def __init__(self, stack: contextlib.ExitStack, environment: Path, *, stamped: bool) -> None:
        self.stack = stack
        self.folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        self.log = stack.enter_context((self.folder / "output").open("w"))
        self.device = self.start_device("r1", Path("deploy/recipes/ros2.toml").read_text())
        self.start_device("gate", GATE)
        _send_go(self.log)
        package = environment / "install/flockmq_ros/lib"
        modules = next(package.glob("python*/site-packages"))
        ros = os.environ | {"PYTHONPATH": str(modules), "ROS_HOME": str(self.folder)}
        self.node = self.start(
            package / "flockmq_ros/node", "--ros-args", "-p", f"stamped:={stamped}", env=ros
        )
        self.robot = self.start(
            environment / "bin/python",
            "tools/ros2/robot.py",
            stamped,
            env=ros,
            stdout=subprocess.PIPE,
        )
        self.camera = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2)
        self.camera.reconnect_delay_set(1, 1)
        self.camera.connect_async("127.0.0.1", 1884)
        self.camera.loop_start()
        stack.callback(self.camera.loop_stop)
        stack.callback(self.camera.disconnect)
        self.people, self.scanned_s, self.state, self.added_ms = [], 0.0, {}, []
        self.leaves_s = math.inf
        """When the person begins to walk to the side of the aisle."""

    def start(self, *command: object, **options: Any) -> subprocess.Popen:
        options.setdefault("stdout", self.log)
        process = subprocess.Popen([*map(str, command)], stderr=self.log, **options)
        self.stack.enter_context(process)
        self.stack.callback(process.terminate)
        self.stack.callback(process.send_signal, signal.SIGCONT)
        return process

    def start_device(self, name: str, text: str) -> subprocess.Popen:
        (path := self.folder / f"{name}.toml").write_text(f'state = "{self.folder / name}"\n{text}')
        return self.start(*FLOCKMQ, "run", "--config", path)

    def until(self, what: str, holds: Callable[[float], bool], within_s: float = 10) -> float:
        """Play the gate's camera until the robot's speed meets a condition, and return how long that took."""
        start_s = time.monotonic()
        for line in self.robot.stdout:
            self.state, now_s = json.loads(line), time.monotonic()
            self.added_ms += self.state["added_ms"]
            if now_s - self.scanned_s > 0.09:
                self.scanned_s = now_s
                for person in self.people:
                    person["x"] = min(max(now_s - self.leaves_s, 0) * 1.4, 4.5)
                self.camera.publish("local/flockmq/scan/door", json.dumps(self.people))
            if now_s - start_s > within_s:
                break
            if holds(self.state["speed"]):
                return now_s - start_s
        raise AssertionError(f"no {what} within {within_s} s: {self.state}")

    def drive(self) -> str:
        self.until("start", lambda speed: speed == 1, 60)
        started_ms = time.time() * 1e3
        self.until("drive", lambda _: self.state["y"] > 1)
        person_y = self.state["y"] + 3
        self.people = [{"kind": "person", "x": 0, "y": person_y}]
        self.until("stop for the person", lambda speed: speed == 0)
        gap_m = person_y - self.state["y"]
        assert gap_m > 1.2, f"the robot stopped only {gap_m:.2f} m before the person"
        places = self.state["markers"]
        assert (len(places), self.state["points"]) == (2, 48), self.state
        assert max(map(math.dist, places, [(0, person_y), (-6, 0)])) < 0.1, places
        self.leaves_s = time.monotonic()
        self.until("full speed", lambda speed: speed == 1)
        frozen_ms = time.time() * 1e3
        silences = (self.folder / "output").read_text().count("the device was silent")
        assert silences == 1, "the node's watchdog has stopped the robot without a fault"
        self.device.send_signal(signal.SIGSTOP)
        frozen_s = self.until("stop for the frozen device", lambda speed: speed == 0, 1)
        self.device.send_signal(signal.SIGCONT)
        self.until("full speed after the thaw", lambda speed: speed == 1)
        self.robot.send_signal(signal.SIGUSR1)
        self.until("fallback without localisation", lambda speed: speed == 0.2, 2)
        self.node.terminate()
        self.until("stop at the node's end", lambda speed: speed == 0, 1)

        answer = subprocess.check_output([*FLOCKMQ, "stops", "r1", "--json", "--port", "1884"])
        records = json.loads(answer)["records"]
        assert records[0]["at_ms"] < started_ms, f"the command kept changing: {records}"
        records = [each for each in records if started_ms < each["at_ms"] < frozen_ms]
        fallbacks = [each["why"] for each in records if each["state"] == "fallback"]
        assert not fallbacks, f"fallbacks without a fault: {fallbacks}"
        assert records[0]["scene"]["objects"][0]["observers"] == ["gate/door"], records
        return f"stopped {gap_m:.2f} m before the person, and {frozen_s:.2f} s after the freeze; no other fallback"


def main() -> int:
    """Print each run's outcome and the added time, and return the number of runs that failed."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("environment", type=Path)
    parser.add_argument(
        "--runs", type=int, default=2, help="They alternate between the types of messages."
    )
    options = parser.parse_args()
    if [name for _, name in socket.if_nameindex()] != ["lo"]:
        parser.error("this would drive real robots in your network; use tools/check_ros2.sh")
    failures, added_ms = 0, []
    for number in range(1, options.runs + 1):
        with contextlib.ExitStack() as stack:
            run = _Run(stack, options.environment, stamped=number % 2 == 0)
            try:
                print(f"run {number}: {run.drive()}", flush=True)
            except AssertionError as error:
                failures += 1
                print(f"run {number} FAILED: {error}\n{(run.folder / 'output').read_text()}")
            added_ms += run.added_ms
    if len(added_ms) > 1:
        shares = statistics.quantiles(added_ms, n=100)
        print(
            f"added to {len(added_ms)} velocities: median {shares[49]:.2f} ms, p99 {shares[98]:.2f} ms"
        )
    return failures


if __name__ == "__main__":
    sys.exit(main())
