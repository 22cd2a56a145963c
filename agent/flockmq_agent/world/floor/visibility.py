"""What a sensor sees between the walls and shelves of a hall. This module does no I/O.

The view is a fan of wedges, each of which ends at one straight line. Each side that faces the sensor replaces the lines
that it is nearer than. For a sector, the fan is the coverage. Any other outline stays as it is, and gets the ground
beyond the fan as blind spots. A shelf that is lower than the sensor hides only the ground in the shadow of its top.
The result is exact. If it needs more points than a report holds, the range shrinks until it fits.
"""

from __future__ import annotations

import math
from bisect import bisect_left, bisect_right
from functools import lru_cache
from itertools import groupby, pairwise
from operator import itemgetter
from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq_agent.contract.payloads.floor import POLYGON_POINTS_MAX, Point, Polygon, Pose
from flockmq_agent.world.floor.geometry import cross_product, depth_in, from_pose, sides_of, to_pose
from flockmq_agent.world.floor.hall import Hall, Shelf, boxes_touch
from flockmq_agent.world.floor.raster import Bounds, bounds_of

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

    _Line = tuple[float, float]
    """The p and q of the line px + qy = 1, relative to the sensor."""
    _Wedge = tuple[float, float, _Line]
    """A slice of a sensor's view: its least and greatest bearing, and the line at which the view ends."""

ARC_STEP_DEG: Final = 15.0
"""The angle between the points of a sector's arc. Its polygon is then at most 1 % short of the range."""
NEAR_MAX: Final = 256
"""Maximum shelves considered for a sensor's view, which takes a few milliseconds. The view ends at the next nearest."""
ROAM_M: Final = 2.0
"""How far a sensor may move before the cached list of the shelves near it is rebuilt."""
SHRINK: Final = 0.85
"""The factor by which the range of a view with too many points shrinks in each step."""
RANGE_M_MIN: Final = 0.01
"""The least range of a sensor's view, which is the precision of coordinates. A shorter view counts as empty."""
CLEARANCE_M: Final = 0.005
"""A sensor that is nearer than this to a wall or a shelf counts as being on it."""
STEPS_OUT_M: Final = (0.02, 0.05, 0.1, 0.2, 0.3)
"""The distances at which free floor is sought around a sensor that errors of pose or plan put in a wall or a shelf."""
RAISED_STEPS_OUT_M: Final = (0.5, 0.75, 1.0)
"""Additional distances at which free floor is sought around a raised sensor that seems to be in a wall or a shelf.
Calibration locates a camera less exactly than the floor that it sees."""
SLACK_M: Final = RAISED_STEPS_OUT_M[-1]
"""The furthest that a sensor's viewpoint is moved to get it out of a wall or a shelf."""
OVERLAP_M: Final = 0.02
"""How far a covered area may reach into a wall or a shelf without getting a blind spot, to absorb rounding errors."""
SIDES_MAX: Final = POLYGON_POINTS_MAX // 2 - 4
"""Maximum edges that cast one shadow polygon; more are split. Each adds up to two points, and the far end five."""
STRAIGHT_M: Final = 1e-4
"""The tolerance for simplifying outlines: a point this near to the line through its neighbours is left out."""
SECTORS_MAX: Final = 32
"""Maximum cached view sectors and their polygons: enough for a device's sensors at each of their reduced ranges."""


class Occluders:
    """The walls and shelves of a hall, which end lines of sight. An instance is fastest for a single sensor.

    Args:
        hall: The hall.
        height_m: The sensor's height. It sees over the shelves that are lower.
    """

    def __init__(self, hall: Hall, height_m: float = 0.0) -> None:
        self.hall, self.height_m = hall, height_m
        self._near: list[tuple[Bounds, Shelf]] = []
        self._selected_for: tuple[Point, float] = (math.inf, math.inf), 0.0
        """The sensor position and range for which the cached list of nearby shelves (`_near`) was built."""
        self.visible = lru_cache(maxsize=1)(self._visible)
        """Returns a sector's unobstructed part. It caches one result, as a fixed sensor always asks the same."""
        self.shadows = lru_cache(maxsize=1)(self._shadows)
        """Returns the polygons that walls and shelves hide within an outline. It caches the last result."""

    def _visible(self, pose: Pose, range_m: float, view_deg: float) -> Polygon | None:
        """Return the part of a sector that no wall or tall shelf hides; None if the sensor is not on free ground."""
        if (sight := self._sight(pose, range_m, view_deg)) is None:
            return None
        eye, range_m, fan, _ = sight
        (x0, y0, _), cos, sin = eye, math.cos(eye[2]), math.sin(eye[2])
        while range_m >= RANGE_M_MIN:
            points = _corners(tuple(fan), has_apex=view_deg < 360)
            if 3 <= len(points) <= POLYGON_POINTS_MAX:
                return tuple([(x0 + x * cos - y * sin, y0 + x * sin + y * cos) for x, y in points])
            range_m *= SHRINK
            _cut_all(fan, _arc(range_m, view_deg))
        return None

    def _shadows(
        self, pose: Pose, outline: Polygon, spots_max: int, points_max: int
    ) -> tuple[Polygon, ...] | None:
        """Return polygons that contain the hidden ground of an outline.

        None if the sensor is not on free ground, or if no part of its view can be described within the limits.
        """
        # Whole metres, so that the shelves near a moving sensor stay selected.
        reach_m = (
            math.ceil(1.02 * max(math.dist(pose[:2], point) for point in outline)) + 3 * SLACK_M
        )
        if (sight := self._sight(pose, reach_m, 360)) is None:
            return None
        eye, range_m, fan, low = sight
        stated_outline = [to_pose(eye, *point) for point in outline]
        bounds, casting = bounds_of(stated_outline), []
        for far_m, shelf in low:
            behind = _behind_low(eye, shelf, self.height_m, reach_m)
            if shadows := [shadow for shadow in behind if boxes_touch(bounds_of(shadow), bounds)]:
                casting.append((far_m, shelf, shadows))
        while range_m >= RANGE_M_MIN:
            spots = list(_behind_fan(fan, stated_outline, reach_m))
            spots += [shadow for _, _, shadows in casting for shadow in shadows]
            if len(spots) <= spots_max and sum(map(len, spots)) <= points_max:
                return tuple([tuple([from_pose(eye, *point) for point in spot]) for spot in spots])
            # The furthest low shelves count as high first, which keeps the view along an aisle.
            low_count = max(
                int(len(casting) * SHRINK), sum(caster[0] <= SLACK_M for caster in casting)
            )
            range_m *= SHRINK if low_count == len(casting) else 1
            for _, shelf, _ in casting[low_count:]:
                _cut_all(fan, _facing(eye, shelf.outline))
            del casting[low_count:]
            _cut_all(fan, _arc(range_m, 360))
        return None

    def _sight(self, pose: Pose, range_m: float, view_deg: float) -> _Sight | None:
        near = self._nearest_first(pose[:2], range_m)
        range_m = near[NEAR_MAX][0] if len(near) > NEAR_MAX else range_m
        near = near[:NEAR_MAX]
        high = [(far_m, shelf.outline) for far_m, shelf in near if shelf.height_m >= self.height_m]
        eye = self._eye(pose, [solid for far_m, solid in high if far_m <= 2 * SLACK_M])
        if eye is None:
            return None
        range_m -= math.dist(eye[:2], pose[:2])
        if range_m < RANGE_M_MIN:
            return None
        sides = [side for _, solid in high for side in _facing(eye, solid)]
        if self.hall.walls:
            sides += _facing(eye, self.hall.walls, is_hollow=True)
        fan = [*_arc(range_m, view_deg)]
        _cut_all(fan, (side for side in sides if math.hypot(*side[2]) * range_m > 1))
        return _Sight(
            eye, range_m, fan, [pair for pair in near if pair[1].height_m < self.height_m]
        )

    def _nearest_first(self, place: Point, range_m: float) -> list[tuple[float, Shelf]]:
        """Return the shelves that may be within range, each with a lower bound of its distance."""
        (x, y), (centre, selected_m) = place, self._selected_for
        if math.dist(place, centre) > ROAM_M or range_m != selected_m:
            half_m = range_m + ROAM_M
            shelves = self.hall.shelves_in((x - half_m, y - half_m, x + half_m, y + half_m))
            boxed = [(bounds_of(shelf.outline), shelf) for shelf in shelves]
            ranked = sorted(((_distance_m(pair[0], x, y), pair) for pair in boxed), key=_first)
            reach_m = ranked[NEAR_MAX][0] + 2 * ROAM_M if len(ranked) > NEAR_MAX else math.inf
            self._near = [pair for far_m, pair in ranked if far_m <= reach_m]
            self._selected_for = place, range_m
        near = ((_distance_m(bounds, x, y), shelf) for bounds, shelf in self._near)
        return sorted((pair for pair in near if pair[0] < range_m), key=_first)

    def _eye(self, pose: Pose, solids: list[Polygon]) -> Pose | None:
        """Return the sensor's pose, moved to the nearest free ground if needed; None if there is none nearby."""
        walls = self.hall.walls
        for step_m in (0.0, *STEPS_OUT_M, *(RAISED_STEPS_OUT_M if self.height_m else ())):
            for eighths in (0, 1, -1, 2, -2, 3, -3, 4):
                x, y = from_pose((*pose[:2], pose[2] + eighths * math.tau / 8), step_m, 0.0)
                is_in_hall = not walls or depth_in(walls, x, y) > CLEARANCE_M
                if is_in_hall and all(depth_in(solid, x, y) < -CLEARANCE_M for solid in solids):
                    return x, y, pose[2]
        return None


def sector_outline(pose: Pose, range_m: float, view_deg: float) -> Polygon:
    """Return the polygon of a sector in which nothing blocks the view."""
    corners = _corners(_arc(range_m, view_deg), has_apex=view_deg < 360)
    return tuple([from_pose(pose, *corner) for corner in corners])


class _Sight(NamedTuple):
    eye: Pose
    range_m: float
    """The distance from the sensor up to which all shelves were taken into account."""
    fan: list[_Wedge]
    """The visible area as wedges around the sensor, each ending at a wall, a tall shelf or `range_m`."""
    low: list[tuple[float, Shelf]]


_first: Final = itemgetter(0)


def _distance_m(bounds: Bounds, x: float, y: float) -> float:
    west, south, east, north = bounds
    return math.hypot(
        west - x if x < west else x - east if x > east else 0.0,
        south - y if y < south else y - north if y > north else 0.0,
    )


@lru_cache(maxsize=SECTORS_MAX)
def _arc(range_m: float, view_deg: float) -> tuple[_Wedge, ...]:
    """Return the fan of wedges for an unobstructed sector."""
    steps, wedges = math.ceil(view_deg / ARC_STEP_DEG), []
    bearings = (math.radians(view_deg * (step / steps - 0.5)) for step in range(steps + 1))
    for start, end in pairwise(bearings):
        middle, chord_m = (start + end) / 2, range_m * math.cos((end - start) / 2)
        wedges.append((start, end, (math.cos(middle) / chord_m, math.sin(middle) / chord_m)))
    return tuple(wedges)


def _facing(eye: Pose, polygon: Polygon, *, is_hollow: bool = False) -> Iterator[_Wedge]:
    """Return the sides at which a line of sight enters a polygon, or leaves a hollow one."""
    (x0, y0, _), cos, sin = eye, math.cos(eye[2]), math.sin(eye[2])
    points = [
        ((x - x0) * cos + (y - y0) * sin, (y - y0) * cos - (x - x0) * sin) for x, y in polygon
    ]
    sides = sides_of(points)
    if (sum([ax * by - ay * bx for (ax, ay), (bx, by) in sides]) > 0) != is_hollow:
        sides = [(b, a) for a, b in sides]
    return _wedges(sides)


def _wedges(sides: list[tuple[Point, Point]]) -> Iterator[_Wedge]:
    """Yield a wedge for each side that runs counter-clockwise around the sensor."""
    for (ax, ay), (bx, by) in sides:
        if (cross := ax * by - ay * bx) > STRAIGHT_M**2:
            start, end = math.atan2(ay, ax), math.atan2(by, bx)
            line = (by - ay) / cross, (ax - bx) / cross
            if start - end > math.pi / 2:  # the side passes behind the sensor
                yield start, math.pi, line
                start = -math.pi
            yield start, end, line


def _cut_all(fan: list[_Wedge], wedges: Iterable[_Wedge]) -> None:
    for wedge in wedges:
        _cut(fan, *wedge)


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
        # The part that the last step has given to the same line is extended, which keeps the fan short.
        if high == old_end and index + 1 < len(fan) and fan[index + 1][2] is line:
            high = old_end = fan.pop(index + 1)[1]
        parts = (old_start, low, old), (low, high, line), (high, old_end, old)
        fan[index : index + 1] = [wedge for wedge in parts if wedge[0] < wedge[1]]


@lru_cache(maxsize=SECTORS_MAX)
def _corners(fan: tuple[_Wedge, ...], *, has_apex: bool) -> tuple[Point, ...]:
    """Return the polygon of a sensor's view, relative to the sensor. If unobstructed, it is equal at all poses."""
    points = _outline(fan, has_apex=has_apex)
    return tuple(points[:-1] if math.dist(points[0], points[-1]) < STRAIGHT_M else points)


def _outline(fan: Sequence[_Wedge], *, has_apex: bool) -> list[Point]:
    """Return the corners of some wedges, relative to the sensor."""
    points = [(0.0, 0.0)] if has_apex else []
    for start, end, (p, q) in fan:
        for bearing in (start, end):
            cos, sin = math.cos(bearing), math.sin(bearing)
            point = cos / (p * cos + q * sin), sin / (p * cos + q * sin)
            if points and math.dist(points[-1], point) < STRAIGHT_M:
                continue
            while len(points) > 1 and _is_straight(points[-2], points[-1], point):
                points.pop()
            points.append(point)
    return points


def _is_straight(start: Point, middle: Point, end: Point) -> bool:
    return abs(cross_product(start, end, middle)) <= STRAIGHT_M * max(
        math.dist(start, end), STRAIGHT_M
    )


def _behind_fan(
    fan: list[_Wedge], stated_outline: list[Point], reach_m: float
) -> Iterator[list[Point]]:
    """Yield polygons over the parts of `stated_outline` outside the visible area `fan`, all relative to the sensor."""
    hiding: set[int] = set()
    sides = [
        (a, b) if cross_product((0, 0), a, b) > 0 else (b, a) for a, b in sides_of(stated_outline)
    ]
    for start, end, (p, q) in _wedges(sides):
        for index in range(
            max(bisect_right(fan, start, key=_first) - 1, 0), bisect_left(fan, end, key=_first)
        ):
            low, high, line = fan[index]
            for bearing in (max(start, low), min(end, high)):
                cos, sin = math.cos(bearing), math.sin(bearing)
                ratio = 1 + OVERLAP_M * math.hypot(*line)
                if line[0] * cos + line[1] * sin > ratio * (p * cos + q * sin):
                    hiding.add(index)
    for hides, group in groupby(range(len(fan)), hiding.__contains__):
        wedges = _joined(fan[index] for index in group) if hides else []
        for first in range(0, len(wedges), SIDES_MAX):
            run = wedges[first : first + SIDES_MAX]
            start, end = run[0][0], run[-1][1]
            steps = math.ceil((end - start) / (math.pi / 2))
            far_m = 1.01 * reach_m / math.cos((end - start) / steps / 2)
            bearings = (end - (end - start) * step / steps for step in range(steps + 1))
            far = [(far_m * math.cos(bearing), far_m * math.sin(bearing)) for bearing in bearings]
            yield _outline(run, has_apex=False) + far


def _joined(wedges: Iterable[_Wedge]) -> list[_Wedge]:
    """Return consecutive wedges, with those joined that end at the same line."""
    runs = (list(run) for _, run in groupby(wedges, itemgetter(2)))
    return [(run[0][0], run[-1][1], run[0][2]) for run in runs]


def _behind_low(eye: Pose, shelf: Shelf, height_m: float, reach_m: float) -> Iterator[list[Point]]:
    """Yield the ground between the far sides of a low shelf and the shadow of its top, relative to the sensor."""
    points = [to_pose(eye, *point) for point in shelf.outline]
    if sum(cross_product((0, 0), a, b) for a, b in sides_of(points)) < 0:
        points.reverse()
    sides = [(cross_product((0, 0), a, b) > 0, a, b) for a, b in sides_of(points)]
    first = next((number for number, side in enumerate(sides) if not side[0]), 0)
    # A shelf that is almost as high as the sensor has an endless shadow, and coordinates have a limit.
    scale = min(height_m / (height_m - shelf.height_m), reach_m / STEPS_OUT_M[0])
    for is_far, group in groupby(sides[first:] + sides[:first], _first):
        run = list(group) if is_far else []
        for start in range(0, len(run), SIDES_MAX):
            chain = [run[start][1], *(side[2] for side in run[start : start + SIDES_MAX])]
            yield chain + [(scale * x, scale * y) for x, y in reversed(chain)]
