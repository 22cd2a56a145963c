"""Lost objects: a deciding device's memory of what nobody has seen leave.

A track ends for one of two reasons. If its observer still looks at the place, the object has gone. If the observer has
died, gone blind or turned away, the object is *lost*, and stays in the cautious view until one of these happens:

- Another observer detects it there, and so takes it over.
- An observer that can be believed sees the place empty for `EMPTY_NS`. Its own observer can be. One that covered the
  place and kept missing the object cannot, and neither can another device's nominal coverage.
- It no longer matters to this device, or an operator releases it.

Unlike the rest of the world, this memory depends on what one device has heard, and in which order. It does no I/O.
"""

from __future__ import annotations

import math
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final, NamedTuple

import msgspec
from msgspec.structs import replace

from flockmq_agent.contract.payloads.floor import Track  # noqa: TC001 - msgspec reads the annotation
from flockmq_agent.world.floor.cautious import (
    SAME_PLACE_M,
    CautiousObject,
    detected_ns,
    detected_place,
    from_tracks,
    gap_m,
    is_recent,
)
from flockmq_agent.world.floor.fusion import Member
from flockmq_agent.world.floor.geometry import covers_point, depth_in

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence

    from flockmq_agent.contract.payloads.floor import Coverage, Point
    from flockmq_agent.world.floor.observing import Observing

__all__ = ["LostObjects", "LostTrack"]

EMPTY_NS: Final = 1_000_000_000
EMPTY_REPORTS: Final = 3
"""How long, and in how many reports, a place must look empty. A track outlasts as many misses."""
EDGE_M: Final = 0.2
"""The jitter of a coverage's edge, from the noise of poses and ranges."""
SAME_ID_M: Final = 1.0
"""How far two observers may disagree about an object that they follow under one id."""
LOST_MAX: Final = 512
"""Maximum lost tracks: those of two full observers. Each is compared with each report. The oldest stay, since they may
hold a robot already."""


class LostTrack(msgspec.Struct, frozen=True):
    """The last detection of a lost object, as it is stored across restarts."""

    frame: str
    device: str
    sensor: str
    track: Track
    outside_m: float
    """How far outside of its observer's coverage it was detected; usually 0."""
    missed_by: frozenset[str] | None
    """The observers that covered its place. None if it was detected just once, so that their silence proves nothing."""
    beside: frozenset[str]
    """The ids of the objects that its observer saw next to it, and that therefore cannot be it."""

    @property
    def observer(self) -> str:
        """The observer's name: `device` or `device/sensor`."""
        return f"{self.device}/{self.sensor}" if self.sensor else self.device


class _Followed(NamedTuple):
    """The last detection of a track that its observer still reports."""

    member: Member
    observer: Observing
    views: Mapping[str, Coverage]
    is_repeated: bool


@dataclass(slots=True)
class _Lost:
    stored: LostTrack
    member: Member
    empty: dict[str, tuple[int, int]] = field(default_factory=dict)
    """By observer that sees the place empty: since when, and in how many reports."""


class LostObjects:
    """The lost objects of one device.

    Args:
        device: This device's id.
        matters: Returns whether the device decides on a track of a frame.
    """

    def __init__(self, device: str, matters: Callable[[str, Member], bool]) -> None:
        self._device, self._matters = device, matters
        self._followed: dict[str, dict[str, _Followed]] = {}
        """By observer and object id."""
        self._lost: list[_Lost] = []

    @property
    def tracks(self) -> list[LostTrack]:
        """The lost tracks, the oldest first."""
        return [each.stored for each in self._lost]

    def restore(self, tracks: Iterable[LostTrack], now_ns: int) -> None:
        """Add the tracks that were lost before the device's start."""
        for each in tracks:
            self._add(
                each, Member(each.device, each.sensor, each.observer, each.track, now_ns, now_ns)
            )

    def release(self) -> None:
        """Forget all lost objects."""
        self._lost.clear()

    def objects(self) -> Iterator[CautiousObject]:
        """Yield each lost object, standing where it was last detected."""
        groups: dict[tuple[str, str], list[Member]] = {}
        for each in self._lost:
            groups.setdefault((each.stored.frame, each.member.track.object), []).append(each.member)
        for (frame, _), members in groups.items():
            for fused in from_tracks(frame, members, is_id_taken=True):
                x, y = detected_place(fused.members[0].track)
                standing = replace(fused.object, x_m=x, y_m=y, vx_mps=0.0, vy_mps=0.0, observers=())
                yield CautiousObject(standing, fused.members, is_lost=True)

    def on_silence(self, observer: str) -> None:
        """Note that an observer's report has expired."""
        for each in self._followed.pop(observer, {}).values():
            self._lose(each)

    def on_report(
        self, observer: Observing, previous: Observing | None, views: Mapping[str, Coverage]
    ) -> None:
        """Note a report. `views` has the last coverage that each observer has stated, and must not change later."""
        report, before = observer.report, self._followed.pop(observer.name, {})
        followed, detected = {}, []
        for member in observer.members():
            track = member.track
            known = before.pop(track.object, None) if is_recent(track, report.period_ms) else None
            if track.state != "hidden" and track.age_ms <= report.period_ms:
                detected.append(member)
                if known is None or detected_ns(member) > known.member.at_ns:
                    known = _Followed(member, observer, views, known is not None)
            if known is not None and self._matters(report.frame, known.member):
                followed[track.object] = known
        # After a pause the observer may have restarted, and one scan does not show that its objects have gone.
        has_paused = previous is None or observer.published_ns > previous.due_ns
        for each in before.values():
            frame, track = each.observer.report.frame, each.member.track
            if has_paused or not _still_sees(observer, frame, track, _outside_m(each)):
                self._lose(each)
        self._hand_over(observer, detected)
        if followed:
            self._followed[observer.name] = followed
        self._lost = [each for each in self._lost if self._stays(each, observer, detected)]

    def _hand_over(self, observer: Observing, detected: Sequence[Member]) -> None:
        """Forget other observers' older detections of the objects that this one has detected."""
        by_id = {each.track.object: each for each in detected}
        for tracks in self._followed.values():
            for object_id, each in list(tracks.items()):
                candidates = [by_id[object_id]] if object_id in by_id else []
                if observer.published_ns > each.member.due_ns:  # otherwise the ids will merge
                    candidates = list(detected)
                if each.observer.report.frame == observer.report.frame and any(
                    _continues(each.member, later, observer)
                    and later.track.object not in _beside(each)
                    for later in candidates
                ):
                    del tracks[object_id]

    def _lose(self, followed: _Followed) -> None:
        member, place = followed.member, detected_place(followed.member.track)
        covering = (
            name for name, view in followed.views.items() if _distance_m(view, place) < EDGE_M
        )
        stored = LostTrack(
            followed.observer.report.frame, member.device, member.sensor, member.track, _outside_m(followed),
            frozenset(covering) if followed.is_repeated else None, _beside(followed),
        )  # fmt: skip
        self._add(stored, member)

    def _add(self, stored: LostTrack, member: Member) -> None:
        if len(self._lost) < LOST_MAX:
            self._lost.append(_Lost(stored, member))

    def _stays(self, lost: _Lost, observer: Observing, detected: Sequence[Member]) -> bool:
        """Update a lost object with a report, and return whether it is still lost."""
        if observer.report.frame != lost.stored.frame:
            return True
        if not self._matters(lost.stored.frame, lost.member) or any(
            each.track.object not in lost.stored.beside and _continues(lost.member, each, observer)
            for each in detected
        ):
            return False
        since_ns, reports = lost.empty.pop(observer.name, (observer.scanned_ns, 0))
        if observer.scanned_ns <= lost.member.at_ns or not self._is_believed(lost, observer):
            return True
        lost.empty[observer.name] = since_ns, reports + 1
        return reports + 1 < EMPTY_REPORTS or observer.scanned_ns - since_ns < EMPTY_NS

    def _is_believed(self, lost: _Lost, observer: Observing) -> bool:
        """Return whether an observer would have detected a lost object."""
        stored, covers = lost.stored, observer.report.covers
        if observer.name == lost.member.observer:
            return _still_sees(observer, stored.frame, stored.track, stored.outside_m)
        if covers is None or observer.is_blind:
            return False
        # A robot's own sector comes to cover a new place only if the robot was free to move.
        is_witness = not covers.is_nominal or observer.device == self._device
        return (
            stored.missed_by is None or (is_witness and observer.name not in stored.missed_by)
        ) and covers_point(covers, *detected_place(stored.track), stored.track.kind)


def _continues(earlier: Member, later: Member, observer: Observing) -> bool:
    """Return whether an observer's detection is of the same object as an earlier one."""
    if later.track.kind != earlier.track.kind or detected_ns(later) < detected_ns(earlier):
        return False
    gap, covers = gap_m(earlier, later), observer.report.covers
    return gap <= SAME_PLACE_M or (
        gap <= SAME_ID_M
        and later.track.object == earlier.track.object
        and (covers is None or covers_point(covers, *detected_place(earlier.track)))
    )


def _beside(followed: _Followed) -> frozenset[str]:
    track = followed.member.track
    return frozenset(
        each.object
        for each in followed.observer.report.tracks
        if each is not track and each.age_ms == track.age_ms
        and math.dist(each.position, track.position) <= 2 * SAME_ID_M
    )  # fmt: skip


def _outside_m(followed: _Followed) -> float:
    view = followed.views.get(followed.member.observer)
    return 0.0 if view is None else _distance_m(view, detected_place(followed.member.track))


def _still_sees(observer: Observing, frame: str, track: Track, outside_m: float) -> bool:
    """Return whether an observer sees a track's place as well as when it detected the track."""
    covers = observer.report.covers
    if observer.is_blind or observer.report.frame != frame:
        return False
    return covers is None or _distance_m(covers, detected_place(track)) <= outside_m + EDGE_M


def _distance_m(coverage: Coverage, place: Point) -> float:
    """Return the distance from a place to a coverage; 0 if it is covered."""
    if covers_point(coverage, *place):
        return 0.0
    in_spots = (depth_in(spot, *place) for spot in coverage.blind)
    return max([-depth_in(coverage.outline, *place), *in_spots])
