"""The hall, in metres from its south-west corner: shelves, the robots' lanes, the people's walkway and the cameras.

Each robot shuttles along a lane between two rows of shelves. People walk around the middle block of shelves, so they
cross every lane twice, each time from behind a shelf. The two cameras look along the walkway from opposite corners.
"""

from __future__ import annotations

import math
from typing import Final, NamedTuple, TypeAlias

Point: TypeAlias = tuple[float, float]
Pose: TypeAlias = tuple[float, float, float]
"""x, y, and the heading in radians."""


class Box(NamedTuple):
    """A rectangle along the axes."""

    west: float
    south: float
    east: float
    north: float

    @property
    def corners(self) -> tuple[Point, ...]:
        """The corners, counter-clockwise from the south-west."""
        west, south, east, north = self
        return (west, south), (east, south), (east, north), (west, north)

    def has(self, point: Point, margin_m: float) -> bool:
        """Return whether a point is inside, after each side was moved outwards by a margin."""
        x, y = point
        return max(self.west - x, x - self.east, self.south - y, y - self.north) < margin_m


SITE: Final = "hall"
WALLS: Final = Box(0, 0, 30, 19)
SHELVES: Final = tuple(
    Box(west, south, east, north)
    for west, east in ((0, 9.2), (10.8, 19.2), (20.8, 30))
    for south, north in ((2, 4), (6, 8.5), (10.5, 13), (15, 17))
)
WALKWAY: Final = Box(10, 1.2, 20, 17.8)
"""The middle line of the people's round."""
LANES: Final = {"robot-1": 5.0, "robot-2": 9.5, "robot-3": 14.0}
"""The y of each robot's lane."""
LANE_ENDS_M: Final = (1.5, 28.5)
CAMERAS: Final[dict[str, Pose]] = {
    "camera-1": (9.4, 0.2, math.radians(45)),
    "camera-2": (20.6, 18.8, math.radians(-135)),
}
"""The pose of each camera, which its device.toml repeats."""
ROBOTS: Final = tuple(LANES)
DEVICES: Final = (*CAMERAS, *ROBOTS)
"""All devices, in the order of their ports."""
