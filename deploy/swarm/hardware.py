"""A pretended rover, which drives in a circle among three rocks. `swarm run`, pytest and Compose always use it.

Write a class with the same four public methods into real_hardware.py, and boards use that instead. The agent calls
`drive` and `stop` from one thread, and meanwhile `pose` and `visible_rocks` from two more. A shared port needs a lock.
Give real motors a timeout of their own, since an agent that is killed cannot stop them.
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
SAVE_M = 1  # the rover saves its place when it stops, and whenever it has driven this far


class Rover:
    """The motors and sensors of one rover."""

    def __init__(self, name: str) -> None:
        print(
            "this rover pretends its motors and sensors; on a board, real_hardware.py replaces them"
        )
        # A real rover stays where it is while its agent restarts. This one needs a file for that.
        self._angle_file = Path(tempfile.gettempdir(), f"pretended-rover-{name}")
        try:
            self._saved_angle = float(self._angle_file.read_text())
        except (OSError, ValueError):
            # The number in a rover's name, or else its letters, spread the rovers over the circle.
            self._saved_angle = 1.25 * int(re.sub(r"\D", "", name)[-6:] or sum(name.encode()))
        # The speed, and the angle and time at which it was set. In one value, they change together for all threads.
        self._motion = 0.0, self._saved_angle, time.monotonic()

    def drive(self, speed_mps: float) -> None:
        """Set the motors' speed."""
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
        """Return the position of each rock that the rover sees, by the rock's name."""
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
        with contextlib.suppress(OSError):  # a full card must not end the drive
            self._angle_file.touch()
            with self._angle_file.open("r+") as file:
                file.write(f"{angle:<24}")
