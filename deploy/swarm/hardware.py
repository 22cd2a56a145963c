"""A simulated rover that drives in a circle among three rocks. `swarm run`, pytest and Compose always use it.

For a real rover, write a `Rover` class with the same four public methods in real_hardware.py. Boards then use that
class instead. Give real motors a timeout of their own, or they run on for seconds if the agent is killed.

The agent calls `drive` and `stop` from one thread. At the same time, it calls `pose` and `visible_rocks` from two other
threads. If these methods share a serial port, guard it with a lock.
"""

import contextlib
import math
import re
import tempfile
import time
from pathlib import Path

ROCKS = {"a": (7.5, 0), "b": (-2, 4), "c": (-3, -7)}
RADIUS_M = 6
SIGHT_M = 3
SAVE_M = 1  # the rover saves its position when it stops, and whenever it has driven this far


class Rover:
    """The motors and sensors of one rover."""

    def __init__(self, name: str) -> None:
        print(
            "this rover simulates its motors and sensors; on a board, real_hardware.py replaces them"
        )
        # A real rover stays where it is while its agent restarts. The simulated one saves its position in a file.
        self._angle_file = Path(tempfile.gettempdir(), f"pretended-rover-{name}")
        try:
            self._saved_angle = float(self._angle_file.read_text())
        except (OSError, ValueError):
            # Spread the rovers around the circle by the number in their name, or else by its letters.
            self._saved_angle = 1.25 * int(re.sub(r"\D", "", name)[-6:] or sum(name.encode()))
        # The speed, and the angle and time at which it was set. One tuple keeps them consistent across threads.
        self._motion = 0.0, self._saved_angle, time.monotonic()

    def drive(self, speed_mps: float) -> None:
        """Set the speed of the motors."""
        angle = self._angle()
        self._motion = speed_mps, angle, time.monotonic()
        if abs(angle - self._saved_angle) * RADIUS_M > (SAVE_M if speed_mps else 0):
            self._save(angle)

    def stop(self) -> None:
        """Stop the motors."""
        self.drive(0.0)

    def pose(self) -> dict[str, float]:
        """Return the rover's position on the map, its heading and its speed."""
        x_m, y_m = self._position()
        heading_rad = (self._angle() + math.pi / 2) % math.tau
        return {"x_m": x_m, "y_m": y_m, "heading_rad": heading_rad, "speed_mps": self._motion[0]}

    def visible_rocks(self) -> dict[str, tuple[float, float]]:
        """Return the position of each rock that the rover sees, keyed by the rock's name."""
        position = self._position()
        return {name: rock for name, rock in ROCKS.items() if math.dist(position, rock) < SIGHT_M}

    def _angle(self) -> float:
        speed_mps, angle, since_s = self._motion
        return angle + speed_mps * (time.monotonic() - since_s) / RADIUS_M

    def _position(self) -> tuple[float, float]:
        angle = self._angle()
        return RADIUS_M * math.cos(angle), RADIUS_M * math.sin(angle)

    def _save(self, angle: float) -> None:
        """Overwrite the file in place, so that the kernel can merge many writes into one."""
        self._saved_angle = angle
        with contextlib.suppress(OSError):  # a full SD card must not crash the agent
            self._angle_file.touch()
            with self._angle_file.open("r+") as file:
                file.write(f"{angle:<24}")
