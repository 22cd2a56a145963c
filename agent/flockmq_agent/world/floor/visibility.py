"""The visibility polygon: the part of a sensor's sector that walls and solids do not hide.

The view is a fan of wedges, each of which ends at one straight line. It begins with the chords of the sector's arc, and
each side that faces the sensor replaces the lines that it is nearer than. The result is exact. If it needs more points
than a report holds, the range shrinks until it fits. This module does no I/O.
"""

from __future__ import annotations

import math
from bisect import bisect_left, bisect_right
from itertools import pairwise
from operator import itemgetter
from typing import TYPE_CHECKING, Final

from flockmq_agent.contract.payloads.floor import POLYGON_POINTS_MAX
from flockmq_agent.world.floor.geometry import cross_product, depth_in, from_pose, sides_of

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from flockmq_agent.contract.payloads.floor import Point, Polygon, Pose

    _Line = tuple[float, float]
    """The p and q of the line px + qy = 1, relative to the sensor."""
    _Wedge = tuple[float, float, _Line]
    """The least and the greatest bearing, and the line that ends the view between them."""

__all__ = ["Occluders"]

ARC_STEP_DEG: Final = 15.0
"""The angle between the points of a sector's arc. Its polygon is then at most 1 % short of the range."""
NEAR_MAX: Final = 256
"""The most solids that a view considers, which takes a few milliseconds. The view ends at the next one."""
ROAM_M: Final = 2.0
"""How far a sensor may move until the solids near it are selected again."""
SHRINK: Final = 0.85
"""The factor by which the range of a view with too many points shrinks in each step."""
RANGE_M_MIN: Final = 0.01
"""A view that has shrunk below the precision of coordinates is none."""
CLEARANCE_M: Final = 0.005
"""A sensor that is nearer to a side is on it."""
STEPS_OUT_M: Final = (0.02, 0.05, 0.1, 0.2, 0.3)
"""How far from a sensor on a wall or a shelf free ground is sought, to allow for the errors of pose and plan."""
STRAIGHT_M: Final = 1e-4
"""A point this near to the line through its neighbours is left out."""


class Occluders:
    """The walls and solids of a floor, which end every line of sight. An instance is fastest for a single sensor.

    Args:
        walls: The outline of the hall, if it has one.
        solids: Polygons that nobody sees through. They may touch and overlap.
    """

    def __init__(self, walls: Polygon | None, solids: Iterable[Polygon]) -> None:
        self._walls = walls
        self._solids = [(_bounds(each), each) for each in solids]
        self._near = self._solids
        self._selected_for: tuple[Point, float] = (math.inf, math.inf), 0.0
        """The place and range for which `_near` holds."""
        self._last: tuple[object, Polygon | None] = None, None
        """The last question and its answer, since a fixed sensor asks the same after each scan."""

    def visible(self, pose: Pose, range_m: float, view_deg: float) -> Polygon | None:
        """Return what a sensor sees of a sector; None if it is inside a solid or outside of the walls."""
        if self._last[0] != (question := (pose, range_m, view_deg)):
            self._last = question, self._visible(*question)
        return self._last[1]

    def _visible(self, pose: Pose, range_m: float, view_deg: float) -> Polygon | None:
        near = self._nearest_first(pose[:2], range_m)
        eye = self._eye(pose, [each for far_m, each in near if far_m <= 2 * STEPS_OUT_M[-1]])
        if eye is None:
            return None
        range_m = near[NEAR_MAX][0] if len(near) > NEAR_MAX else range_m
        range_m -= math.dist(eye[:2], pose[:2])
        fan: list[_Wedge] = [(-math.radians(view_deg / 2), math.radians(view_deg / 2), (0.0, 0.0))]
        wedges = [each for _, solid in near[:NEAR_MAX] for each in _facing(eye, solid)]
        if self._walls:
            wedges += _facing(eye, self._walls, is_hollow=True)
        for wedge in wedges:
            _cut(fan, *wedge)
        while range_m >= RANGE_M_MIN:
            for wedge in _arc(range_m, view_deg):
                _cut(fan, *wedge)
            points = _outline(fan, has_apex=view_deg < 360)
            if 3 <= len(points) <= POLYGON_POINTS_MAX:
                return tuple([from_pose(eye, *each) for each in points])
            range_m *= SHRINK
        return None

    def _nearest_first(self, place: Point, range_m: float) -> list[tuple[float, Polygon]]:
        """Return the solids that may be within range, each with a distance that it is no nearer than."""
        (x, y), (centre, selected_m) = place, self._selected_for
        if math.dist(place, centre) > ROAM_M or range_m != selected_m:
            ranked = [(_distance_m(each[0], x, y), each) for each in self._solids]
            ranked = sorted((each for each in ranked if each[0] <= range_m + ROAM_M), key=_first)
            reach_m = ranked[NEAR_MAX][0] + 2 * ROAM_M if len(ranked) > NEAR_MAX else math.inf
            self._near = [each for far_m, each in ranked if far_m <= reach_m]
            self._selected_for = place, range_m
        near = ((_distance_m(bounds, x, y), solid) for bounds, solid in self._near)
        return sorted((each for each in near if each[0] < range_m), key=_first)

    def _eye(self, pose: Pose, solids: list[Polygon]) -> Pose | None:
        """Return the pose itself if it is on free ground, or else the nearest that is."""
        for step_m in (0.0, *STEPS_OUT_M):
            for eighths in (0, 1, -1, 2, -2, 3, -3, 4):
                x, y = from_pose((*pose[:2], pose[2] + eighths * math.tau / 8), step_m, 0.0)
                is_in_hall = not self._walls or depth_in(self._walls, x, y) > CLEARANCE_M
                if is_in_hall and all(depth_in(each, x, y) < -CLEARANCE_M for each in solids):
                    return x, y, pose[2]
        return None


_first: Final = itemgetter(0)


def _bounds(polygon: Polygon) -> tuple[float, float, float, float]:
    xs, ys = zip(*polygon, strict=True)
    return min(xs), min(ys), max(xs), max(ys)


def _distance_m(bounds: tuple[float, float, float, float], x: float, y: float) -> float:
    west, south, east, north = bounds
    return math.hypot(
        west - x if x < west else x - east if x > east else 0.0,
        south - y if y < south else y - north if y > north else 0.0,
    )


def _arc(range_m: float, view_deg: float) -> Iterator[_Wedge]:
    steps = math.ceil(view_deg / ARC_STEP_DEG)
    bearings = (math.radians(view_deg * (step / steps - 0.5)) for step in range(steps + 1))
    for start, end in pairwise(bearings):
        middle, chord_m = (start + end) / 2, range_m * math.cos((end - start) / 2)
        yield start, end, (math.cos(middle) / chord_m, math.sin(middle) / chord_m)


def _facing(eye: Pose, polygon: Polygon, *, is_hollow: bool = False) -> Iterator[_Wedge]:
    """Yield the sides at which a line of sight enters a polygon, or leaves a hollow one."""
    (x0, y0, _), cos, sin = eye, math.cos(eye[2]), math.sin(eye[2])
    points = [
        ((x - x0) * cos + (y - y0) * sin, (y - y0) * cos - (x - x0) * sin) for x, y in polygon
    ]
    sides = sides_of(points)
    if (sum([ax * by - ay * bx for (ax, ay), (bx, by) in sides]) > 0) != is_hollow:
        sides = [(b, a) for a, b in sides]
    for (ax, ay), (bx, by) in sides:
        if (cross := ax * by - ay * bx) > STRAIGHT_M**2:
            start, end = math.atan2(ay, ax), math.atan2(by, bx)
            line = (by - ay) / cross, (ax - bx) / cross
            if start - end > math.pi / 2:  # the side passes behind the sensor
                yield start, math.pi, line
                start = -math.pi
            yield start, end, line


def _cut(fan: list[_Wedge], start: float, end: float, line: _Line) -> None:
    """End the view at a line between two bearings, wherever it reaches further."""
    first = max(bisect_right(fan, start, key=_first) - 1, 0)
    for index in reversed(range(first, bisect_left(fan, end, key=_first))):
        old_start, old_end, old = fan[index]
        low, high = max(start, old_start), min(end, old_end)
        # At each bearing, p cos + q sin is the inverse of a line's distance.
        p, q = line[0] - old[0], line[1] - old[1]
        is_nearer_low = p * math.cos(low) + q * math.sin(low) > 0
        is_nearer_high = p * math.cos(high) + q * math.sin(high) > 0
        if low >= high or not (is_nearer_low or is_nearer_high):
            continue
        if is_nearer_low != is_nearer_high:
            middle = (low + high) / 2
            crossing = middle + math.remainder(math.atan2(-p, q) - middle, math.pi)
            crossing = min(max(crossing, low), high)
            low, high = (low, crossing) if is_nearer_low else (crossing, high)
        parts = (old_start, low, old), (low, high, line), (high, old_end, old)
        fan[index : index + 1] = [each for each in parts if each[0] < each[1]]


def _outline(fan: list[_Wedge], *, has_apex: bool) -> list[Point]:
    """Return the corners of a fan, relative to the sensor."""
    points = [(0.0, 0.0)] if has_apex else []
    for start, end, (p, q) in fan:
        for bearing in (start, end):
            cos, sin = math.cos(bearing), math.sin(bearing)
            point = cos / (p * cos + q * sin), sin / (p * cos + q * sin)
            while len(points) > 1 and _is_straight(points[-2], points[-1], point):
                points.pop()
            points.append(point)
    return points[:-1] if math.dist(points[0], points[-1]) < STRAIGHT_M else points


def _is_straight(start: Point, middle: Point, end: Point) -> bool:
    return abs(cross_product(start, end, middle)) <= STRAIGHT_M * max(
        math.dist(start, end), STRAIGHT_M
    )
