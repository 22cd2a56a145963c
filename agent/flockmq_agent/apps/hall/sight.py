"""Computes a sensor's field of view, in which shelves and walls end every line of sight."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, NamedTuple

from flockmq_agent.apps.hall.layout import SHELVES, WALLS
from flockmq_agent.world.floor.geometry import to_pose

if TYPE_CHECKING:
    from flockmq_agent.apps.hall.layout import Box, Point, Pose

__all__ = ["View"]


class View(NamedTuple):
    """A sensor's field of view."""

    pose: Pose
    range_m: float
    angle_rad: float
    walls: Box = WALLS
    shelves: tuple[Box, ...] = SHELVES

    def sees(self, point: Point) -> bool:
        """Return whether a point is in the field of view, and not behind a shelf."""
        ahead, left = to_pose(self.pose, *point)
        bearing = math.atan2(left, ahead)
        distance_m = math.hypot(ahead, left)
        is_within = abs(bearing) <= self.angle_rad / 2 and distance_m <= self.range_m
        return is_within and distance_m <= self._reach_m(bearing)

    def _reach_m(self, bearing: float) -> float:
        """Return how far the sensor sees in one direction."""
        x, y, heading = self.pose
        # A ray along an axis gets a tiny slope, which avoids a division by zero.
        ray = x, y, math.cos(heading + bearing) or 1e-12, math.sin(heading + bearing) or 1e-12
        reach_m = min(self.range_m, _crossing(self.walls, *ray)[1])
        for shelf in self.shelves:
            enters_m, leaves_m = _crossing(shelf, *ray)
            if 0 <= enters_m < min(leaves_m, reach_m):
                reach_m = enters_m
        return reach_m


def _crossing(box: Box, x: float, y: float, dx: float, dy: float) -> tuple[float, float]:
    """Return where a ray enters a box and where it leaves it. It misses the box if it would leave first."""
    west, east = (box.west - x) / dx, (box.east - x) / dx
    south, north = (box.south - y) / dy, (box.north - y) / dy
    return max(min(west, east), min(south, north)), min(max(west, east), max(south, north))
