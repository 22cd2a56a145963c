"""Plane geometry for zones and coverage, on the floor and in images.

Polygons may be concave, and their points may go either way round.
"""

from __future__ import annotations

import math
from functools import lru_cache
from itertools import combinations, pairwise
from typing import TYPE_CHECKING, Final

from flockmq_agent.world.floor.raster import bounds_of

if TYPE_CHECKING:
    from collections.abc import Sequence

    from flockmq_agent.contract.payloads.floor import Coverage, Point, Polygon, Pose

OUTLINES_MAX: Final = 128
"""Maximum polygons whose inner circle is cached: enough for the areas that the observers near a device cover."""


def from_pose(pose: Pose, ahead_m: float, left_m: float) -> Point:
    """Return the floor coordinates of a point that is given relative to a pose."""
    x, y, heading = pose
    cos, sin = math.cos(heading), math.sin(heading)
    return x + ahead_m * cos - left_m * sin, y + ahead_m * sin + left_m * cos


def to_pose(pose: Pose, x: float, y: float) -> Point:
    """Return how far a point on the floor is ahead of a pose, and to its left."""
    dx, dy, cos, sin = x - pose[0], y - pose[1], math.cos(pose[2]), math.sin(pose[2])
    return dx * cos + dy * sin, dy * cos - dx * sin


def contains(polygon: Sequence[Point], x: float, y: float) -> bool:
    """Return whether a point is in a polygon."""
    is_inside = False
    x1, y1 = polygon[-1]
    for x2, y2 in polygon:
        if (y1 > y) != (y2 > y) and x < x1 + (y - y1) / (y2 - y1) * (x2 - x1):
            is_inside = not is_inside
        x1, y1 = x2, y2
    return is_inside


def depth_in(polygon: Sequence[Point], x: float, y: float) -> float:
    """Return the distance from a point to the edge of a polygon: positive inside, and negative outside."""
    nearest = math.inf
    x1, y1 = polygon[-1]
    for x2, y2 in polygon:
        dx, dy = x2 - x1, y2 - y1
        along = ((x - x1) * dx + (y - y1) * dy) / (dx * dx + dy * dy or 1.0)
        along = min(max(along, 0.0), 1.0)
        nearest = min(nearest, math.hypot(x1 + along * dx - x, y1 + along * dy - y))
        x1, y1 = x2, y2
    return nearest if contains(polygon, x, y) else -nearest


def has_circle(polygon: Polygon, centre: Point, radius_m: float) -> bool:
    """Return True if a quick test proves that a polygon contains a circle. False is inconclusive."""
    middle, depth_m = _inner_circle(polygon)
    return math.dist(middle, centre) + radius_m <= depth_m


@lru_cache(maxsize=OUTLINES_MAX)
def _inner_circle(polygon: Polygon) -> tuple[Point, float]:
    left, bottom, right, top = bounds_of(polygon)
    middle = (left + right) / 2, (bottom + top) / 2
    return middle, depth_in(polygon, *middle)


def covers_point(coverage: Coverage, x: float, y: float, kind: str = "") -> bool:
    """Return whether an observer would detect an object of a kind at a point; without a kind, any object."""
    return (
        (not kind or not coverage.kinds or kind in coverage.kinds)
        and contains(coverage.outline, x, y)
        and not any(contains(spot, x, y) for spot in coverage.blind)
    )


def flaw_of(points: Sequence[Point], points_max: int, *, is_line: bool = False) -> str:
    """Return what is wrong with a polygon or a line, and the remedy; empty if nothing."""
    least = 2 if is_line else 3
    if len(points) < least:
        return f"has too few points: {len(points)}; give at least {least}"
    if len(points) > points_max:
        return f"has {len(points)} points; give at most {points_max}"
    sides = list(pairwise(points)) if is_line else sides_of(points)
    if any(start == end for start, end in sides):
        return "has a point twice in a row; leave one out"
    if not is_line and not any(cross_product(points[0], points[1], point) for point in points):
        return "has all its points on one straight line; move one away"
    for (i, first), (j, second) in combinations(enumerate(sides), 2):
        adjacent = j == i + 1 or (not is_line and i == 0 and j == len(sides) - 1)
        if _meet(first, second, adjacent=adjacent):
            return "crosses itself; give its points in the order in which you would draw it"
    return ""


def opened(points: Polygon) -> Polygon:
    """Return a polygon without the repetition of its first point, with which GeoJSON and drawing programs close it."""
    return points[:-1] if len(points) > 1 and points[0] == points[-1] else points


def shape_of(outline: Polygon) -> Polygon:
    """Return a polygon in centimetres' precision, in a form that depends on neither its start nor its direction."""
    points = list(dict.fromkeys((round(x, 2) + 0.0, round(y, 2) + 0.0) for x, y in outline))
    start = points.index(min(points))
    rest = points[start + 1 :] + points[:start]
    return (points[start], *min(rest, rest[::-1]))


def sides_of(points: Sequence[Point]) -> list[tuple[Point, Point]]:
    """Return the sides of a polygon."""
    return list(zip(points, (*points[1:], points[0]), strict=True))


def signed_area_m2(points: Sequence[Point]) -> float:
    """Return the area of a polygon; negative if it runs clockwise."""
    return sum(cross_product(points[0], a, b) for a, b in pairwise(points)) / 2


def cross_product(a: Point, b: Point, c: Point) -> float:
    """Return the cross product: its sign tells on which side of the line from `a` to `b` the point `c` is."""
    return (b[0] - a[0]) * (c[1] - a[1]) - (b[1] - a[1]) * (c[0] - a[0])


def _meet(first: tuple[Point, Point], second: tuple[Point, Point], *, adjacent: bool) -> bool:
    """Return whether two sides have a common point, other than the one that adjacent sides share."""
    (a, b), (c, d) = first, second
    if adjacent:
        shared = b if b in second else a
        one, other = (a if shared == b else b), (d if shared == c else c)
        back = (one[0] - shared[0]) * (other[0] - shared[0]) + (one[1] - shared[1]) * (
            other[1] - shared[1]
        )
        # The outline doubles back on itself.
        return cross_product(shared, one, other) == 0 and back > 0
    sides = (
        cross_product(a, b, c),
        cross_product(a, b, d),
        cross_product(c, d, a),
        cross_product(c, d, b),
    )
    if sides[0] * sides[1] < 0 and sides[2] * sides[3] < 0:
        return True
    touching = ((a, b, c), (a, b, d), (c, d, a), (c, d, b))
    return any(side == 0 and _is_on(*three) for side, three in zip(sides, touching, strict=True))


def _is_on(a: Point, b: Point, c: Point) -> bool:
    """Return whether `c`, which is collinear with `a` and `b`, lies between them."""
    return min(a[0], b[0]) <= c[0] <= max(a[0], b[0]) and min(a[1], b[1]) <= c[1] <= max(a[1], b[1])
