"""`FloorChanges`: notices the changes of the floor that can change a decision.

A report is compared with the one from which the decision was made, so small steps add up. It is relevant if, on the
ground and for the kinds of a need, a track begins, ends, crosses a zone's edge or leaves its predicted course; if the
observer goes blind or sees again; or if it renews a scan that would soon be too old. This module does no I/O.
"""

from __future__ import annotations

import math
from functools import reduce
from itertools import islice
from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq_agent.world.floor.cautious import detected_place, shift_change_m
from flockmq_agent.world.floor.geometry import contains
from flockmq_agent.world.floor.ground import REACH_M, Need
from flockmq_agent.world.floor.index import Circle, Patch
from flockmq_agent.world.floor.observing import POSE_REPORT, Observing

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence

    from flockmq_agent.contract.payloads.floor import Point, Polygon, Track
    from flockmq_agent.world.floor.fusion import ObservedTrack
    from flockmq_agent.world.floor.view import Floor
    from flockmq_agent.world.reducer import World
    from flockmq_agent.world.values.floor_values import FloorMoment

OFF_COURSE_M: Final = 0.2
"""How far a track or the device must deviate from its predicted position to trigger a new decision. This is less than
half the width of a person, and more than the noise of a filtered track."""
OFF_COURSE_MPS: Final = 1.0
"""How much a track's velocity must change to be relevant: somebody has started or stopped."""
TURN_RAD: Final = 0.1
"""How far the device's heading must deviate to be relevant. This angle moves an object at 2 m by `OFF_COURSE_M`."""
UNEXAMINED_MAX: Final = 256
"""How many changes may wait to be examined. 100 observers cause about 100 between two poses."""


class _Area(NamedTuple):
    """The area and the kinds of objects that one input or rule has read for a decision."""

    moment: FloorMoment
    kinds: frozenset[str]
    objects: Circle
    ground: Circle
    zone: Polygon | None = None


class FloorChanges:
    """Detects the floor changes that could alter the last decision. Before the first one, all changes count.

    Args:
        world: The device's world.
        ahead_ns: How long before a scan becomes too old for a command its successor is relevant. With None, every
            report about the needs' ground is.
    """

    def __init__(self, world: World, ahead_ns: int | None) -> None:
        self._state, self._device, self._ahead_ns = world.floor_state, world.device, ahead_ns
        self._moments: Mapping[Need, FloorMoment] = {}
        self._areas: list[_Area] | None = None
        self._surroundings: dict[Floor, Circle] = {}
        """By floor: a circle around all areas that the last decision read or that commands require to be watched."""
        self._unexamined: list[Patch | None] = [None]
        self.has_scan = False
        """Whether the examined changes have a scan of the inputs' area, even one without a relevant change."""
        self._state.watchers.append(self)

    def decided(self, moments: Mapping[Need, FloorMoment]) -> None:
        """Record the floor state that a decision has just used, as the baseline for detecting changes."""
        self._moments, self._areas = moments, None
        self._unexamined, self.has_scan = [], False

    def prepare(self) -> list[_Area]:
        """Return and cache the areas that the last decision read. Calling this early speeds up the next report."""
        if self._areas is None:
            self._areas = self._distinct_areas()
        return self._areas

    def take(self) -> bool:
        """Return whether the floor has had a relevant change since both the last call and the last decision."""
        return self.has_relevant(self.take_unexamined())

    def take_unexamined(self) -> list[Patch | None]:
        """Remove and return the new changes. `has_relevant` can examine them at any time before the next decision."""
        changes, self._unexamined = self._unexamined, []
        return changes

    def has_relevant(self, changes: Sequence[Patch | None]) -> bool:
        """Return whether a changed report, landmark or obstacle could alter the last decision. None always can."""
        for patch in changes:
            if patch is None or not self._moments:
                return True
            areas = self.prepare()
            if not self._is_distant(patch) and any(self._is_relevant(patch, one) for one in areas):
                return True
        return False

    def on_change(self, patch: Patch | None) -> None:
        """Record a change. It is examined only on demand, since the next decision often comes first."""
        self._unexamined.append(patch)
        if len(self._unexamined) > UNEXAMINED_MAX and self.take():
            self._unexamined.append(None)

    def _is_distant(self, patch: Patch) -> bool:
        """Return whether an observer's new report, and its report at the last decision, miss all relevant areas.

        This is a shortcut for most reports in a large hall.
        """
        new = patch.observer
        if new is None or new.device == self._device or new.device in self._state.required.devices:
            return False
        for floor, circle in self._surroundings.items():
            before = floor.patch_of(new.device, new.sensor)
            if circle.touches(*patch.extent) or (before and circle.touches(*before.bounds)):
                return False
        return True

    def _distinct_areas(self) -> list[_Area]:
        """Return the areas that the last decision read, without redundant ones, and cache their bounding circles."""
        areas, self._surroundings = list(dict.fromkeys(self._read_areas())), {}
        for moment, _, objects, ground, _ in areas:
            watched = moment.pose and Circle(moment.pose[:2], self._state.required.range_m)
            surroundings = self._surroundings.get(moment.floor)
            self._surroundings[moment.floor] = reduce(
                Circle.joined, filter(None, (objects, ground, watched, surroundings))
            )
        return [
            area for area in areas if not (area.kinds and area._replace(kinds=frozenset()) in areas)
        ]

    def _read_areas(self) -> Iterator[_Area]:
        for need, moment in self._moments.items():
            where, floor = need.where, moment.floor
            if isinstance(where, str) and where in floor.outlines:
                circle = floor.layouts.circles[where]
                yield _Area(moment, need.kinds, circle, circle, floor.outlines[where])
            elif isinstance(where, str) or moment.pose is None:
                yield _Area(moment, need.kinds, Circle.around(()), Circle.around(()))
            else:
                range_m, place = where.range_m, moment.pose[:2]
                if range_m == math.inf:
                    last = islice(moment.rows(need), need.rows - 1, None)
                    range_m = next((near.distance_m for near in last), math.inf)
                ground = Circle(place, where.limited(REACH_M).range_m)
                objects = Circle(place, range_m + floor.bodies.widest_m(need.kinds))
                yield _Area(moment, need.kinds, objects, ground)

    def _is_relevant(self, patch: Patch, area: _Area) -> bool:
        new = patch.observer
        if new is None:
            return bool(patch.touching(area.objects, area.kinds))
        is_own_pose = new.sensor == POSE_REPORT and new.device == self._device
        if is_own_pose and area.moment.pose is None:
            return area.zone is None
        if is_own_pose and area.moment.own is not None and area.moment.own is self._state.own_pose:
            return False  # the decision has come before the report of its pose
        before = area.moment.floor.patch_of(new.device, new.sensor)
        if before is None or (old := before.observer) is None:
            return False  # it is of another frame, since the first report of an observer is relevant anyway
        if is_own_pose:
            return self._is_ageing(old, new) or _has_jumped(new, area.moment)
        for object_id in patch.spots.keys() - before.spots.keys():  # newcomers are quickest to find
            place, radius_m, kind = patch.spots[object_id]
            if (not area.kinds or kind in area.kinds) and area.objects.touches(place, radius_m):
                return True
        ids: set[str] = set()
        for version in (patch, before):
            if area.objects.touches(*version.bounds):
                ids.update(version.touching(area.objects, area.kinds))
        if not (ids or self._is_evidence(new, patch, area)):
            return False
        self.has_scan = True
        if self._is_ageing(old, new) or (old.is_blind, old.kinds) != (new.is_blind, new.kinds):
            return True
        return any(
            _differs(before.observed_tracks.get(i), patch.observed_tracks.get(i), area.zone)
            for i in ids
        )

    def _is_evidence(self, observer: Observing, patch: Patch, area: _Area) -> bool:
        """Return whether a command may depend on a scan as evidence, whatever the scan has detected."""
        required, pose = self._state.required, area.moment.pose
        return observer.sensor != POSE_REPORT and (
            patch.view.touches(*area.ground)
            or observer.device in required.devices
            or (pose is not None and patch.view.touches(pose[:2], required.range_m))
        )

    def _is_ageing(self, old: Observing, new: Observing) -> bool:
        if self._ahead_ns is None:
            return True
        return new.published_ns + self._ahead_ns > old.scanned_ns + self._state.required.age_ns


def _has_jumped(own: Observing, moment: FloorMoment) -> bool:
    old, new = moment.pose, own.report.pose
    if old is None or new is None:
        return old != new
    turn = math.remainder(new[2] - old[2], math.tau)
    return math.dist(old[:2], new[:2]) > OFF_COURSE_M or abs(turn) > TURN_RAD


def _differs(before: ObservedTrack | None, now: ObservedTrack | None, zone: Polygon | None) -> bool:
    """Return whether a track has begun, ended, crossed a zone's edge, or deviated from its predicted state."""
    if before is None or now is None:
        return True
    old, new = before.track, now.track
    (x, y), (vx, vy), seconds = old.position, old.velocity, (now.at_ns - before.at_ns) / 1e9
    predicted = x + vx * seconds, y + vy * seconds
    return (
        (old.kind, old.state) != (new.kind, new.state)
        or shift_change_m(old, new) > OFF_COURSE_M
        or math.dist(old.velocity, new.velocity) > OFF_COURSE_MPS
        or any(
            math.dist(predicted, place) > OFF_COURSE_M
            for place in ([new.position] if new.age_ms > seconds * 1e3 else _places(new))
        )
        or (zone is not None and _is_in(zone, old) != _is_in(zone, new))
    )


def _places(track: Track) -> tuple[Point, ...]:
    return track.position, detected_place(track), track.expected_at or track.position


def _is_in(zone: Polygon, track: Track) -> list[bool]:
    return [contains(zone, *place) for place in _places(track)]
