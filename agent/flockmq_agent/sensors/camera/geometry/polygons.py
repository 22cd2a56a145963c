"""Polygon geometry for zones, lines and masks, in fractions of the image as in device.toml.

A point is (x, y) from the top left corner. This module does no I/O.
"""

from __future__ import annotations

from itertools import combinations, pairwise
from typing import TYPE_CHECKING, Final

import numpy as np

if TYPE_CHECKING:
    from collections.abc import Sequence

    import numpy.typing as npt

    Point = tuple[float, float]

__all__ = ["POINTS_MAX", "contains_point", "cross_product", "flaw_of", "pixels_inside", "sides_of"]

POINTS_MAX: Final = 32
"""Maximum points of a polygon or line. Frigate's editor produces up to about twenty. An estimate."""


def flaw_of(points: Sequence[Point], *, is_line: bool) -> str:
    """Return what is wrong with a zone, mask or line, and the remedy; empty if nothing."""
    least = 2 if is_line else 3
    if len(points) < least:
        return f"has too few points: {len(points)}; give at least {least}"
    if len(points) > POINTS_MAX:
        return f"has {len(points)} points; give at most {POINTS_MAX}"
    for point in points:
        if not all(0 <= share <= 1 for share in point):
            return f"has the point {list(point)} outside the picture; x and y are shares from 0 to 1, from the top left"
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


def sides_of(points: Sequence[Point]) -> list[tuple[Point, Point]]:
    """Return the sides of a polygon."""
    return list(zip(points, (*points[1:], points[0]), strict=True))


def cross_product(a: Point, b: Point, c: Point) -> float:
    """Return the cross product: positive if `c` is to the right of the line from `a` to `b`, negative if left."""
    return (b[0] - a[0]) * (c[1] - a[1]) - (b[1] - a[1]) * (c[0] - a[0])


def contains_point(sides: Sequence[tuple[Point, Point]], point: Point) -> bool:
    """Return whether a point is in the polygon with these sides."""
    x, y = point
    within = False
    for (x1, y1), (x2, y2) in sides:
        if (y1 > y) != (y2 > y) and x < x1 + (y - y1) / (y2 - y1) * (x2 - x1):
            within = not within
    return within


def pixels_inside(polygon: Sequence[Point], height: int, width: int) -> npt.NDArray[np.bool_]:
    """Return which pixels of an image have their centre in a polygon, shape (height, width)."""
    y = (np.arange(height)[:, None] + 0.5) / height
    x = (np.arange(width)[None, :] + 0.5) / width
    mask = np.zeros((height, width), np.bool_)
    for (x1, y1), (x2, y2) in sides_of(polygon):
        if y1 != y2:
            mask ^= ((y1 > y) != (y2 > y)) & (x < x1 + (y - y1) / (y2 - y1) * (x2 - x1))
    return mask


def _meet(first: tuple[Point, Point], second: tuple[Point, Point], *, adjacent: bool) -> bool:
    """Return whether two sides have a common point, other than the one that adjacent sides share."""
    (a, b), (c, d) = first, second
    if adjacent:
        shared = b if b in second else a
        one, other = (a if shared == b else b), (d if shared == c else c)
        back = (one[0] - shared[0]) * (other[0] - shared[0]) + (one[1] - shared[1]) * (
            other[1] - shared[1]
        )
        return (
            cross_product(shared, one, other) == 0 and back > 0
        )  # the outline doubles back on itself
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
