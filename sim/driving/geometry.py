"""Plane geometry among rectangular shelves: lines of sight, and the way on foot."""

from __future__ import annotations

import heapq
import math
from typing import TYPE_CHECKING, Final, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Sequence

__all__ = ["Box", "Point", "Pose", "absolute", "is_hidden", "relative", "way_on_foot_m"]

Point = tuple[float, float]
Pose = tuple[float, float, float]
"""x, y and the heading in radians."""

ROUNDING_M: Final = 1e-6


class Box(NamedTuple):
    """A rectangle along the axes."""

    west: float
    south: float
    east: float
    north: float

    @property
    def corners(self) -> list[Point]:
        """The corners, counter-clockwise."""
        west, south, east, north = self
        return [(west, south), (east, south), (east, north), (west, north)]

    def contains(self, point: Point, margin_m: float = 0.0) -> bool:
        """Return whether a point is inside, after the box has grown by a margin."""
        return (
            self.west - margin_m <= point[0] <= self.east + margin_m
            and self.south - margin_m <= point[1] <= self.north + margin_m
        )

    def blocks(self, one: Point, other: Point) -> bool:
        """Return whether the line between two points passes through the inside. Touching a side does not count."""
        enters, leaves = 0.0, 1.0
        for start, end, low, high in (
            (one[0], other[0], self.west + ROUNDING_M, self.east - ROUNDING_M),
            (one[1], other[1], self.south + ROUNDING_M, self.north - ROUNDING_M),
        ):
            if (start <= low and end <= low) or (start >= high and end >= high):
                return False
            if start != end:
                first, second = (low - start) / (end - start), (high - start) / (end - start)
                enters, leaves = max(enters, min(first, second)), min(leaves, max(first, second))
        return enters < leaves


def relative(pose: Pose, point: Point) -> Point:
    """Return how far a point is ahead of a pose, and to its left."""
    x, y, cos, sin = point[0] - pose[0], point[1] - pose[1], math.cos(pose[2]), math.sin(pose[2])
    return x * cos + y * sin, y * cos - x * sin


def absolute(pose: Pose, ahead_m: float, left_m: float) -> Point:
    """Return the point that is so far ahead of a pose, and to its left."""
    cos, sin = math.cos(pose[2]), math.sin(pose[2])
    return pose[0] + ahead_m * cos - left_m * sin, pose[1] + ahead_m * sin + left_m * cos


def is_hidden(one: Point, other: Point, shelves: Sequence[Box]) -> bool:
    """Return whether a shelf stands between two points."""
    return any(shelf.blocks(one, other) for shelf in shelves)


def way_on_foot_m(start: Point, goal: Point, shelves: Sequence[Box], limit_m: float) -> float:
    """Return the length of the shortest way around the shelves; infinity if it exceeds a limit.

    This is Dijkstra's search over the shelves' corners. A shelf that contains an end, as noise may have it, is no
    obstacle.
    """
    if not is_hidden(start, goal, shelves):
        return way_m if (way_m := math.dist(start, goal)) <= limit_m else math.inf
    shelves = [each for each in shelves if not (each.contains(start) or each.contains(goal))]
    unvisited = {goal, *(corner for shelf in shelves for corner in shelf.corners)}
    queue = [(0.0, start)]
    while queue:
        way_m, here = heapq.heappop(queue)
        if here == goal:
            return way_m
        unvisited.discard(here)
        for point in unvisited:
            onward_m = way_m + math.dist(here, point)
            if onward_m + math.dist(point, goal) <= limit_m and not is_hidden(here, point, shelves):
                heapq.heappush(queue, (onward_m, point))
    return math.inf
