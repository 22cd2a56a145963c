"""`Floor`: an immutable view of one coordinate frame, with the queries that programs, rules and models use.

Everything is computed when it is first read, so a device that only relays reports spends no time on fusion.
"""

from __future__ import annotations

import heapq
import math
from collections import Counter
from functools import cached_property
from types import MappingProxyType
from typing import TYPE_CHECKING, Final, NamedTuple

import msgspec

from flockmq_agent.world.floor.fusion import Member
from flockmq_agent.world.floor.geometry import contains, covers_point, covers_zone
from flockmq_agent.world.floor.objects import FusionCache, objects_of

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Mapping

    from flockmq_agent.contract.payloads.floor import (
        Coverage,
        FloorLayout,
        Landmark,
        Polygon,
        Pose,
        TrackReport,
    )
    from flockmq_agent.world.floor.objects import FloorObject

__all__ = ["POSE_AGE_MAX_S", "POSE_REPORT", "Floor", "FloorInputs", "Observing", "Zone"]

POSE_REPORT: Final = "pose-of-this-device"
"""The name under which a robot reports its own pose, without tracks. Names of sensors are shorter."""
POSE_AGE_MAX_S: Final = 1.0
"""For how long a robot's pose is current. An indoor robot is a metre further by then."""
LATE_PERIODS: Final = 1.5
"""An observer is late once it has let half a period pass beyond its usual one."""


class Observing(NamedTuple):
    """A living observer and its newest report."""

    device: str
    sensor: str
    """Empty for a device's unnamed sensor."""
    report: TrackReport
    published_ns: int
    """When the report was published, on this device's monotonic clock."""

    @property
    def name(self) -> str:
        """`device` or `device/sensor`, as in `FloorObject.observers`."""
        return f"{self.device}/{self.sensor}" if self.sensor else self.device

    @property
    def scanned_ns(self) -> int:
        """When the observer made the scan."""
        return self.published_ns - int(self.report.delay_ms * 1e6)

    @property
    def expires_ns(self) -> int:
        """When the observer no longer counts as living."""
        return self.published_ns + self.report.ttl_ms * 1_000_000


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
        self._inputs = inputs or FloorInputs([], [], {}, {})

    @cached_property
    def objects(self) -> Mapping[str, FloorObject]:
        """Each real object once, by id."""
        cache = self._inputs.fusions or FusionCache()
        return MappingProxyType(objects_of(self.frame, self.tracks, self.landmarks, cache))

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
        """Return when a robot reported its pose; None for a fixed device, or one without a pose."""
        poses = (each for each in self._inputs.reports if each.sensor == POSE_REPORT)
        return next((each.published_ns for each in poses if each.device == device), None)

    @cached_property
    def outlines(self) -> Mapping[str, Polygon]:
        """By name: the zones that any device defines. Of two with one name, that of the first device by id counts."""
        layouts = sorted(self._inputs.layouts.items(), reverse=True)
        outlines = {name: outline for _, each in layouts for name, outline in each.zones.items()}
        return MappingProxyType(dict(sorted(outlines.items())))

    @cached_property
    def zones(self) -> Mapping[str, Zone]:
        """By name: each zone with the objects in it."""
        zones = {}
        for name, outline in self.outlines.items():
            inside = (
                each for each in self.objects.values() if contains(outline, each.x_m, each.y_m)
            )
            zones[name] = Zone(name, outline, tuple(inside), self.coverages)
        return MappingProxyType(zones)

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
        """Return up to `count` objects, the nearest to a point first. `kinds` limits them; empty: all kinds."""
        wanted = {each.lower() for each in ([kinds] if isinstance(kinds, str) else kinds)}
        candidates: Iterable[FloorObject] = self.objects.values()
        if kinds:
            candidates = (each for each in candidates if each.kind in wanted)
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
            device, sensor, report, published_ns = each
            name, at_ns = each.name, each.scanned_ns
            due_ns = published_ns + int(report.period_ms * LATE_PERIODS * 1e6)
            for track in report.tracks:
                member = Member(device, sensor, name, track, at_ns, due_ns)
                if track.object in groups:
                    groups[track.object].append(member)
                else:
                    groups[track.object] = [member]
        for member in self._inputs.untracked:
            groups.setdefault(member.track.object, []).append(member)
        return groups
