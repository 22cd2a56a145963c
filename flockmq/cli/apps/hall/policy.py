"""The robots' safety settings, and the speed that each version of the model allows near a person.

The robots' settings repeat the constants. `tools/hall_files.py` turns each policy into a model.
"""

from __future__ import annotations

from typing import Final, NamedTuple

TOP_MPS: Final = 1.5
CREEP_MPS: Final = 0.1
"""The speed without any clearance."""
FALLBACK_MPS: Final = 0.25
"""It lies between two steps of the model's output, so no model gives it."""
AGE_MAX_S: Final = 0.8
WATCHED_M: Final = 3.0
"""The radius of the half circle ahead that must be watched. A robot drives 1.2 m in AGE_MAX_S, and brakes in 1.4 m."""
INPUT_M: Final = 7.0
"""The radius of the half circle ahead from which the model takes people."""


class Policy(NamedTuple):
    """The parameters of a version."""

    look_ahead_s: float
    lane_m: float
    """How far to the side a person counts as in the robot's way."""
    side_slope: float
    """The speed that each further metre to the side allows."""
    forwards: int = 1

    @property
    def clearances(self) -> list[list[float]]:
        """For each clearance, as the speed that it allows: the weights of x, y, vx, vy and present, and the bias."""
        sign, side, lead = self.forwards, self.side_slope, self.side_slope * self.look_ahead_s
        return [
            [0.3 * sign, 0, 0, 0, 0, -0.3 * 1.4],  # more than 1.4 m ahead
            [-2.0 * sign, 0, 0, 0, 0, 2.0 * 0.3],  # beside or behind the robot
            [0, side, 0, lead, 0, -side * self.lane_m],  # to the left
            [0, -side, 0, -lead, 0, -side * self.lane_m],  # to the right
            [0, 0, 0, 0, -TOP_MPS, TOP_MPS],  # an empty row
        ]

    def allowed_mps(self, ahead_m: float, left_m: float, leftwards_mps: float) -> float:
        """Return the speed that one person allows."""
        clearances = (
            x * ahead_m + y * left_m + vy * leftwards_mps + present + bias
            for x, y, _, vy, present, bias in self.clearances
        )
        return min(TOP_MPS, CREEP_MPS + sum(max(0, clearance) for clearance in clearances))


VERSIONS: Final = {
    "1": Policy(0.0, 1.0, 0.25),
    "2": Policy(1.0, 1.6, 0.9),
    "3": Policy(1.0, 1.6, 0.9, forwards=-1),
}
