"""Finds the points of a floor plan's walls and solids that are nearest to a robot. This module does no I/O."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq_agent.world.floor.geometry import sides_of
from flockmq_agent.world.floor.hall import TILE_M

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator

    from flockmq_agent.contract.payloads.floor import Point, Polygon
    from flockmq_agent.world.floor.hall import Hall

WALL: Final = "wall"
SOLID: Final = "solid"
PLAN_KINDS: Final = frozenset({WALL, SOLID})


class PlanPoint(NamedTuple):
    """The nearest point of one wall or solid."""

    distance_m: float
    id: str
    kind: str
    point: Point


def plan_points(
    hall: Hall, kinds: Collection[str], origin: Point, range_m: float
) -> Iterator[PlanPoint]:
    """Yield the walls and solids within a range, the nearest first. Solids cost no time until they are needed."""
    points = list(_of_walls(hall.walls, origin)) if hall.walls and WALL in kinds else []
    unseen = len(hall.shelves) if SOLID in kinds else 0
    (x, y), radius_m, seen = origin, TILE_M / 4, set[int]()
    while True:
        box = x - radius_m, y - radius_m, x + radius_m, y + radius_m
        for number in set(hall.numbers_in(box)) - seen if unseen else ():
            sides = sides_of(hall.shelves[number].outline)
            distance_m, _, point = min(_nearest_on(side, origin) for side in sides)
            points.append(PlanPoint(distance_m, f"{SOLID}-{number + 1}", SOLID, point))
            seen.add(number)
            unseen -= 1
        clear_m = min(radius_m, range_m) if unseen else range_m
        points.sort(reverse=True)
        while points and points[-1].distance_m <= clear_m:
            yield points.pop()
        if clear_m == range_m:
            return
        radius_m *= 2


def _of_walls(walls: Polygon, origin: Point) -> Iterator[PlanPoint]:
    """Yield each point that is nearer than its surroundings, so that a bent wall or a corner is one row."""
    nearest = [_nearest_on(side, origin) for side in sides_of(walls)]
    for number, (distance_m, along, point) in enumerate(nearest):
        if 0 < along < 1 or (along == 0 and nearest[number - 1][1] == 1):
            yield PlanPoint(distance_m, f"{WALL}-{number + 1}", WALL, point)


def _nearest_on(side: tuple[Point, Point], origin: Point) -> tuple[float, float, Point]:
    """Return the distance to a side, how far along it the nearest point is from 0 to 1, and that point."""
    (x1, y1), (x2, y2) = side
    dx, dy = x2 - x1, y2 - y1
    along = ((origin[0] - x1) * dx + (origin[1] - y1) * dy) / (dx * dx + dy * dy or 1.0)
    along = min(max(along, 0.0), 1.0)
    point = x1 + along * dx, y1 + along * dy
    return math.dist(point, origin), along, point
