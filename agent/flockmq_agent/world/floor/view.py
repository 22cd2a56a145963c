"""`Floor`: an immutable view of one coordinate frame, with the queries that programs, rules and models use.

Everything is computed when it is first read, so a device that only relays reports spends no time on fusion.
"""

from __future__ import annotations

import heapq
import math
from collections import Counter
from functools import cached_property
from types import MappingProxyType
from typing import TYPE_CHECKING, NamedTuple

import msgspec

from flockmq_agent.world.floor.cautious import cautious_objects
from flockmq_agent.world.floor.geometry import covers_point, covers_zone
from flockmq_agent.world.floor.objects import FusionCache, objects_of
from flockmq_agent.world.floor.observing import POSE_REPORT
from flockmq_agent.world.floor.zone_conflicts import zone_conflicts

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Mapping, Sequence

    from flockmq_agent.contract.payloads.floor import (
        Coverage,
        FloorLayout,
        Landmark,
        Polygon,
        Pose,
    )
    from flockmq_agent.world.floor.cautious import CautiousObject
    from flockmq_agent.world.floor.fusion import Member
    from flockmq_agent.world.floor.objects import FloorObject
    from flockmq_agent.world.floor.observing import Observing
    from flockmq_agent.world.floor.own_body import OwnBody
    from flockmq_agent.world.floor.own_pose import OwnPose

__all__ = ["Floor", "FloorInputs", "Zone"]


class FloorInputs(NamedTuple):
    """Everything that the reducer holds about one frame."""

    reports: list[Observing]
    untracked: list[Member]
    """Obstacles with coordinates whose observer sends no reports, such as a device of an earlier release."""
    landmarks: dict[str, tuple[Landmark, int]]
    layouts: dict[str, FloorLayout]
    """By device."""
    fusions: FusionCache | None = None
    """The cache of fused objects, which the successive views of the frame share."""
    lost: Sequence[CautiousObject] = ()
    dark: Sequence[Observing] = ()
    """The last usable reports of fixed observers that have failed, on a device that keeps lost objects."""
    own: OwnPose | None = None
    """The pose of the device whose view this is, if it is a robot in this frame."""
    body: OwnBody | None = None


class Zone(msgspec.Struct, frozen=True):
    """A polygon on the floor, and the objects in it."""

    name: str
    outline: Polygon
    objects: tuple[FloorObject, ...]
    """The objects that are known to be inside. There may be more unless the zone is watched."""
    coverages: tuple[Coverage, ...]
    """The areas that the floor's living observers cover."""

    def is_watched(self, kind: str = "") -> bool:
        """Return whether living observers would detect a kind in all of the zone; without one, at least one kind."""
        if kind:
            return self._is_watched_for(kind.lower())
        return self.only_kinds != ()

    @property
    def only_kinds(self) -> tuple[str, ...] | None:
        """The kinds for which the zone is watched; None if it is watched for all kinds."""
        if self._is_watched_for(""):
            return None
        # Kinds that the same observers detect have the same answer, and a camera may list 80.
        by_observers: dict[tuple[bool, ...], list[str]] = {}
        for kind in {kind for each in self.coverages for kind in each.kinds}:
            detects = tuple([kind in each.kinds for each in self.coverages])
            by_observers.setdefault(detects, []).append(kind)
        watched = (kinds for kinds in by_observers.values() if self._is_watched_for(kinds[0]))
        return tuple(sorted(kind for kinds in watched for kind in kinds))

    def _is_watched_for(self, kind: str) -> bool:
        """Return whether the observers that list a kind, and those that detect all kinds, cover the zone."""
        able = tuple(each for each in self.coverages if not each.kinds or kind in each.kinds)
        return covers_zone(able, self.outline)

    def count(self, kind: str = "") -> int | None:
        """Return the number of objects inside, of one kind or of all; None, never 0, if the zone is not watched."""
        return self.at_least(kind) if self.is_watched(kind) else None

    def at_least(self, kind: str = "") -> int:
        """Return the number of objects that are known to be inside, whether or not the zone is watched."""
        return sum(each.kind == kind.lower() or not kind for each in self.objects)

    @property
    def kinds(self) -> Mapping[str, int]:
        """The number of known objects inside, by kind."""
        return Counter(each.kind for each in self.objects)


class Floor:
    """The objects, observers and zones of one coordinate frame. `Snapshot.floor` returns it.

    Attributes:
        frame: The frame's name.
    """

    def __init__(self, frame: str, inputs: FloorInputs | None = None) -> None:
        self.frame = frame
        self._inputs = inputs = inputs or FloorInputs([], [], {}, {})
        self.own_pose, self.dark, self.untracked = inputs.own, inputs.dark, inputs.untracked

    @cached_property
    def objects(self) -> Mapping[str, FloorObject]:
        """Each real object once, by id."""
        cache = self._inputs.fusions or FusionCache()
        return MappingProxyType(objects_of(self.frame, self.tracks, self.landmarks, cache))

    @cached_property
    def cautious(self) -> Sequence[CautiousObject]:
        """Everything that may be there, also if it is new, doubted, missed lately, or lost. Decisions use this view."""
        inputs = self._inputs
        return [
            *cautious_objects(self.frame, inputs.reports, self.tracks, self.objects),
            *inputs.lost,
        ]

    @cached_property
    def others(self) -> Sequence[CautiousObject]:
        """The cautious view without the body of the device whose view this is."""
        own, body = self.own_pose, self._inputs.body
        return list(body.others(self.cautious, own)) if own and body else self.cautious

    @property
    def is_observed(self) -> bool:
        """Whether anybody reports on this floor, or has lost an object on it."""
        return bool(self.observers or self._inputs.untracked or self._inputs.lost)

    @cached_property
    def observers(self) -> tuple[Observing, ...]:
        """The living observers, sorted by name."""
        return tuple(each for each in self._inputs.reports if each.sensor != POSE_REPORT)

    @cached_property
    def poses(self) -> Mapping[str, Pose]:
        """By device: its x, y and heading, for fixed devices and for robots whose pose is current."""
        poses = {device: each.pose for device, each in self._inputs.layouts.items() if each.pose}
        for each in self._inputs.reports:
            if each.sensor == POSE_REPORT and each.report.pose:
                poses[each.device] = each.report.pose
        return MappingProxyType(poses)

    def reported_ns(self, device: str) -> int | None:
        """Return when a robot had the pose that it reported; None for a fixed device, or one without a pose."""
        poses = (each for each in self._inputs.reports if each.sensor == POSE_REPORT)
        return next((each.scanned_ns for each in poses if each.device == device), None)

    @cached_property
    def outlines(self) -> Mapping[str, Polygon]:
        """By name: the zones that any device defines. Of two with one name, that of the first device by id counts."""
        layouts = sorted(self._inputs.layouts.items(), reverse=True)
        outlines = {name: outline for _, each in layouts for name, outline in each.zones.items()}
        return MappingProxyType(dict(sorted(outlines.items())))

    @cached_property
    def zones(self) -> Mapping[str, Zone]:
        """By name: each zone with the objects in it."""
        return MappingProxyType(
            {name: self.zone_with(name, self.cautious) for name in self.outlines}
        )

    @cached_property
    def disputed_zones(self) -> Mapping[str, tuple[str, ...]]:
        """By name of each zone that devices define differently: those devices. Such a zone is never watched."""
        return zone_conflicts(self._inputs.layouts)

    def zone_with(self, name: str, candidates: Iterable[CautiousObject]) -> Zone:
        """Return a zone with those of some objects that may be in it."""
        outline = self.outlines[name]
        inside = tuple(each.object for each in candidates if each.may_be_in(outline))
        return Zone(name, outline, inside, () if name in self.disputed_zones else self.coverages)

    @cached_property
    def coverages(self) -> tuple[Coverage, ...]:
        """The areas that the living observers cover."""
        return tuple(each.report.covers for each in self.observers if each.report.covers)

    def is_watched(self, x_m: float, y_m: float, kind: str = "") -> bool:
        """Return whether a living observer would detect an object at a point; with a kind, an object of that kind."""
        return any(covers_point(each, x_m, y_m, kind.lower()) for each in self.coverages)

    def nearest(
        self, x_m: float, y_m: float, count: int = 1, kinds: Collection[str] = ()
    ) -> list[FloorObject]:
        """Return up to `count` objects of the cautious view, the nearest to a point first; with `kinds`, only these."""
        wanted = {each.lower() for each in ([kinds] if isinstance(kinds, str) else kinds)}
        candidates = (
            each.nearest_to(x_m, y_m)
            for each in self.others
            if not kinds or each.object.kind in wanted
        )
        return heapq.nsmallest(
            count,
            candidates,
            key=lambda each: (math.hypot(each.x_m - x_m, each.y_m - y_m), each.id),
        )

    @property
    def landmarks(self) -> Mapping[str, tuple[Landmark, int]]:
        """By object id: each landmark and its time of arrival. Observers use it; programs want `objects`."""
        return self._inputs.landmarks

    @cached_property
    def tracks(self) -> Mapping[str, list[Member]]:
        """By object id: the tracks of all observers, sorted by observer. Observers use it; programs want `objects`."""
        groups: dict[str, list[Member]] = {}
        for each in self._inputs.reports:
            for member in each.members():
                groups.setdefault(member.track.object, []).append(member)
        for member in self._inputs.untracked:
            groups.setdefault(member.track.object, []).append(member)
        return groups
