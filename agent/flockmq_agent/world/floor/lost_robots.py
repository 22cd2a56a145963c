"""What the body of a lost robot means for the objects next to it. This module does no I/O."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING

from flockmq_agent.world.floor.index import Circle
from flockmq_agent.world.floor.lost import STANDING_MPS
from flockmq_agent.world.floor.robots import BEYOND_EDGE_M

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator

    from flockmq_agent.world.floor.cautious import CautiousObject
    from flockmq_agent.world.floor.view import Floor


def is_detected(lost: CautiousObject, floor: Floor) -> bool:
    """Return whether a sensor detects a lost robot at its place, so that the detection stands for it."""
    return any(_beside(lost, floor, [lost.object.kind], 0.0))


def out_of_reach(floor: Floor, kinds: Collection[str]) -> dict[str, str]:
    """Return, by object id, the lost robot that leaves this one no room beside a standing object of these kinds.

    Such an object counts as taken. A model that avoids the lost robot would otherwise circle it for ever.
    """
    return {
        cautious.id: lost.observed_tracks[0].device
        for lost in floor.lost_robots
        for cautious in _beside(lost, floor, kinds, 2 * floor.own_radius_m)
        if math.hypot(cautious.object.vx_mps, cautious.object.vy_mps) < STANDING_MPS
    }


def _beside(
    lost: CautiousObject, floor: Floor, kinds: Collection[str], gap_m: float
) -> Iterator[CautiousObject]:
    """Yield the objects within a gap of a lost robot's edge that are neither lost nor known to be other robots."""
    place = lost.object.x_m, lost.object.y_m
    radius_m = floor.bodies.radius_m(lost) + gap_m + BEYOND_EDGE_M
    for other in floor.cautious_in(Circle(place, radius_m), kinds):
        is_near = math.dist(place, (other.object.x_m, other.object.y_m)) <= radius_m
        if is_near and not (other.is_lost or floor.robots.seen_in(other)):
            yield other
