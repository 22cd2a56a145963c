"""Makes the rows of `nearest` that are not objects: walls, solids and unsearched places. This module does no I/O."""

from __future__ import annotations

import heapq
import math
from operator import attrgetter
from typing import TYPE_CHECKING, TypeAlias

from flockmq_agent.world.floor.cautious import CautiousObject
from flockmq_agent.world.floor.geometry import to_pose
from flockmq_agent.world.floor.nearby import Nearby
from flockmq_agent.world.floor.objects import FloorObject
from flockmq_agent.world.floor.places import PLACE_KIND, place_id
from flockmq_agent.world.floor.plan_points import plan_points

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Iterator

    from flockmq_agent.contract.payloads.floor import Point
    from flockmq_agent.world.floor.ground import Sector
    from flockmq_agent.world.search.nearest import Place
    from flockmq_agent.world.values.floor_values import FloorMoment

Row: TypeAlias = tuple[Nearby, bool, bool]
"""What a row shows, whether this robot holds it, and whether another one does."""


def with_plan(
    objects: Iterable[Nearby], moment: FloorMoment, kinds: Collection[str], sector: Sector
) -> Iterator[Nearby]:
    """Yield objects together with the walls and solids whose nearest points are in a sector; the nearest first."""
    assert moment.pose is not None
    points = plan_points(moment.floor.hall, kinds, moment.pose[:2], sector.range_m)
    of_plan = (_fixed(moment, each.id, each.kind, each.point) for each in points)
    faced = (near for near in of_plan if sector.faces(near.ahead_m, near.left_m))
    return iter(heapq.merge(objects, faced, key=attrgetter("distance_m")))


def place_rows(moment: FloorMoment, places: Iterable[Place]) -> list[Row]:
    """Return the rows of some places."""
    return [
        (
            _fixed(moment, place_id(*each.square), PLACE_KIND, each.point),
            each.is_mine,
            each.is_taken,
        )
        for each in places
    ]


def _fixed(moment: FloorMoment, name: str, kind: str, point: Point) -> Nearby:
    """Return a point as an object that stands still, and is known exactly."""
    assert moment.pose is not None
    ahead_m, left_m = to_pose(moment.pose, *point)
    fixed = FloorObject(name, kind, moment.floor.frame, *point, 0.0, 0.0, 0.0, (), moment.now_ns)
    return Nearby(math.hypot(ahead_m, left_m), ahead_m, left_m, point, CautiousObject(fixed))
