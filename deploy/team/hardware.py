"""A rover in the field of shared_simulator.py. It can drive sideways, and collects a sample by standing on it.

For a real rover, write a `Rover` class with the same four public methods in real_hardware.py.
"""

import json
import os
import socket
import threading
import time
from typing import Any


class Rover:
    """The motors and sensors of one rover."""

    def __init__(self, name: str) -> None:
        if not (port := os.environ.get("FLOCKMQ_SIMULATOR_PORT")):
            raise SystemExit(
                "there is no simulator; use `flockmq swarm run`, or add real_hardware.py"
            )
        self._name, self._lock = name, threading.Lock()
        while True:
            try:
                self._simulator = socket.create_connection(("127.0.0.1", int(port))).makefile("rw")
                break
            except ConnectionRefusedError:  # it is still starting
                time.sleep(0.1)

    def drive(self, ahead_mps: float, left_mps: float, turn_radps: float) -> None:
        """Set the rover's velocity and turn rate."""
        self._ask("drive", ahead_mps, left_mps, turn_radps)

    def stop(self) -> None:
        """Stop the motors."""
        self.drive(0, 0, 0)

    def pose(self) -> dict[str, float]:
        """Return the rover's position, heading and velocity on the map, and how many samples it has collected."""
        return self._ask("pose")

    def visible_samples(self) -> dict[str, tuple[float, float]]:
        """Return the position of each sample that the rover sees, keyed by the name on its marker."""
        return self._ask("visible_samples")

    def _ask(self, *request: object) -> Any:
        with self._lock:  # motors and sensors are called from different threads
            print(json.dumps([self._name, *request]), file=self._simulator, flush=True)
            return json.loads(self._simulator.readline())
