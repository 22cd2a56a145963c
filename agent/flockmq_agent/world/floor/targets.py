"""Targets: remembered objects as a robot sees them when it chooses where to drive. This module does no I/O.

To brake, a robot must allow for every detection (`cautious.py`). To be attracted, it needs more. So in the rows that
choose what to fetch, an object of a class in `remember` counts only as a landmark, and only while nobody has dismissed
it. Those rows read claims, and have only classes that can be collected.

A landmark's place has the error of the pose of the robot that found it, and the reader adds that of its own. Both
cancel only in what a robot sees itself, so its own last sighting takes the place of the shared position.

A dismissal is a record in an ordinary table, so it reaches late robots, survives restarts, and is listed and undone
like any record. It covers a place rather than an id, since a stain may be forgotten and then found under a new id.
"""

from __future__ import annotations

import math
from contextlib import suppress
from functools import cached_property, partial
from types import MappingProxyType
from typing import TYPE_CHECKING, Final, NamedTuple

import msgspec

from flockmq_agent.contract.payloads.floor import Landmark, Track, kind_name
from flockmq_agent.world.floor.cautious import CautiousObject
from flockmq_agent.world.floor.fusion import ObservedTrack, fuse
from flockmq_agent.world.floor.objects import object_of, remembered_object
from flockmq_agent.world.floor.twins import APART_M, TWIN_M, LandmarkGrid

if TYPE_CHECKING:
    from collections.abc import Container, Iterable, Mapping

    from flockmq_agent.contract.payloads.floor import Point
    from flockmq_agent.world.floor.observing import Observing

DISMISSALS: Final = "dismissed-targets"
"""The table of dismissals. A record's key is the id of its target, and its value is that landmark."""
SIGHTING_NS: Final = 60_000_000_000
"""How long a robot trusts its own sighting, as while it works at a target below its camera. Its pose drifts."""
SIGHTINGS_MAX: Final = 32
"""Maximum sightings that are kept, the nearest first. Each decision with target rows reads all of them."""
MOVED_AWAY_M: Final = 2 * TWIN_M
"""A landmark that is further than this from a sighting or a dismissal with its id has moved since."""


class OwnSighting(NamedTuple):
    """The last detection of a landmark by one of this device's sensors."""

    observed: ObservedTrack
    """The track at that time, standing still."""
    range_m: float
    """The distance from the sensor; infinite if its pose is unknown."""


class Dismissals:
    """The dismissals of all frames. An instance is immutable."""

    def __init__(self, by_key: Mapping[str, Landmark] = MappingProxyType({})) -> None:
        self.by_key = by_key

    def cover(self, object_id: str, landmark: Landmark, neighbours: Iterable[Point]) -> bool:
        """Return whether a landmark is dismissed, under its own id or under that of a twin.

        `neighbours` are the places of the landmarks that were seen beside it. A dismissal is of one object, so it
        covers only the nearest of them, even if all have been found again under ids that it does not list.
        """
        if (own := self.by_key.get(object_id)) and _is_at(landmark, own.kind, own.position):
            return own.frame == landmark.frame
        if not (twins := self._grid.twins_of(object_id, landmark)):
            return False
        places = [landmark.position, *neighbours]
        return any(
            min(places, key=partial(math.dist, twin.position)) == landmark.position
            for twin in twins.values()
        )

    @cached_property
    def _grid(self) -> LandmarkGrid:
        grid = LandmarkGrid()
        for key, dismissed in self.by_key.items():
            grid.add(key, dismissed)
        return grid


class Targets(NamedTuple):
    """What a device knows about targets besides their landmarks."""

    kinds: frozenset[str] = frozenset()
    """The classes in this device's `remember`."""
    sightings: Mapping[str, OwnSighting] = MappingProxyType({})
    dismissals: Dismissals = Dismissals()

    def sighting_of(self, object_id: str, landmark: Landmark) -> OwnSighting | None:
        """Return this device's last sighting of a landmark; None if there is none, or the object has moved since."""
        sighting = self.sightings.get(object_id)
        if sighting is None:
            return None
        track = sighting.observed.track
        return sighting if _is_at(landmark, track.kind, track.position) else None

    def of_landmark(self, object_id: str, landmark: Landmark, at_ns: int) -> CautiousObject:
        """Return the target that a landmark is: where this device has seen it, or else where the fleet has."""
        if (sighting := self.sighting_of(object_id, landmark)) is None:
            return CautiousObject(remembered_object(object_id, landmark, at_ns))
        own, at_ns = [sighting.observed], sighting.observed.at_ns
        seen = object_of(object_id, landmark.frame, own, fuse(own, at_ns), at_ns)
        return CautiousObject(seen, own)


class TargetState:
    """Keeps one device's `Targets` up to date."""

    def __init__(self) -> None:
        self.current = Targets()

    def remember(self, kinds: Iterable[str]) -> None:
        """Apply `remember` of this device's `[floor]`."""
        self.current = self.current._replace(kinds=frozenset(map(kind_name, kinds)))

    def set_dismissal(self, key: str, payload: bytes) -> None:
        """Replace a record of the table. One that is empty or is not a landmark dismisses nothing."""
        by_key = dict(self.current.dismissals.by_key)
        by_key.pop(key, None)
        with suppress(ValueError, RecursionError):
            by_key[key] = msgspec.json.decode(payload, type=Landmark)
        self.current = self.current._replace(dismissals=Dismissals(by_key))

    def note_scan(self, own: Observing, tracked: Container[str], landmarks: Container[str]) -> None:
        """Note the landmarks that a sensor of this device detects.

        `tracked` has the ids in the sensor's previous report. A first detection may be false, and is not a sighting.
        """
        at_ns, pose = own.scanned_ns, own.report.pose
        sightings = {
            object_id: sighting
            for object_id, sighting in self.current.sightings.items()
            if object_id in landmarks and at_ns - sighting.observed.at_ns < SIGHTING_NS
        }
        for track in own.report.tracks:
            if track.is_cut_off and track.object in sightings:
                continue  # the last whole view is better, and the pose bridges the rest of the way
            if not track.age_ms and track.object in landmarks and track.object in tracked:
                standing = Track(track.object, track.kind, track.position, (0, 0), track.variance)
                observed = ObservedTrack(own.device, own.sensor, own.name, standing, at_ns, at_ns)
                range_m = math.dist(pose[:2], track.position) if pose else math.inf
                # An older sighting at this very place was of this object, under a mistaken id.
                sightings = {
                    key: other
                    for key, other in sightings.items()
                    if other.observed.at_ns >= at_ns or not _is_same(other.observed.track, track)
                }
                sightings[track.object] = OwnSighting(observed, range_m)
        if len(sightings) > SIGHTINGS_MAX:
            x, y, _ = pose or (0.0, 0.0, 0.0)
            nearest = sorted(
                sightings, key=lambda key: math.dist((x, y), sightings[key].observed.track.position)
            )
            sightings = {key: sightings[key] for key in nearest[:SIGHTINGS_MAX]}
        self.current = self.current._replace(sightings=sightings)


def _is_same(one: Track, other: Track) -> bool:
    return one.kind == other.kind and math.dist(one.position, other.position) < APART_M


def _is_at(landmark: Landmark, kind: str, place: tuple[float, float]) -> bool:
    return landmark.kind == kind and math.dist(landmark.position, place) <= MOVED_AWAY_M
