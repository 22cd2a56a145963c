"""A pretended rover, which drives in a circle among three rocks. Replace this file with your motors and sensors.

The agent calls these methods in its event loop, so they must return quickly. Give real motors a timeout of their own,
since an agent that is killed cannot stop them.
"""

import math
import re
import tempfile
import time
from pathlib import Path

ROCKS = {"a": (7.5, 0), "b": (-2, 4), "c": (-3, -7)}
RADIUS_M = 6
SIGHT_M = 3


class Rover:
    """The motors and sensors of one rover."""

    def __init__(self, name: str) -> None:
        self._speed_mps = 0.0
        self._moved_at_s = time.monotonic()
        # A real rover stays where it is while its agent restarts. This one needs a file for that.
        self._angle_file = Path(tempfile.gettempdir(), f"pretended-rover-{name}")
        try:
            self._angle = float(self._angle_file.read_text())
        except (OSError, ValueError):
            # The number in a rover's name, or else its letters, spread the rovers over the circle.
            self._angle = 1.25 * int(re.sub(r"\D", "", name)[-6:] or sum(name.encode()))

    def drive(self, speed_mps: float) -> None:
        """Set the motors' speed."""
        self._move()
        self._speed_mps = speed_mps

    def stop(self) -> None:
        """Stop the motors."""
        self.drive(0.0)

    def pose(self) -> dict[str, float]:
        """Return the rover's position on the map, its heading and its speed."""
        x_m, y_m = self._move()
        self._angle_file.write_text(str(self._angle))
        heading_rad = (self._angle + math.pi / 2) % math.tau
        return {"x_m": x_m, "y_m": y_m, "heading_rad": heading_rad, "speed_mps": self._speed_mps}

    def visible_rocks(self) -> dict[str, tuple[float, float]]:
        """Return the position of each rock that the rover sees, by the rock's name."""
        position = self._move()
        return {name: rock for name, rock in ROCKS.items() if math.dist(position, rock) < SIGHT_M}

    def _move(self) -> tuple[float, float]:
        """Advance by the distance driven since the last call, and return the new position."""
        now_s = time.monotonic()
        self._angle += self._speed_mps * (now_s - self._moved_at_s) / RADIUS_M
        self._moved_at_s = now_s
        return RADIUS_M * math.cos(self._angle), RADIUS_M * math.sin(self._angle)
