"""`FloorObject`: one real object on the floor, and the rules for which tracks and landmarks become one.

This module does no I/O. Its results depend on the tracks alone, and on no wall clock.
"""

from __future__ import annotations

import math
import time
from functools import lru_cache
from operator import attrgetter
from typing import TYPE_CHECKING, Final

import msgspec

from flockmq_agent.world.floor.fusion import Estimate, ObservedTrack, clusters, fuse
from flockmq_agent.world.floor.observing import POSE_REPORT

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from flockmq_agent.contract.payloads.floor import Landmark

SAME_PLACE_M: Final = 0.4
"""The distance within which a landmark yields to a tracked object of its kind: half the width of a pallet."""
PREDICTION_S_MAX: Final = 1.0
"""How far `position_at` predicts. A walker's direction says little beyond that."""
IDS_MAX: Final = 2_048
"""Maximum ids whose sort keys are cached: the tracks of eight full observers, in 0.5 MB."""
_observer: Final = attrgetter("observer")


class FloorObject(msgspec.Struct, frozen=True, gc=False):
    """One physical object on the floor, fused from the tracks of all observers that see it."""

    id: str
    """The object's id, which is the same on all devices for as long as any observer follows the object."""
    kind: str
    """The object's class in lower case, such as `person`."""
    frame: str
    x_m: float
    y_m: float
    vx_mps: float
    vy_mps: float
    error_m: float
    """The standard deviation of the position, in the direction in which it is least certain."""
    observers: tuple[str, ...]
    """The observers that see the object, as `device` or `device/sensor`, sorted; empty if it is only remembered."""
    at_ns: int
    """The monotonic time at which the position is valid: that of the newest scan, or of a landmark's arrival."""

    @property
    def age_ms(self) -> float:
        """The age of the object's position in milliseconds, counted from `at_ns`."""
        return (time.monotonic_ns() - self.at_ns) / 1e6

    def position_at(self, at_ns: int) -> tuple[float, float]:
        """Return x and y at a monotonic time, predicted from the velocity for a second at most."""
        seconds = (at_ns - self.at_ns) / 1e9
        if not -PREDICTION_S_MAX <= seconds <= PREDICTION_S_MAX:
            seconds = math.copysign(PREDICTION_S_MAX, seconds)
        return self.x_m + self.vx_mps * seconds, self.y_m + self.vy_mps * seconds


class FusionCache:
    """Caches the fused objects of one frame, since a report changes only the objects that its observer tracks.

    An entry is used only for equal tracks, so views of different times may share the cache, also in other threads.
    """

    def __init__(self) -> None:
        self.by_id: Mapping[str, tuple[Sequence[ObservedTrack], dict[str, FloorObject]]] = {}
        """By object id: its tracks, and the objects that they make."""


@lru_cache(maxsize=IDS_MAX)
def seniority(object_id: str) -> tuple[int, str]:
    """Return a key that sorts object ids oldest first. A new id begins with a number above all known ones."""
    return object_id.find("-"), object_id


def objects_of(
    frame: str,
    groups: Mapping[str, Sequence[ObservedTrack]],
    landmarks: Mapping[str, tuple[Landmark, int]],
    cache: FusionCache,
) -> dict[str, FloorObject]:
    """Return the objects of a frame by id.

    Args:
        frame: The frame's name.
        groups: The tracks of each object id, sorted by observer.
        landmarks: Each landmark and its time of arrival, by object id.
        cache: Is read, and then replaced by this fusion.
    """
    objects: dict[str, FloorObject] = {}
    before, by_id = cache.by_id, {}
    for object_id, observed_tracks in groups.items():
        fused = before.get(object_id)
        if fused is None or fused[0] != observed_tracks:
            fused = observed_tracks, fused_objects(object_id, frame, observed_tracks)
        by_id[object_id] = fused
        objects |= fused[1]
    cache.by_id = by_id
    if landmarks:
        _add_remembered(objects, landmarks)
    return objects


def fused_objects(
    object_id: str, frame: str, observed_tracks: Sequence[ObservedTrack]
) -> dict[str, FloorObject]:
    """Return the objects that the tracks of one id make: usually one, and more if the tracks contradict each other."""
    if len(observed_tracks) == 1 and observed_tracks[0].track.state == "seen":  # the usual case
        at_ns = observed_tracks[0].at_ns
        estimate = fuse(observed_tracks, at_ns)
        return {object_id: object_of(object_id, frame, observed_tracks, estimate, at_ns)}
    objects: dict[str, FloorObject] = {}
    seen, at_ns, due_ns = _seen(observed_tracks)
    if not seen:
        return objects
    # A dead observer's tracks are extrapolated in a straight line. They count as evidence, but not for the position.
    punctual = seen
    if due_ns < at_ns:
        punctual = [observed for observed in seen if observed.due_ns >= at_ns] or seen
    for cluster, estimate in clusters(punctual, at_ns):
        if not objects and _counts(cluster, len(seen) - len(punctual)):
            objects[object_id] = object_of(object_id, frame, cluster, estimate, at_ns)
        elif _counts(cluster, 0):
            split_id = f"{object_id}-{cluster[0].device}-{cluster[0].sensor}"
            objects[split_id] = object_of(split_id, frame, cluster, estimate, at_ns)
    return objects


def _seen(observed_tracks: Sequence[ObservedTrack]) -> tuple[list[ObservedTrack], int, int]:
    """Return the detected tracks, the time of their newest scan, and the earliest time at which a report is due."""
    seen: list[ObservedTrack] = []
    at_ns = due_ns = 0
    for observed in observed_tracks:
        if observed.track.state in {"seen", "doubted"}:
            if not seen or observed.at_ns > at_ns:
                at_ns = observed.at_ns
            if not seen or observed.due_ns < due_ns:
                due_ns = observed.due_ns
            seen.append(observed)
    return seen, at_ns, due_ns


def _counts(cluster: Sequence[ObservedTrack], late_observers: int) -> bool:
    """Return whether a cluster of tracks counts as an object. A disputed track needs a second observer."""
    return len(cluster) + late_observers > 1 or cluster[0].track.state == "seen"


def object_of(
    object_id: str, frame: str, cluster: Sequence[ObservedTrack], estimate: Estimate, at_ns: int
) -> FloorObject:
    """Build the object for a cluster of tracks, given their fused estimate at a time."""
    xx, xy, yy = estimate.covariance
    error_m = math.sqrt((xx + yy) / 2 + math.hypot((xx - yy) / 2, xy))
    vx, vy = estimate.vx, estimate.vy
    for observed in cluster:
        # A robot knows its velocity better than those who watch it.
        if observed.sensor == POSE_REPORT and observed.due_ns >= at_ns:
            vx, vy = observed.track.velocity
    return FloorObject(
        object_id, cluster[0].track.kind, frame, estimate.x, estimate.y, vx, vy,
        error_m, tuple(map(_observer, cluster)), at_ns,
    )  # fmt: skip


def remembered_object(object_id: str, landmark: Landmark, at_ns: int) -> FloorObject:
    """Build the object for a landmark that has arrived at a time."""
    x, y = landmark.position
    return FloorObject(
        object_id, landmark.kind, landmark.frame, x, y, 0.0, 0.0, landmark.error_m, (), at_ns
    )


def _add_remembered(
    objects: dict[str, FloorObject], landmarks: Mapping[str, tuple[Landmark, int]]
) -> None:
    """Add the landmarks that nobody sees, unless an object without a landmark of its own is at the same place."""
    cells: dict[tuple[str, float, float], list[FloorObject]] = {}
    for tracked in objects.values():
        if tracked.id not in landmarks:
            cells.setdefault((tracked.kind, tracked.x_m // 1, tracked.y_m // 1), []).append(tracked)
    for object_id in sorted(landmarks.keys() - objects.keys(), key=seniority):
        landmark, at_ns = landmarks[object_id]
        kind, (x, y) = landmark.kind, landmark.position
        columns, rows = (
            {(coordinate - SAME_PLACE_M) // 1, (coordinate + SAME_PLACE_M) // 1}
            for coordinate in (x, y)
        )
        near = (other for i in columns for j in rows for other in cells.get((kind, i, j), ()))
        if all(math.hypot(other.x_m - x, other.y_m - y) > SAME_PLACE_M for other in near):
            objects[object_id] = remembered_object(object_id, landmark, at_ns)
