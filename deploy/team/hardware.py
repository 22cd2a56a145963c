"""A rover in the yard of shared_simulator.py. It has two driven wheels, a camera with a detector, and a gripper.

For a real rover, write a `Rover` class with the same public methods in real_hardware.py.
"""

import json
import os
import socket
import threading
import time
from functools import partial
from typing import Any


class Rover:
    """The motors and sensors of one rover. On virtual time, it is given the simulator's yard."""

    def __init__(self, name: str, yard: Any = None) -> None:
        self._ask = partial((yard or RemoteYard()).ask, name)

    def drive(self, speed_mps: float, turn_radps: float) -> None:
        """Set the rover's speed and turn rate."""
        self._ask("drive", speed_mps, turn_radps)

    def stop(self) -> None:
        """Stop the motors."""
        self.drive(0, 0)

    def pose(self) -> dict[str, float]:
        """Return the rover's position, heading and speed, and whether its battery is low."""
        return self._ask("pose")

    def detections(self) -> tuple[list[dict[str, Any]], int]:
        """Return the detections of the camera's newest frame, relative to the rover, and the frame's age in ms."""
        return self._ask("detections")

    def markers(self) -> tuple[list[tuple[int, str, float, float]], int]:
        """Return the number, class and position on the map of each marker in the newest frame, and its age in ms."""
        return self._ask("markers")

    def pick(self) -> bool:
        """Lower the gripper, wait until it is up again, and return whether it has picked anything up."""
        has_piece, takes_s = self._ask("pick")
        time.sleep(takes_s)
        return has_piece


class RemoteYard:
    """The yard of a simulator in another process."""

    def __init__(self) -> None:
        if not (port := os.environ.get("FLOCKMQ_SIMULATOR_PORT")):
            raise SystemExit(
                "there is no simulator; use `flockmq swarm run`, or add real_hardware.py"
            )
        self._lock = threading.Lock()
        while True:
            try:
                self._simulator = socket.create_connection(("127.0.0.1", int(port))).makefile("rw")
                break
            except ConnectionRefusedError:  # it is still starting
                time.sleep(0.1)

    def ask(self, *request: object) -> Any:
        """Send a request, and return the answer."""
        with self._lock:  # motors and sensors are called from different threads
            print(json.dumps(request), file=self._simulator, flush=True)
            return json.loads(self._simulator.readline())
