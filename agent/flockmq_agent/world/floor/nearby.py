"""`NearbySearch`: an incremental nearest-neighbour search around a pose. This module does no I/O.

The inputs of a decision, its evidence and the test for changes all ask for the nearest objects. They share one search,
which goes only as far as any of them reads.
"""

from __future__ import annotations

import math
from bisect import insort
from itertools import count
from operator import attrgetter
from typing import TYPE_CHECKING, Final

import msgspec

from flockmq_agent.world.floor.index import Circle
from flockmq_agent.world.floor.walking import way_m

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator

    from flockmq_agent.contract.payloads.floor import Point, Pose
    from flockmq_agent.world.floor.bodies import Bodies
    from flockmq_agent.world.floor.cautious import CautiousObject
    from flockmq_agent.world.floor.view import Floor

_nearest_first: Final = attrgetter("distance_m", "source.object.id")


class Nearby(msgspec.Struct, frozen=True, gc=False):
    """A place at which an object may be, relative to this device."""

    distance_m: float
    """The walking distance; for a robot's body of known size, to its edge."""
    ahead_m: float
    left_m: float
    place: Point
    source: CautiousObject


class NearbySearch:
    """The places within `range_m` of a device's pose at which objects of some kinds, or of any, may be at `now_ns`."""

    def __init__(
        self,
        floor: Floor,
        device: str,
        pose: Pose,
        kinds: Collection[str],
        range_m: float,
        now_ns: int,
        *,
        bodies: Bodies,
    ) -> None:
        self.range_m, self._now_ns, self._floor, self._device = range_m, now_ns, floor, device
        self._pose = pose[0], pose[1], math.cos(pose[2]), math.sin(pose[2])
        self._bodies = bodies
        self._widest_m = bodies.widest_m(kinds)
        self._steps = floor.outward(Circle(pose[:2], range_m + self._widest_m), kinds)
        self._nearest: list[Nearby] = []
        self._clear_m = -math.inf
        """The distance up to which the search is complete: the sorted `_nearest` has every nearer position."""

    def within(self, range_m: float) -> Iterator[Nearby]:
        """Yield the possible positions of objects, nearest first, within `range_m` (at most the search's range)."""
        nearest = self._nearest
        for index in count():
            while index == len(nearest) or nearest[index].distance_m >= self._clear_m:
                if self._clear_m > range_m or self._clear_m == math.inf:
                    return
                self._advance()
            if nearest[index].distance_m > range_m:
                return
            yield nearest[index]

    def _advance(self) -> None:
        own_x, own_y, cos, sin = self._pose
        origin, hall = (own_x, own_y), self._floor.hall
        objects, clear_m = next(self._steps)
        self._clear_m = clear_m - self._widest_m
        for cautious in objects:
            is_straight = hall.is_open or self._is_in_own_sight(cautious)
            radius_m = self._bodies.radius_m(cautious)
            for place in cautious.places(self._now_ns):
                dx, dy = place[0] - own_x, place[1] - own_y
                ahead_m, left_m = dx * cos + dy * sin, dy * cos - dx * sin
                if is_straight:
                    centre_m = math.dist(origin, place)
                else:
                    centre_m = way_m(hall, origin, place, self.range_m + radius_m)
                near = Nearby(max(centre_m - radius_m, 0.0), ahead_m, left_m, place, cautious)
                insort(self._nearest, near, key=_nearest_first)

    def _is_in_own_sight(self, cautious: CautiousObject) -> bool:
        """Return whether a sensor of the device detects an object, or did so until it failed.

        No wall can then stand between sensor and object. If the hall's plan has one, the plan or the pose is wrong.
        """
        for observed in cautious.observed_tracks:
            if observed.device == self._device:
                sensor = self._floor.observer(observed.device, observed.sensor)
                if not cautious.is_lost or sensor is None or sensor.is_blind:
                    return True
        return False
