"""The cautious view of a floor, on which models, rules and zones decide.

For the map (`objects.py`), a false detection is as bad as a missed person, so it leaves out tracks that are new,
disputed or hidden, and averages the others. For a decision, a missed person is far worse. So this view has every track,
and each object has all the *places* at which the evidence puts it. A query takes the place that matters to it, such as
the nearest. This module does no I/O.
"""

from __future__ import annotations

import math
from operator import attrgetter
from typing import TYPE_CHECKING, Final

import msgspec

from flockmq_agent.world.floor.fusion import ObservedTrack, clusters
from flockmq_agent.world.floor.geometry import contains
from flockmq_agent.world.floor.objects import PREDICTION_S_MAX, FloorObject, object_of
from flockmq_agent.world.floor.observing import POSE_REPORT

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Sequence

    from flockmq_agent.contract.payloads.floor import Point, Polygon, Track

MISSED_MS: Final = 1_000
"""How long a track counts after its last detection. A detector that finds somebody in 70 % of five frames a second
misses them for longer less than 0.1 % of the time."""
MISSED_PERIODS: Final = 2.5
"""For how many scan periods a slow observer's track counts after its last detection, so that it outlasts two misses."""
SAME_PLACE_M: Final = 0.5
"""Two detections that are nearer than this cannot be two people."""
SAME_OBJECT_M: Final = 1.5
"""A track that is further than this from the map's object with its id counts as a second object."""
_shift: Final = attrgetter("track.shift")


class CautiousObject(msgspec.Struct, frozen=True, gc=False):
    """An object that decisions must allow for, with the tracks that are evidence of it. A landmark has no tracks."""

    object: FloorObject
    observed_tracks: Sequence[ObservedTrack] = ()
    is_lost: bool = False
    """Whether the object's observer has stopped looking, and nobody has seen it leave (`lost.py`)."""

    @property
    def id(self) -> str:
        """The object id that the tracks have. That of `object` has a suffix if they contradict others with this id."""
        return self.observed_tracks[0].track.object if self.observed_tracks else self.object.id

    @property
    def body(self) -> ObservedTrack | None:
        """The track in which a robot reports this object as itself; None if there is none."""
        for observed in self.observed_tracks:
            if observed.sensor == POSE_REPORT:
                return observed
        return None

    def places(self, at_ns: int) -> list[Point]:
        """Return where the object may be at a time: wherever a track has detected it, or predicts it.

        No place depends on another track, so a prediction or a further observer can only add places.
        """
        places: list[Point] = []
        for observed in with_shifted(self.observed_tracks):
            track = observed.track
            detected = detected_place(track)
            places += detected, _moved(detected, track.velocity, at_ns - detected_ns(observed))
            if track.detected_at is not None:  # the filter is elsewhere
                places.append(_moved(track.position, track.velocity, at_ns - observed.at_ns))
            if track.expected_at is not None:  # the track's identity or its velocity is wrong
                places.append(track.expected_at)
            if observed.jumped_from:
                places += [place for _, place in observed.jumped_from]
        return [*dict.fromkeys(places)] or [(self.object.x_m, self.object.y_m)]

    def velocity_at(self, place: Point, at_ns: int) -> Point:
        """Return the object's velocity at one of its possible positions; zero if it must have stopped there."""
        body = self.body
        if body is not None and at_ns <= body.due_ns and not self.is_lost:
            return (0.0, 0.0) if place == body.track.expected_at else body.track.velocity
        for observed in with_shifted(self.observed_tracks):
            track = observed.track
            is_missed = track.age_ms or at_ns > observed.due_ns
            if place == track.expected_at or (is_missed and place == detected_place(track)):
                return 0.0, 0.0
        return self.object.vx_mps, self.object.vy_mps

    def may_be_in(self, outline: Polygon) -> bool:
        """Return whether any possible position of the object, at the time of its newest scan, is in a polygon."""
        return any(contains(outline, x, y) for x, y in self.places(self.object.at_ns))

    def nearest_to(self, x_m: float, y_m: float) -> FloorObject:
        """Return a copy of the object at its possible position nearest to a point, as of its newest scan."""
        x, y = min(self.places(self.object.at_ns), key=lambda place: math.dist(place, (x_m, y_m)))
        return msgspec.structs.replace(self.object, x_m=x, y_m=y)


def detected_ns(observed: ObservedTrack) -> int:
    """Return when a track was last detected."""
    return observed.at_ns - int(observed.track.age_ms * 1e6)


def detected_place(track: Track) -> Point:
    """Return where a track was last detected."""
    if track.detected_at or not track.age_ms:
        return track.detected_at or track.position
    (x, y), (vx, vy), seconds = track.position, track.velocity, track.age_ms / 1e3
    return x - vx * seconds, y - vy * seconds


def reach_m(track: Track, jumped_from: Iterable[tuple[int, Point]] = ()) -> float:
    """Return how far from a track's position its object may be, by any of its detections or predictions."""
    speed_mps = math.hypot(*track.velocity)
    if track.detected_at:
        radius_m = speed_mps * PREDICTION_S_MAX + math.dist(track.position, track.detected_at)
    else:
        radius_m = speed_mps * (PREDICTION_S_MAX + track.age_ms / 1e3)
    if track.expected_at:
        radius_m += math.dist(track.position, track.expected_at)
    for _, place in jumped_from:
        radius_m = max(radius_m, math.dist(track.position, place))
    return radius_m + math.hypot(*track.shift) if track.shift else radius_m


def shift_change_m(old: Track, new: Track) -> float:
    """Return the change in a track's `shift`, the position offset that results from an ambiguous age."""
    return math.dist(old.shift or (0, 0), new.shift or (0, 0))


def with_shifted(observed_tracks: Sequence[ObservedTrack]) -> Sequence[ObservedTrack]:
    """Return the tracks; one with an ambiguous position appears twice, without and with its offset (`shift`)."""
    if not any(map(_shift, observed_tracks)):
        return observed_tracks
    return [
        _shifted(observed, *shift)
        for observed in observed_tracks
        for shift in ((0, 0), observed.track.shift)
        if shift
    ]


def _shifted(observed: ObservedTrack, dx: float, dy: float) -> ObservedTrack:
    def moved(place: Point) -> Point:
        return place[0] + dx, place[1] + dy

    old = observed.track
    track = msgspec.structs.replace(
        old,
        position=moved(old.position),
        detected_at=old.detected_at and moved(old.detected_at),
        expected_at=old.expected_at and moved(old.expected_at),
        shift=None,
    )
    earlier = tuple((at_ns, moved(place)) for at_ns, place in observed.jumped_from)
    return msgspec.structs.replace(observed, track=track, jumped_from=earlier)


def gap_m(earlier: ObservedTrack, later: ObservedTrack) -> float:
    """Return a track's distance from an earlier detection: now or at that detection's time, whichever is less."""
    place = detected_place(earlier.track)
    now, then = detected_place(later.track), predicted_place(later, detected_ns(earlier))
    return min(math.dist(place, now), math.dist(place, then))


def is_recent(track: Track, period_ms: float) -> bool:
    """Return whether a track was detected recently enough for decisions, given its observer's scan period."""
    return track.state != "hidden" or track.age_ms <= max(MISSED_MS, MISSED_PERIODS * period_ms)


def cautious_objects(
    frame: str,
    observed_tracks: Sequence[ObservedTrack],
    shown: FloorObject | None,
    period_ms: Callable[[ObservedTrack], float],
) -> list[CautiousObject]:
    """Return the objects that decisions must allow for under one id: the map's, and any from other recent tracks."""
    if shown is not None and len(shown.observers) == len(observed_tracks):
        return [CautiousObject(shown, observed_tracks)]
    objects, counted = [], [m for m in observed_tracks if is_recent(m.track, period_ms(m))]
    if shown is not None:
        objects.append(CautiousObject(shown, [m for m in counted if _belongs(m, shown)]))
        counted = [m for m in counted if m not in objects[0].observed_tracks]
    return [*objects, *from_tracks(frame, counted, is_id_taken=shown is not None)]


def from_tracks(
    frame: str, observed_tracks: Sequence[ObservedTrack], *, is_id_taken: bool
) -> Iterator[CautiousObject]:
    """Cluster the tracks of one id, whatever their state, and yield a fused object for each cluster."""
    if not observed_tracks:
        return
    at_ns = max(observed.at_ns for observed in observed_tracks)
    for number, (cluster, estimate) in enumerate(clusters(observed_tracks, at_ns)):
        first = cluster[0]
        suffix = f"-{first.device}-{first.sensor}" if number or is_id_taken else ""
        fused = object_of(first.track.object + suffix, frame, cluster, estimate, at_ns)
        yield CautiousObject(fused, cluster)


def predicted_place(observed: ObservedTrack, at_ns: int) -> Point:
    """Return a track's last detection, moved along its velocity to a time."""
    return _moved(
        detected_place(observed.track), observed.track.velocity, at_ns - detected_ns(observed)
    )


def _moved(place: Point, velocity: Point, elapsed_ns: int) -> Point:
    seconds = min(max(elapsed_ns / 1e9, -PREDICTION_S_MAX), PREDICTION_S_MAX)
    return place[0] + velocity[0] * seconds, place[1] + velocity[1] * seconds


def _belongs(observed: ObservedTrack, shown: FloorObject) -> bool:
    return observed.observer in shown.observers or (
        observed.track.kind == shown.kind
        and math.dist(observed.track.position, shown.position_at(observed.at_ns)) <= SAME_OBJECT_M
    )
