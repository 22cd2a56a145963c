"""Computes a sensor's field of view, in which shelves and walls end every line of sight, and ways around shelves."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, NamedTuple

from flockmq.cli.apps.hall.layout import SHELVES, WALLS, Box
from flockmq_agent.world.floor.geometry import to_pose

if TYPE_CHECKING:
    from flockmq.cli.apps.hall.layout import Point, Pose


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


def way_m(start: Point, end: Point, range_m: float) -> float:
    """Return the length of the shortest way around the shelves; infinity if it is longer than a range."""
    corners = (corner for shelf in SHELVES for corner in shelf.corners if WALLS.has(corner, 0))
    ahead = {
        corner for corner in corners if math.dist(start, corner) + math.dist(corner, end) <= range_m
    }
    ways_m = {start: 0.0}
    while ways_m:  # Dijkstra's algorithm
        here = min(ways_m, key=ways_m.__getitem__)
        here_m = ways_m.pop(here)
        if here == end:
            return here_m if here_m <= range_m else math.inf
        ahead.discard(here)
        for there in (end, *ahead):
            there_m = here_m + math.dist(here, there)
            if there_m < ways_m.get(there, math.inf) and _is_free(here, there):
                ways_m[there] = there_m
    return math.inf


def _is_free(start: Point, end: Point) -> bool:
    """Return whether a straight line crosses no shelf. It may run along one."""
    line = *start, end[0] - start[0] or 1e-12, end[1] - start[1] or 1e-12
    for west, south, east, north in SHELVES:
        enters, leaves = _crossing(Box(west + 1e-6, south + 1e-6, east - 1e-6, north - 1e-6), *line)
        if max(enters, 0) < min(leaves, 1):
            return False
    return True


def _crossing(box: Box, x: float, y: float, dx: float, dy: float) -> tuple[float, float]:
    """Return where a ray enters a box and where it leaves it. It misses the box if it would leave first."""
    west, east = (box.west - x) / dx, (box.east - x) / dx
    south, north = (box.south - y) / dy, (box.north - y) / dy
    return max(min(west, east), min(south, north)), min(max(west, east), max(south, north))
