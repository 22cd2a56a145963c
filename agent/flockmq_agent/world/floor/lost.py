"""Lost objects: a deciding device's memory of what nobody has seen leave.

A track ends for one of two reasons. If its observer still looks at the place, the object has gone. If the observer has
died, gone blind or turned away, the object is *lost*, and stays in the cautious view until one of these happens:

- Another track takes it over: one that has its id, or that began at its place, and has lasted `SUSTAINED` reports.
- An observer that can be believed sees the place empty for `EMPTY_NS`. Those that detected the object can be. One that
  covered the place and missed the object cannot, and neither can another device's nominal coverage.
- It is no longer near this device or in its zones, or an operator releases it.

Unlike the rest of the world, this memory depends on what one device has heard, and in which order. It does no I/O.
"""

from __future__ import annotations

import math
from dataclasses import dataclass, field
from functools import cached_property
from typing import TYPE_CHECKING, Final, Protocol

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
from flockmq_agent.world.floor.index import Circle
from flockmq_agent.world.floor.raster import bounds_of

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping, Sequence

    from flockmq_agent.contract.payloads.floor import Coverage, Point
    from flockmq_agent.world.floor.observing import Observing

__all__ = ["Decider", "LostObjects", "LostTrack"]

SUSTAINED: Final = 3
"""In how many reports a track must be detected, or a place look empty, for that to be no glitch of a detector."""
EMPTY_NS: Final = 1_000_000_000
"""How long a place must look empty, which is as long as a missed track counts."""
JITTER_NS: Final = 30_000_000
"""By how much the time of one detection may differ between two reports, from rounding and the network."""
EDGE_M: Final = 0.2
"""The jitter of a coverage's edge, from the noise of poses and ranges."""
SAME_ID_M: Final = 1.0
"""How far two observers may disagree about an object that they follow under one id."""
STANDING_MPS: Final = 0.3
"""The speed below which an object stands."""
FAR_PERIOD_NS: Final = 1_000_000_000
"""The time between the reports of a distant observer that are followed. Its last one always is."""
LOST_MAX: Final = 512
"""Maximum lost tracks: those of two full observers. The oldest stay, since they may hold a robot already."""


class Decider(Protocol):
    """Says which objects a device decides on."""

    def takes(self, member: Member) -> bool:
        """Return whether an input or a rule takes a track's kind, and the track is not the device itself."""

    def reaches(self, frame: str, track: Track) -> bool:
        """Return whether a track is where an input or a rule may depend on it."""


class LostTrack(msgspec.Struct, frozen=True):
    """The last detection of a lost object, as it is stored across restarts."""

    frame: str
    device: str
    sensor: str
    track: Track
    outside_m: float
    """How far outside of its observer's coverage it was detected; usually 0."""
    reports: int
    """In how many reports it was detected, up to `SUSTAINED`."""
    seen_by: frozenset[str]
    """The observers that had the object too."""
    missed_by: frozenset[str]
    """The observers that covered its place, and did not have it."""

    @property
    def is_standing(self) -> bool:
        """Whether the object stood still."""
        return math.hypot(*self.track.velocity) < STANDING_MPS

    @property
    def observer(self) -> str:
        """The observer's name: `device` or `device/sensor`."""
        return f"{self.device}/{self.sensor}" if self.sensor else self.device


class _Scan:
    """Some tracks of one report, with a spatial index."""

    def __init__(self, observer: Observing, members: Sequence[Member]) -> None:
        self.observer, self.members = observer, members

    @cached_property
    def by_id(self) -> Mapping[str, Member]:
        """The tracks by object id."""
        return {each.track.object: each for each in self.members}

    @cached_property
    def _cells(self) -> Mapping[Point, list[Member]]:
        cells: dict[Point, list[Member]] = {}
        for each in self.members:
            x, y = detected_place(each.track)
            cells.setdefault((x // 1, y // 1), []).append(each)
        return cells

    @cached_property
    def ground(self) -> Circle:
        """A bounding circle of the scan's detections and coverage, with a margin for matching."""
        covers = self.observer.report.covers
        places = [detected_place(each.track) for each in self.members]
        return Circle.around([*places, *(covers.outline if covers else ())], SAME_ID_M)

    def at_place_of(self, other: Member) -> Iterator[Member]:
        """Yield the tracks of the same kind that were detected within `SAME_PLACE_M` of another."""
        x, y = place = detected_place(other.track)
        for column in ((x - SAME_PLACE_M) // 1, (x + SAME_PLACE_M) // 1):
            for row in ((y - SAME_PLACE_M) // 1, (y + SAME_PLACE_M) // 1):
                for each in self._cells.get((column, row), ()):
                    is_near = math.dist(place, detected_place(each.track)) <= SAME_PLACE_M
                    if is_near and each.track.kind == other.track.kind:
                        yield each


@dataclass(slots=True)
class _Followed:
    """A track that its observer still reports."""

    first: Member
    last: Member
    """Its first and its last detection."""
    scans: Mapping[str, _Scan]
    """The reports of all observers at the last detection."""
    reports: int = 1
    is_taken_over: bool = False
    """Whether another observer has detected the object since, and so answers for it."""


@dataclass(slots=True)
class _Lost:
    stored: LostTrack
    last: Member
    empty: dict[str, tuple[int, int]] = field(default_factory=dict)
    """By observer that sees the place empty: since when, and in how many reports."""


class LostObjects:
    """The lost objects of one device.

    Args:
        device: This device's id.
        decider: Says which objects matter to it.
    """

    def __init__(self, device: str, decider: Decider) -> None:
        self._device, self._decider = device, decider
        self._scans: Mapping[str, _Scan] = {}
        """By living observer. Each change makes a new mapping."""
        self._followed: dict[str, dict[str, _Followed]] = {}
        """By observer and object id."""
        self._lost: list[_Lost] = []
        self._skipped: dict[str, Observing] = {}
        """By distant observer: its newest report, unless that was followed."""
        self._far: set[str] = set()

    @property
    def tracks(self) -> list[LostTrack]:
        """The lost tracks, the oldest first."""
        return [each.stored for each in self._lost]

    def followed(self) -> list[LostTrack]:
        """Return the tracks that were detected repeatedly, as they would be lost if this device ended now."""
        return [
            _stored(each)
            for tracks in self._followed.values()
            for each in tracks.values()
            if each.reports > 1 and self._decider.reaches(_frame_of(each), each.last.track)
        ][:LOST_MAX]

    def restore(self, tracks: Iterable[LostTrack], now_ns: int) -> None:
        """Add the tracks that were lost before the device's start."""
        for each in tracks:
            member = Member(each.device, each.sensor, each.observer, each.track, now_ns, now_ns)
            self._lost.append(_Lost(each, member))
        del self._lost[LOST_MAX:]

    def release(self) -> None:
        """Forget all lost objects."""
        self._lost.clear()

    def objects(self) -> Iterator[CautiousObject]:
        """Yield each lost object, standing where it was last detected."""
        groups: dict[tuple[str, str], list[Member]] = {}
        for each in self._lost:
            groups.setdefault((each.stored.frame, each.last.track.object), []).append(each.last)
        unseen = {
            each.last.track.object for each in self._lost if not self._is_in_view(each.stored)
        }
        for (frame, object_id), members in groups.items():
            for fused in from_tracks(frame, members, is_id_taken=True):
                x, y = detected_place(fused.members[0].track)
                standing = replace(fused.object, x_m=x, y_m=y, vx_mps=0.0, vy_mps=0.0, observers=())
                yield CautiousObject(
                    standing, fused.members, is_lost=True, is_in_view=object_id not in unseen
                )

    def on_silence(self, observer: str) -> None:
        """Note that an observer's report has expired."""
        if skipped := self._skipped.pop(observer, None):
            self._apply(skipped)
        self._far.discard(observer)
        self._scans = {name: each for name, each in self._scans.items() if name != observer}
        for each in self._followed.pop(observer, {}).values():
            self._lose(each)

    def on_report(self, observer: Observing, *, is_far: bool = False) -> None:
        """Note a report. `is_far` says that none of its tracks could be lost now, or soon."""
        name = observer.name
        skipped = self._skipped.pop(name, None)
        if not is_far:
            self._far.discard(name)
            if skipped is not None:
                self._apply(skipped)
        elif name not in self._far:
            self._far.add(name)
        elif observer.published_ns - self._scans[name].observer.published_ns < FAR_PERIOD_NS:
            self._skipped[name] = observer
            return
        self._apply(observer)

    def _apply(self, observer: Observing) -> None:
        name, period_ms, takes = observer.name, observer.report.period_ms, self._decider.takes
        recent = [
            each for each in observer.members() if is_recent(each.track, period_ms) and takes(each)
        ]
        scan, previous = _Scan(observer, recent), self._scans.get(name)
        self._scans = {**self._scans, name: scan}
        ended = self._followed.pop(name, {})
        followed = self._follow(scan, previous, ended)
        # After a pause the observer may have restarted, and one scan does not show that its objects have gone.
        has_paused = previous is None or observer.published_ns > previous.observer.due_ns
        for each in ended.values():
            if has_paused or not _still_sees(
                observer, _frame_of(each), each.last.track, _outside_m(each)
            ):
                self._lose(each)
        self._take_over(scan, followed)
        if followed:
            self._followed[name] = followed
        self._lost = [each for each in self._lost if self._stays(each, observer)]

    def _follow(
        self, scan: _Scan, previous: _Scan | None, before: dict[str, _Followed]
    ) -> dict[str, _Followed]:
        """Return an observer's tracks after a scan, and take those that go on out of `before`."""
        followed = {}
        for member in scan.members:
            known = before.pop(member.track.object, None)
            if known is None and previous is not None:  # a merge changes the id
                ids = (each.track.object for each in previous.at_place_of(member))
                known = next(
                    (before.pop(i) for i in ids if i in before and i not in scan.by_id), None
                )
            if known is None:
                known = _Followed(member, member, self._scans)
            elif detected_ns(member) > detected_ns(known.last) + JITTER_NS:
                known = _Followed(known.first, member, self._scans, known.reports + 1)
            followed[member.track.object] = known
        return followed

    def _take_over(self, scan: _Scan, followed: Mapping[str, _Followed]) -> None:
        """Let the sustained tracks that a scan has just detected answer for older detections of their objects."""
        sustained = {
            object_id: each
            for object_id, each in followed.items()
            if each.scans is self._scans and each.reports >= SUSTAINED
        }
        if not sustained:
            return
        observer = scan.observer
        begun = _Scan(
            observer, [each.first for each in sustained.values() if each.reports == SUSTAINED]
        )

        def is_continued(frame: str, earlier: Member) -> bool:
            same, at_ns = sustained.get(earlier.track.object), detected_ns(earlier)
            return frame == observer.report.frame and (
                (
                    same is not None
                    and detected_ns(same.last) >= at_ns
                    and _agree(earlier, same.last, observer)
                )
                or any(detected_ns(each) > at_ns for each in begun.at_place_of(earlier))
            )

        for name in self._followed.keys() - self._far:  # far tracks are hardly ever lost
            tracks = self._followed[name]
            if not begun.members and tracks.keys().isdisjoint(sustained):
                continue
            # The ids of an observer that still reports will merge, so only a late one's are looked up by place.
            other = self._scans[name].observer
            is_late = begun.members and (other.is_blind or observer.published_ns > other.due_ns)
            for object_id in tracks if is_late else tracks.keys() & sustained.keys():
                each = tracks[object_id]
                each.is_taken_over = each.is_taken_over or is_continued(_frame_of(each), each.last)
        self._lost = [
            each
            for each in self._lost
            if not is_continued(each.stored.frame, each.last)
            or _is_passer_by(sustained.get(each.last.track.object), each.stored)
        ]

    def _lose(self, followed: _Followed) -> None:
        has_room = len(self._lost) < LOST_MAX
        if (
            has_room
            and not followed.is_taken_over
            and self._decider.reaches(_frame_of(followed), followed.last.track)
        ):
            self._lost.append(_Lost(_stored(followed), followed.last))

    def _stays(self, lost: _Lost, observer: Observing) -> bool:
        """Update a lost object with a report, and return whether it is still lost."""
        stored = lost.stored
        if observer.device == self._device and not self._decider.reaches(
            stored.frame, stored.track
        ):
            return False
        since_ns, reports = lost.empty.pop(observer.name, (observer.scanned_ns, 0))
        if observer.scanned_ns <= lost.last.at_ns or not self._is_believed(stored, observer):
            return True
        lost.empty[observer.name] = since_ns, reports + 1
        return reports + 1 < SUSTAINED or observer.scanned_ns - since_ns < EMPTY_NS

    def _is_in_view(self, lost: LostTrack) -> bool:
        """Return whether an observer that looked at a lost object's place still does, and is believed."""
        names = (lost.seen_by | lost.missed_by) & self._scans.keys()
        return any(self._is_believed(lost, self._scans[name].observer) for name in names)

    def _is_believed(self, lost: LostTrack, observer: Observing) -> bool:
        """Return whether an observer would have detected a lost object."""
        name, covers = observer.name, observer.report.covers
        if name == lost.observer or name in lost.seen_by:
            outside_m = lost.outside_m if name == lost.observer else 0.0
            return _still_sees(observer, lost.frame, lost.track, outside_m)
        if covers is None or observer.is_blind or observer.report.frame != lost.frame:
            return False
        # To have missed a brief detection, which may be a ghost, discredits an observer less.
        if not covers.is_nominal:
            is_credible = name not in lost.missed_by or lost.reports < SUSTAINED
        else:  # a robot's own sector comes to cover a new place only if the robot was free to move
            is_credible = (
                observer.device == self._device and name not in lost.missed_by
            ) or lost.reports == 1
        return is_credible and covers_point(covers, *detected_place(lost.track), lost.track.kind)


def _is_passer_by(followed: _Followed | None, lost: LostTrack) -> bool:
    """Return whether a track with the id of a standing object came from elsewhere, and its observer had missed that."""
    return (
        followed is not None
        and followed.last.observer in lost.missed_by
        and lost.is_standing
        and math.dist(detected_place(followed.first.track), detected_place(lost.track)) > SAME_ID_M
    )


def _frame_of(followed: _Followed) -> str:
    return followed.scans[followed.last.observer].observer.report.frame


def _stored(followed: _Followed) -> LostTrack:
    """Return a track with what the other observers made of it at its last detection."""
    last, frame, place = followed.last, _frame_of(followed), detected_place(followed.last.track)
    own, seen_by, missed_by = followed.scans[last.observer], set(), set()
    for name, scan in followed.scans.items():
        report, same = scan.observer.report, scan.by_id.get(last.track.object)
        if scan is own or report.frame != frame or not (same or scan.ground.touches(place, 0)):
            continue
        # A track that the own observer has under another id is a companion.
        if (same is not None and _agree(last, same, scan.observer)) or any(
            each.track.object not in own.by_id for each in scan.at_place_of(last)
        ):
            seen_by.add(name)
        elif report.covers is not None and _is_within(report.covers, place, EDGE_M):
            missed_by.add(name)
    return LostTrack(
        frame, last.device, last.sensor, last.track, _outside_m(followed), min(followed.reports, SUSTAINED),
        frozenset(seen_by), frozenset(missed_by),
    )  # fmt: skip


def _agree(one: Member, other: Member, observer: Observing) -> bool:
    """Return whether two tracks with one id are one object. `observer` is that of the second."""
    gap, covers = gap_m(one, other), observer.report.covers
    return one.track.kind == other.track.kind and (
        gap <= SAME_PLACE_M
        or (
            gap <= SAME_ID_M
            and (covers is None or covers_point(covers, *detected_place(one.track)))
        )
    )


def _outside_m(followed: _Followed) -> float:
    """Return how far outside of its observer's coverage a track was detected. A partial scan states no coverage."""
    covers = followed.scans[followed.last.observer].observer.report.covers
    return (
        SAME_PLACE_M if covers is None else _distance_m(covers, detected_place(followed.last.track))
    )


def _still_sees(observer: Observing, frame: str, track: Track, outside_m: float) -> bool:
    """Return whether an observer sees a track's place as well as when it detected the track."""
    covers = observer.report.covers
    if observer.is_blind or observer.report.frame != frame:
        return False
    return covers is None or _is_within(covers, detected_place(track), outside_m + EDGE_M)


def _is_within(coverage: Coverage, place: Point, margin_m: float) -> bool:
    """Return whether a place is covered, or nearly. Most observers are far away, which their bounds show."""
    (left, bottom, right, top), (x, y) = bounds_of(coverage.outline), place
    is_near = max(left - x, bottom - y, x - right, y - top) <= margin_m
    return is_near and _distance_m(coverage, place) <= margin_m


def _distance_m(coverage: Coverage, place: Point) -> float:
    """Return the distance from a place to a coverage; 0 if it is covered."""
    if covers_point(coverage, *place):
        return 0.0
    in_spots = (depth_in(spot, *place) for spot in coverage.blind)
    return max([-depth_in(coverage.outline, *place), *in_spots])
