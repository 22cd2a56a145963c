"""Computes a sensor's field of view, in which shelves and walls end every line of sight."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq_agent.apps.hall.layout import SHELVES, WALLS

if TYPE_CHECKING:
    from collections.abc import Iterator

    from flockmq_agent.apps.hall.layout import Box, Point, Pose

__all__ = ["View", "relative_to"]

ARC_STEP_RAD: Final = math.radians(15)
"""The angle between the points of an outline's arc, which is then at most 1 % short of the range."""
GRAZE_RAD: Final = 1e-4
"""The angle by which a ray passes a corner on either side."""
STRAIGHT_M: Final = 0.01
"""A point of an outline that is this near to the line between its neighbours is left out."""


class View(NamedTuple):
    """A sensor's field of view."""

    pose: Pose
    range_m: float
    angle_rad: float

    def sees(self, point: Point) -> bool:
        """Return whether a point is in the field of view, and not behind a shelf."""
        ahead, left = relative_to(self.pose, point)
        bearing = math.atan2(left, ahead)
        distance_m = math.hypot(ahead, left)
        is_within = abs(bearing) <= self.angle_rad / 2 and distance_m <= self.range_m
        return is_within and distance_m <= self._reach_m(bearing)

    def outline(self) -> list[Point]:
        """Return the polygon of all points that the sensor sees."""
        half, steps = self.angle_rad / 2, math.ceil(self.angle_rad / ARC_STEP_RAD)
        bearings = [self.angle_rad * step / steps - half for step in range(steps + 1)]
        for box in (WALLS, *SHELVES):
            for corner in set(self._corners_in_range(box)):
                ahead, left = relative_to(self.pose, corner)
                bearing = math.atan2(left, ahead)
                if abs(bearing) < half:
                    bearings += (bearing - GRAZE_RAD, bearing + GRAZE_RAD)
        x, y, heading = self.pose
        points = [(x, y)]
        for bearing in sorted(bearings):
            reach_m, angle = self._reach_m(bearing), heading + bearing
            point = x + reach_m * math.cos(angle), y + reach_m * math.sin(angle)
            if len(points) > 1 and _is_between(points[-2], points[-1], point):
                points.pop()
            points.append(point)
        return [(round(x, 2), round(y, 2)) for x, y in points]

    def _corners_in_range(self, box: Box) -> Iterator[Point]:
        """Yield the ends of those parts of a box's sides that are within range."""
        x, y, _ = self.pose
        for side in (box.south, box.north):
            for end in _ends_in_range(box.west - x, box.east - x, side - y, self.range_m):
                yield x + end, side
        for side in (box.west, box.east):
            for end in _ends_in_range(box.south - y, box.north - y, side - x, self.range_m):
                yield side, y + end

    def _reach_m(self, bearing: float) -> float:
        """Return how far the sensor sees in one direction."""
        x, y, heading = self.pose
        # A ray along an axis gets a tiny slope, which avoids a division by zero.
        ray = x, y, math.cos(heading + bearing) or 1e-12, math.sin(heading + bearing) or 1e-12
        reach_m = min(self.range_m, _crossing(WALLS, *ray)[1])
        for shelf in SHELVES:
            enters_m, leaves_m = _crossing(shelf, *ray)
            if 0 <= enters_m < min(leaves_m, reach_m):
                reach_m = enters_m
        return reach_m


def relative_to(pose: Pose, point: Point) -> Point:
    """Return how far a point is ahead of a pose, and how far to its left."""
    dx, dy, cos, sin = point[0] - pose[0], point[1] - pose[1], math.cos(pose[2]), math.sin(pose[2])
    return dx * cos + dy * sin, dy * cos - dx * sin


def _ends_in_range(low: float, high: float, offset: float, range_m: float) -> tuple[float, ...]:
    """Cut a side, which passes the sensor at an offset, to the range. Return its ends, or none if nothing is left."""
    half = math.sqrt(max(range_m**2 - offset**2, 0))
    low, high = max(low, -half), min(high, half)
    return (low, high) if low < high else ()


def _crossing(box: Box, x: float, y: float, dx: float, dy: float) -> tuple[float, float]:
    """Return where a ray enters a box and where it leaves it. It misses the box if it would leave first."""
    west, east = (box.west - x) / dx, (box.east - x) / dx
    south, north = (box.south - y) / dy, (box.north - y) / dy
    return max(min(west, east), min(south, north)), min(max(west, east), max(south, north))


def _is_between(start: Point, middle: Point, end: Point) -> bool:
    length_m = math.dist(start, end)
    along, across = relative_to((*start, math.atan2(end[1] - start[1], end[0] - start[0])), middle)
    return abs(across) < STRAIGHT_M and -STRAIGHT_M < along < length_m + STRAIGHT_M
