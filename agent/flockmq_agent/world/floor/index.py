"""The spatial index of a floor, through which a query reads only what can touch its ground.

It is a bounding volume hierarchy with two levels of circles. A *patch* holds the tracks of one report, or the landmarks
of one tile, and each of them has a circle around all its places. A new report replaces one patch. An index's
content is immutable, so views can share it. This module does no I/O.

A device asks about the same ground again and again. So the patches in the *vicinity* of the last query are cached, and
the next version of the index inherits them (a Verlet list). A distant patch then costs one comparison when it changes.
"""

from __future__ import annotations

import heapq
import math
from bisect import bisect_left
from functools import cached_property
from itertools import repeat, takewhile
from operator import attrgetter, itemgetter
from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq_agent.world.floor.cautious import reach_m
from flockmq_agent.world.floor.objects import seniority
from flockmq_agent.world.floor.observing import POSE_REPORT, Observing
from flockmq_agent.world.floor.raster import bounds_of

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence

    from flockmq_agent.contract.payloads.floor import Landmark, Point, Track
    from flockmq_agent.world.floor.fusion import ObservedTrack

    PatchKey = tuple[str | float, ...]
    Trail = tuple[tuple[int, Point], ...]
    """The times and places of a robot's recent pose reports, the oldest first."""
    _Spot = tuple[Point, float, str]
    """The position of a track or a landmark, its bounding radius (see `reach_m`), and its kind."""

ROUNDING_M: Final = 1e-6
"""Each circle is this much wider, so that no rounding error leaves out what is on its edge."""
SKIN_M: Final = 4.0
"""The margin around a query within which index entries are cached: the distance that a robot drives in two seconds."""
LOCAL_M: Final = 10.0
"""The radius within which a search usually finds the nearest objects. The cache of nearby entries is never smaller."""
TRAIL_NS: Final = 3_000_000_000
"""For how long a robot's places are kept, which is longer than a track of it outlasts its last detection."""
TRAIL_STEP_NS: Final = 70_000_000
"""The least time between two of those places, which bounds their number."""


class Circle(NamedTuple):
    """A circle on the floor."""

    centre: Point
    radius_m: float

    @classmethod
    def around(cls, points: Sequence[Point], margin_m: float = ROUNDING_M) -> Circle:
        """Return a circle that contains some points with a margin. Without points, it touches nothing."""
        if not points:
            return cls((0.0, 0.0), -math.inf)
        left, bottom, right, top = bounds_of(points)
        centre = (left + right) / 2, (bottom + top) / 2
        return cls(centre, max(map(math.dist, repeat(centre), points)) + margin_m)

    def joined(self, other: Circle) -> Circle:
        """Return a circle that contains this one and another, around the centre of the larger."""
        small, (centre, radius_m) = (
            (other, self) if other.radius_m < self.radius_m else (self, other)
        )
        return Circle(centre, max(radius_m, math.dist(centre, small.centre) + small.radius_m))

    def touches(self, centre: Point, radius_m: float) -> bool:
        """Return whether the circle has a point in common with another."""
        return math.dist(self.centre, centre) <= self.radius_m + radius_m


class Patch:
    """An entry of the spatial index: tracks or landmarks that are replaced together, each with a bounding circle.

    Attributes:
        spots: Their circles and kinds, by object id.
        bounds: Contains all those circles.
        observer: The observer whose report this is, if it is one.
        view: Contains what that observer covers; the whole floor if a scan does not say.
        trail: Where the robot has been, if this is the pose report of one with a body.
    """

    trail: Trail = ()

    def __init__(self, spots: Mapping[str, _Spot], observer: Observing | None = None) -> None:
        self.spots, self.observer = spots, observer
        self.bounds = self.view = _NOWHERE
        self.kinds: set[str] = set()
        if len(spots) == 1:  # a robot's body, or an obstacle
            ((centre, radius_m, kind),) = spots.values()
            self.bounds, self.kinds = Circle(centre, radius_m), {kind}
        elif spots:
            centres, radii_m, kinds = zip(*spots.values(), strict=True)
            self.bounds, self.kinds = Circle.around(centres, max(radii_m)), set(kinds)

    @classmethod
    def of_report(cls, observer: Observing, before: Patch | None = None) -> Patch:
        """Build the index entry for an observer's report. `before` is the entry for its previous report."""
        patch, covers = cls(_spots(observer.report.tracks), observer), observer.report.covers
        if before and before.observer and before.observer.report.covers == covers:
            patch.view = before.view
        elif observer.sensor != POSE_REPORT:
            patch.view = _EVERYWHERE if covers is None else Circle.around(covers.outline)
        if observer.sensor == POSE_REPORT and observer.report.tracks:
            trail, at_ns = before.trail if before else (), observer.scanned_ns
            if not trail or at_ns - trail[-1][0] >= TRAIL_STEP_NS:
                trail = trail[bisect_left(trail, (at_ns - TRAIL_NS,)) :]
                trail += ((at_ns, observer.report.tracks[0].position),)
            patch.trail = trail
        return patch

    @classmethod
    def of_stand_in(cls, observed: ObservedTrack) -> Patch:
        """Build the index entry for a synthetic track, which represents an obstacle that no observer tracks."""
        patch = cls(_spots([observed.track]))
        patch.observed_tracks = {observed.track.object: observed}
        return patch

    @classmethod
    def of_landmarks(cls, landmarks: Mapping[str, Landmark]) -> Patch:
        """Build the index entry for a group of landmarks, which are given by object id."""
        return cls(
            {
                key: (landmark.position, ROUNDING_M, landmark.kind)
                for key, landmark in landmarks.items()
            }
        )

    def with_tracks(self, observed_tracks: Sequence[ObservedTrack]) -> Patch:
        """Return a copy of this index entry with some tracks replaced, and their bounding circles recomputed."""
        spots, by_id = (
            dict(self.spots),
            {observed.track.object: observed for observed in observed_tracks},
        )
        for object_id, observed in by_id.items():
            radius_m = reach_m(observed.track, observed.jumped_from) + ROUNDING_M
            spots[object_id] = observed.track.position, radius_m, observed.track.kind
        patch = Patch(spots, self.observer)
        patch.view, patch.observed_tracks = self.view, {**self.observed_tracks, **by_id}
        return patch

    @cached_property
    def observed_tracks(self) -> Mapping[str, ObservedTrack]:
        """The tracks by object id."""
        if self.observer is None:
            return {}
        return dict(zip(self.spots, self.observer.observed_tracks(), strict=True))

    @cached_property
    def extent(self) -> Circle:
        """A circle that contains both the observer's coverage and all possible positions of this entry's objects."""
        return self.view.joined(self.bounds)

    def concerns(self, circle: Circle) -> bool:
        """Return whether a circle may overlap this entry's objects or the area that its observer covers."""
        return circle.touches(*self.bounds) or circle.touches(*self.view)

    def touching(self, circle: Circle, kinds: Collection[str] = ()) -> list[str]:
        """Return the ids of this entry's objects that may be in a circle, filtered by `kinds` if given."""
        if kinds and self.kinds.isdisjoint(kinds):
            return []
        centre, radius_m = circle
        return [
            object_id
            for object_id, (place, spot_m, kind) in self.spots.items()
            if (not kinds or kind in kinds) and math.dist(centre, place) <= radius_m + spot_m
        ]


class SpatialIndex:
    """A spatial index of one coordinate frame. Each entry ("patch") is a group of tracks or landmarks.

    Attributes:
        patches: By key, sorted.
        holders: By object id: the keys of the patches that have it, sorted.
        newest_id: The youngest id that this index or an earlier version has had.
    """

    def __init__(self) -> None:
        self.patches: dict[PatchKey, Patch] = {}
        self.holders: dict[str, tuple[PatchKey, ...]] = {}
        self.newest_id = "0-"
        self._vicinity: tuple[Circle, dict[PatchKey, Patch]] = _NOWHERE, {}
        """A cache for repeated queries: a circle around a recent query, and the sorted entries that overlap it."""

    def updated(self, changes: Mapping[PatchKey, Patch | None]) -> SpatialIndex:
        """Return an index in which some patches are replaced, or removed for None."""
        if not changes:
            return self
        new = SpatialIndex()
        new.patches, new.holders, new.newest_id = self.patches.copy(), self.holders, self.newest_id
        for key, patch in changes.items():
            before = self.patches[key].spots if key in self.patches else {}
            if patch is None:
                new.patches.pop(key, None)
            else:
                new.patches[key] = patch
            for object_id in before.keys() ^ (patch.spots.keys() if patch else set()):
                if new.holders is self.holders:
                    new.holders = self.holders.copy()
                if keys := {*new.holders.pop(object_id, ())} ^ {key}:
                    new.holders[object_id] = tuple(sorted(keys))
                    new.newest_id = max(new.newest_id, object_id, key=seniority)
        if not changes.keys() <= self.patches.keys():
            new.patches = dict(sorted(new.patches.items()))
        circle, local = self._vicinity
        near = local.copy()
        for key, patch in changes.items():
            if patch and patch.concerns(circle):
                near[key] = patch
            else:
                near.pop(key, None)
        new._vicinity = circle, near if near.keys() <= local.keys() else dict(sorted(near.items()))
        return new

    def around(self, circle: Circle) -> Iterable[Patch]:
        """Return at least all entries whose objects or coverage may overlap a circle, sorted by key."""
        if not math.isfinite(circle.radius_m):
            return self.patches.values()
        vicinity, local = self._vicinity
        wanted_m = max(circle.radius_m, LOCAL_M) + SKIN_M
        needed_m = math.dist(vicinity.centre, circle.centre) + circle.radius_m + ROUNDING_M
        if not needed_m <= vicinity.radius_m <= 2 * wanted_m:
            vicinity = Circle(circle.centre, wanted_m)
            local = {key: patch for key, patch in self.patches.items() if patch.concerns(vicinity)}
            self._vicinity = vicinity, local
        return local.values()

    @cached_property
    def reports(self) -> list[Patch]:
        """The entries of observers' reports. They sort before those of obstacles, of which there may be thousands."""
        return list(takewhile(attrgetter("observer"), self.patches.values()))

    @cached_property
    def kinds(self) -> set[str]:
        """The kinds of all objects in the index, such as `person`."""
        return set[str]().union(*(patch.kinds for patch in self.patches.values()))

    def has_any(self, kinds: Collection[str]) -> bool:
        """Return whether the index has an object of one of these kinds, or of any if none are given."""
        if not kinds:
            return bool(self.holders)
        return not all(patch.kinds.isdisjoint(kinds) for patch in self.patches.values())

    def observed_tracks(self, object_id: str) -> list[ObservedTrack]:
        """Return the tracks with an id, wherever they are."""
        return [
            self.patches[key].observed_tracks[object_id] for key in self.holders.get(object_id, ())
        ]

    def near(self, circle: Circle) -> list[Patch]:
        """Return the index entries that may have an object in a circle."""
        (centre, radius_m), dist = circle, math.dist
        return [
            patch
            for patch in self.around(circle)
            if dist(centre, patch.bounds[0]) <= radius_m + patch.bounds[1]
        ]

    def touching(self, circle: Circle, kinds: Collection[str] = ()) -> set[str]:
        """Return the ids of the objects that may be in a circle, filtered by `kinds` if given."""
        return {
            object_id for patch in self.near(circle) for object_id in patch.touching(circle, kinds)
        }

    def outward(self, circle: Circle, kinds: Collection[str]) -> Iterator[tuple[float, str]]:
        """Yield the distance and the id of each object of these kinds, or of all, in a circle; nearest first.

        A distance with an empty id says that no later object is nearer.
        """
        centre, inner_m = circle.centre, -math.inf
        spots: list[tuple[float, str]] = []
        # The vicinity comes first, so a caller that stops early never scans the rest of the floor.
        for outer_m in sorted({min(circle.radius_m, LOCAL_M), circle.radius_m}):
            ring = [
                (gap_m, patch)
                for patch in self.around(Circle(centre, outer_m))
                if not (kinds and patch.kinds.isdisjoint(kinds))
                and inner_m
                < (gap_m := math.dist(centre, patch.bounds[0]) - patch.bounds[1])
                <= outer_m
            ]
            for gap_m, patch in sorted(ring, key=itemgetter(0)):
                while spots and spots[0][0] <= gap_m:
                    yield heapq.heappop(spots)
                for object_id, (place, spot_m, kind) in patch.spots.items():
                    if not kinds or kind in kinds:
                        heapq.heappush(spots, (math.dist(centre, place) - spot_m, object_id))
            while spots and spots[0][0] <= outer_m:
                yield heapq.heappop(spots)
            if outer_m < circle.radius_m:
                yield outer_m, ""
            inner_m = outer_m


_EVERYWHERE: Final = Circle((0.0, 0.0), math.inf)
_NOWHERE: Final = Circle.around(())


def _spots(tracks: Sequence[Track]) -> dict[str, _Spot]:
    return {
        track.object: (track.position, reach_m(track) + ROUNDING_M, track.kind) for track in tracks
    }
