"""Intersects two polygons, of which either may be concave. This module does no I/O.

One is clipped to the convex hull of the other (Sutherland-Hodgman). The *pockets* between that hull and its polygon are
returned separately, since a coverage has a single outline, but can have blind spots.
"""

from __future__ import annotations

from functools import lru_cache
from itertools import pairwise
from typing import TYPE_CHECKING, Final

from flockmq_agent.contract.payloads.floor import POLYGON_POINTS_MAX
from flockmq_agent.world.floor.geometry import contains, cross_product, sides_of, signed_area_m2
from flockmq_agent.world.floor.hall import boxes_touch
from flockmq_agent.world.floor.raster import bounds_of

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from flockmq_agent.contract.payloads.floor import Point, Polygon

AREA_M2_MIN: Final = 1e-4
"""A smaller area is empty, since coordinates have a precision of a centimetre."""
RESULTS_MAX: Final = 32
"""Maximum cached intersections: a fixed observer repeats up to four in every scan."""


@lru_cache(maxsize=RESULTS_MAX)
def clipped(outline: Polygon, limit: Polygon) -> tuple[Polygon, tuple[Polygon, ...]]:
    """Return the part of an outline within a limit: a polygon, and further ones that must be subtracted from it.

    The first is empty if nothing is left. If it needs more points than a report holds, it loses its smallest corners.
    """
    if signed_area_m2(limit) < 0:
        limit = limit[::-1]
    hull, points = _hull(limit), list(outline)
    for start, end in sides_of([limit[index] for index in hull]):
        points = _left_of(points, start, end)
        if not points:
            return (), ()
    while len(points) > POLYGON_POINTS_MAX:
        points = _with_fewer_corners(points)
    if len(hull) < 3 or not points or abs(signed_area_m2(points)) < AREA_M2_MIN:
        return (), ()
    bounds = bounds_of(points)
    pockets = (each for each in _pockets(limit, hull) if boxes_touch(bounds_of(each), bounds))
    return tuple(points), tuple(pockets)


def _hull(polygon: Polygon) -> list[int]:
    """Return the indices of the corners of a polygon's convex hull, counter-clockwise (Andrew's monotone chain)."""

    def half(indices: Iterable[int]) -> list[int]:
        chain: list[int] = []
        for index in indices:
            while (
                len(chain) > 1
                and cross_product(polygon[chain[-2]], polygon[chain[-1]], polygon[index]) <= 0
            ):
                chain.pop()
            chain.append(index)
        return chain[:-1]

    order = sorted(range(len(polygon)), key=polygon.__getitem__)
    return half(order) + half(reversed(order))


def _pockets(polygon: Polygon, hull: list[int]) -> Iterator[Polygon]:
    """Yield the areas between a counter-clockwise polygon and its hull.

    Each has one more corner outside the hull, so that rounding leaves no strip along the hull uncovered.
    """
    ordered = sorted(hull)
    for first, last in pairwise([*ordered, ordered[0] + len(polygon)]):
        chain = (polygon * 2)[first : last + 1]
        if abs(signed_area_m2(chain)) >= AREA_M2_MIN:
            (x1, y1), (x2, y2) = chain[0], chain[-1]
            yield (*chain, ((x1 + x2 + y2 - y1) / 2, (y1 + y2 + x1 - x2) / 2))


def _left_of(points: list[Point], start: Point, end: Point) -> list[Point]:
    """Return the part of a polygon to the left of a line."""
    (x0, y0), dx, dy = start, end[0] - start[0], end[1] - start[1]
    offsets = [dx * (y - y0) - dy * (x - x0) for x, y in points]
    if min(offsets) >= 0:
        return points
    kept, (x1, y1), before = [], points[-1], offsets[-1]
    for (x2, y2), offset in zip(points, offsets, strict=True):
        if before * offset < 0:
            share = before / (before - offset)
            kept.append((x1 + (x2 - x1) * share, y1 + (y2 - y1) * share))
        if offset >= 0:
            kept.append((x2, y2))
        x1, y1, before = x2, y2, offset
    return kept


def _with_fewer_corners(points: list[Point]) -> list[Point]:
    """Cut off a polygon's smallest convex corners, which adds no ground. Return nothing if it has no such corner."""
    count, sign = len(points), 1 if signed_area_m2(points) > 0 else -1
    corners = [(points[n - 1], points[n], points[(n + 1) % count]) for n in range(count)]
    cut: set[int] = set()
    for size, n in sorted((sign * cross_product(*each), n) for n, each in enumerate(corners)):
        if count - len(cut) <= POLYGON_POINTS_MAX:
            break
        if size >= 0 and cut.isdisjoint(((n - 1) % count, (n + 1) % count)):
            left, bottom, right, top = bounds_of(corner := corners[n])
            near = [(x, y) for x, y in points if left <= x <= right and bottom <= y <= top]
            if not any(contains(corner, *point) for point in near if point not in corner):
                cut.add(n)
    return [point for n, point in enumerate(points) if n not in cut] if cut else []
