"""Lost objects: a deciding device's memory of what nobody has seen leave, at any distance.

When a track ends and no other track continues it, its object is *lost*. It is first *held*: it stays in the cautious
view. Then it is *doubted*: it no longer stops a robot, but its place counts as unwatched. Then it is forgotten.

    the object                  is held until                       and doubted until
    stood, observer failed      its place is seen empty             a witness has seen the place empty
    stood, view moved on        its place is seen empty             the same, or for STOOD_NS
    walked, observer failed     its place is seen empty             anybody has seen the place empty
    walked, view moved on       the same, or for WALKED_NS          the same, or for `miss_ns`

A witness is an observer that had the object. A place must look empty for EMPTY_NS to end the hold, and for `miss_ns` to
end the doubt. While the observer has failed, one that has overlooked the object is not believed, so silence never frees
a robot. An operator's release forgets all.

Unlike the rest of the world, this memory depends on what one device has heard, and in which order. Its only clock is
the time of the newest report.
"""

from __future__ import annotations

import math
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final, NamedTuple, Protocol

import msgspec
from msgspec.structs import replace

from flockmq_agent.contract.payloads.floor import Track  # noqa: TC001 - msgspec reads the annotation
from flockmq_agent.world.decision.coverage import distance_m, hides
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
from flockmq_agent.world.floor.observing import POSE_REPORT

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping, Sequence

    from flockmq_agent.contract.payloads.floor import Point, Unplaced
    from flockmq_agent.world.floor.index import Patch
    from flockmq_agent.world.floor.observing import Observing

__all__ = ["MISS_NS", "Decider", "Doubt", "LostObjects", "LostTrack", "Remembered"]

SUSTAINED_NS: Final = 300_000_000
"""For how long a track must be detected to be no glitch: three scans of a camera."""
EMPTY_NS: Final = 1_000_000_000
"""How long a place must look empty to end a hold, which is as long as a missed track counts."""
MISS_NS: Final = 8_000_000_000
"""How long a detector may overlook somebody in plain view. SSD's longest miss in PETS 2009 lasts 7 s."""
WALKED_NS: Final = 5_000_000_000
"""How long a walker who has left the view is held. By then they are several metres away, or have stopped."""
STOOD_NS: Final = 300_000_000_000
"""How long a place is doubted that others see empty, while its observer works elsewhere: a robot's usual round."""
STANDING_MPS: Final = 0.3
"""The speed below which an object stands."""
EDGE_M: Final = 0.2
"""The jitter of a coverage's edge, from the noise of poses and ranges."""
SAME_ID_M: Final = 1.0
"""How far two observers may disagree about an object that they follow under one id."""
JITTER_NS: Final = 30_000_000
"""By how much the time of one detection may differ between two reports, from rounding and the network."""
LOST_MAX: Final = 512
"""Maximum lost tracks: those of two full observers. Distant and doubted ones make room for others."""
_SUSTAINED: Final = 3


class Decider(Protocol):
    """Says which objects a device decides on."""

    def takes(self, member: Member) -> bool:
        """Return whether an input or a rule takes a track's kind, and the track is not the device itself."""

    def is_near(self, frame: str, place: Point) -> bool:
        """Return whether an input or a rule may depend on a place within the next seconds."""


class LostTrack(msgspec.Struct, frozen=True, omit_defaults=True):
    """The last detection of a lost object, as it is stored across restarts."""

    frame: str
    device: str
    sensor: str
    track: Track
    outside_m: float
    """How far outside of its observer's coverage it was detected; usually 0."""
    reports: int
    """3 if the track was sustained, and less for a glimpse."""
    seen_by: frozenset[str]
    """The other witnesses."""
    missed_by: frozenset[str]
    """The observers that covered its place, and did not have it."""
    is_doubted: bool = False

    @property
    def has_stood(self) -> bool:
        """Whether the object is known to have stood still."""
        return self.reports >= _SUSTAINED and math.hypot(*self.track.velocity) < STANDING_MPS

    @property
    def observer(self) -> str:
        """The observer's name: `device` or `device/sensor`."""
        return f"{self.device}/{self.sensor}" if self.sensor else self.device


class Doubt(NamedTuple):
    """The place of a lost object that was more than a glimpse. It counts as unwatched."""

    place: Point
    kind: str
    observer: str


class Remembered(NamedTuple):
    """What the memory adds to one floor."""

    held: Sequence[CautiousObject] = ()
    doubts: Sequence[Doubt] = ()


@dataclass(slots=True)
class _Followed:
    """A track that its observer still reports."""

    first: Member
    last: Member
    patches: Mapping[str, Patch]
    """The reports of all observers at its last detection."""

    @property
    def is_sustained(self) -> bool:
        return detected_ns(self.last) - detected_ns(self.first) >= SUSTAINED_NS - JITTER_NS


@dataclass(slots=True)
class _Lost:
    stored: LostTrack
    last: Member
    place: Point
    has_failed: bool
    """Whether its observer is silent or blind, or is fixed and has lost that part of its view."""
    ids: frozenset[str] = frozenset()
    """The ids under which the other witnesses had it."""
    beside: frozenset[str] = frozenset()
    """The ids of the other objects that its observer had."""
    doubted_ns: int = 0
    """When the hold ended."""
    empty_ns: dict[str, int] = field(default_factory=dict)
    """By observer that is believed: since when it has seen the place empty."""


class LostObjects:
    """The lost objects of one device.

    Args:
        device: This device's id.
        decider: Says which objects matter to it.
        miss_ns: How long a place is doubted although it looks empty; 0 if detectors are believed.
    """

    def __init__(self, device: str, decider: Decider, miss_ns: int = 0) -> None:
        self._device, self._decider, self._miss_ns = device, decider, miss_ns
        self._patches: Mapping[str, Patch] = {}
        """By living observer: its report. Each change makes a new mapping."""
        self._followed: dict[str, dict[str, _Followed]] = {}
        """By observer and object id."""
        self._unplaced: dict[str, tuple[str, Unplaced]] = {}
        """By observer that has such detections: their frame and ground."""
        self._lost: list[_Lost] = []
        self._expiry_ns = math.inf
        """No hold or doubt ends by itself before this time."""
        self._by_frame: dict[str, Remembered] | None = None

    def by_frame(self) -> Mapping[str, Remembered]:
        """Return the held objects and the doubts of each frame."""
        if self._by_frame is None:
            frames = {each.stored.frame for each in self._lost}
            self._by_frame = {
                frame: _remembered(
                    frame, [each for each in self._lost if each.stored.frame == frame]
                )
                for frame in frames
            }
        return self._by_frame

    def failed(self) -> list[LostTrack]:
        """Return the lost tracks whose observers have failed."""
        return [each.stored for each in self._lost if each.has_failed]

    def nearby(self) -> list[LostTrack]:
        """Return the other lost tracks nearby, and the sustained ones as they would be lost if this device ended."""
        lost = [each.stored for each in self._lost if not each.has_failed and self._is_near(each)]
        return (
            lost
            + [
                _witnessed(each).stored
                for tracks in self._followed.values()
                for each in tracks.values()
                if each.is_sustained
                and self._decider.is_near(_observer_of(each).report.frame, each.last.track.position)
                and self._decider.takes(each.last)
            ][:LOST_MAX]
        )

    def restore(self, tracks: Iterable[LostTrack], now_ns: int) -> None:
        """Add the tracks that were lost before the device's start. No observer has been heard since."""
        for each in tracks:
            last = Member(each.device, each.sensor, each.observer, each.track, now_ns, now_ns)
            self._add(
                _Lost(each, last, detected_place(each.track), has_failed=True, doubted_ns=now_ns)
            )

    def release(self) -> None:
        """Forget all lost objects."""
        self._keep([])

    def on_silence(self, name: str) -> None:
        """Note that an observer's report has expired."""
        self._patches = {other: each for other, each in self._patches.items() if other != name}
        self._unplaced.pop(name, None)
        for lost in self._lost:
            lost.empty_ns.pop(name, None)
        for each in self._followed.pop(name, {}).values():
            self._lose(each, None, has_paused=True)

    def on_report(self, observer: Observing, patch: Patch) -> None:
        """Note an observer's report, and its patch of the spatial index."""
        name, report, before = observer.name, observer.report, self._patches.get(observer.name)
        self._patches = {**self._patches, name: patch}
        self._unplaced.pop(name, None)
        if report.unplaced is not None:
            self._unplaced[name] = report.frame, report.unplaced
        # After a pause the observer may have restarted, and one scan does not show that its objects have gone.
        has_paused = bool(
            before and before.observer and observer.published_ns > before.observer.due_ns
        )
        for each in self._follow(observer, patch):
            self._lose(each, observer, has_paused=has_paused)
        if self._lost:
            self._keep([each for each in self._lost if self._stays(each, observer, patch)])
        if observer.published_ns >= self._expiry_ns:
            self._expire(observer.published_ns)

    # Tracks

    def _follow(self, observer: Observing, patch: Patch) -> Iterable[_Followed]:
        """Update an observer's tracks, and return those that have ended."""
        ended, followed = self._followed.pop(observer.name, {}), {}
        for object_id, member in patch.members.items():
            if not is_recent(member.track, observer.report.period_ms):
                continue
            known = ended.pop(object_id, None) or _renamed(member, ended, patch)
            if known is None or _observer_of(known).report.frame != observer.report.frame:
                ended |= {f"{object_id} before": known} if known else {}
                known = _Followed(member, member, self._patches)
            elif detected_ns(member) > detected_ns(known.last) + JITTER_NS:
                known.patches = self._patches
            known.last = member
            followed[object_id] = known
        if followed:
            self._followed[observer.name] = followed
        return ended.values()

    def _lose(self, followed: _Followed, observer: Observing | None, *, has_paused: bool) -> None:
        """Remember a track that has ended. `observer` has the report that lacks it; None if there is none."""
        if not self._decider.takes(followed.last):
            return
        lost, track = _witnessed(followed), followed.last.track
        sees = observer is not None and not track.is_held and self._sees(observer, lost)
        lost.has_failed = not sees and (observer is None or not self._has_moved_on(observer, lost))
        if (
            sees and not has_paused
        ):  # it has been missed for as long as a hold would last, or was merged
            if not (self._miss_ns and followed.is_sustained and track.age_ms):
                return
            lost.empty_ns[lost.stored.observer] = detected_ns(lost.last)
            self._doubt(lost, lost.last.at_ns)
        if not (lost.has_failed or lost.stored.has_stood or self._is_near(lost)):
            return
        if not any(self._is_continued(lost, name) for name in lost.stored.seen_by):
            self._add(lost)

    def _is_continued(self, lost: _Lost, name: str) -> bool:
        """Return whether an observer follows a lost object. A passer-by or a companion is somebody else."""
        stored, lost_ns = lost.stored, detected_ns(lost.last)
        for each in self._followed.get(name, {}).values():
            old, new = stored.track, each.last.track
            if not each.is_sustained or new.kind != old.kind or detected_ns(each.last) <= lost_ns:
                continue
            has_id = new.object == old.object
            if name == stored.observer and (
                has_id or (old.is_held and new.obstacle == old.obstacle)
            ):
                return True
            if name in stored.seen_by and (has_id or new.object in lost.ids):
                return True
            began_there = gap_m(lost.last, each.first) <= (SAME_ID_M if has_id else SAME_PLACE_M)
            if began_there and detected_ns(each.first) > lost_ns and new.object not in lost.beside:
                return True
        return False

    # Places

    def _stays(self, lost: _Lost, observer: Observing, patch: Patch) -> bool:
        """Update a lost object with a report, and return whether it is still remembered."""
        name, stored = observer.name, lost.stored
        since_ns = lost.empty_ns.pop(name, observer.scanned_ns)
        if name == stored.observer and lost.has_failed and self._has_moved_on(observer, lost):
            lost.has_failed, self._expiry_ns, self._by_frame = False, 0, None
        is_about = patch.view.touches(lost.place, SAME_ID_M) or patch.bounds.touches(
            lost.place, SAME_ID_M
        )
        if observer.report.frame != stored.frame or not (is_about or name == stored.observer):
            return True
        if self._is_continued(lost, name):
            return False
        if observer.scanned_ns <= lost.last.at_ns or not self._sees_empty(observer, lost):
            return True
        lost.empty_ns[name] = since_ns
        empty_ns = observer.scanned_ns - since_ns
        if empty_ns < max(
            EMPTY_NS, 2e6 * observer.report.period_ms
        ):  # a slow observer may miss twice
            return True
        self._doubt(lost, observer.published_ns)
        is_conclusive = self._is_witness(observer, lost) or not stored.has_stood
        return stored.reports >= _SUSTAINED and not (is_conclusive and empty_ns >= self._miss_ns)

    def _sees_empty(self, observer: Observing, lost: _Lost) -> bool:
        """Return whether an observer that is believed looks at a lost object's place, and finds nobody of its kind."""
        stored, covers = lost.stored, observer.report.covers
        if observer.name != stored.observer and observer.name not in stored.seen_by:
            if covers is None or not observer.detects(stored.track.kind):
                return False
            # Another device's range says nothing about what hides the place from it.
            is_doubtful = covers.is_nominal and observer.device != self._device
            if (
                lost.has_failed
                and stored.reports >= _SUSTAINED
                and (is_doubtful or observer.name in stored.missed_by)
            ):
                return False
        return self._sees(observer, lost) and not any(
            each.last.track.kind == stored.track.kind
            and math.dist(detected_place(each.last.track), lost.place) <= SAME_PLACE_M
            for each in self._followed.get(observer.name, {}).values()
        )

    def _sees(self, observer: Observing, lost: _Lost) -> bool:
        """Return whether an observer looks at a lost object's place. Its own one must see it as well as before."""
        stored, covers = lost.stored, observer.report.covers
        if observer.is_blind or observer.report.frame != stored.frame or self._is_unplaced(lost):
            return False
        if covers is None:
            return not stored.track.is_held
        margin_m = EDGE_M if observer.name in stored.seen_by else 0.0
        if observer.name == stored.observer:
            margin_m = stored.outside_m + EDGE_M
        return distance_m(covers, lost.place) <= margin_m

    def _is_unplaced(self, lost: _Lost) -> bool:
        """Return whether a lost object may be among the detections that an observer cannot place."""
        return any(
            frame == lost.stored.frame and hides(each, lost.place, lost.stored.track.kind)
            for frame, each in self._unplaced.values()
        )

    def _is_witness(self, observer: Observing, lost: _Lost) -> bool:
        """Return whether an observer had an object, or is a fixed camera that has not overlooked it."""
        name, stored, covers = observer.name, lost.stored, observer.report.covers
        if name == stored.observer or name in stored.seen_by:
            return True
        is_fixed_camera = covers is not None and not (
            covers.is_nominal or self._is_on_robot(observer)
        )
        return is_fixed_camera and name not in stored.missed_by

    def _has_moved_on(self, observer: Observing, lost: _Lost) -> bool:
        """Return whether a lost object's observer works, and its robot has turned or driven away from the place."""
        covers = observer.report.covers
        return (
            covers is not None
            and not (observer.is_blind or observer.report.unplaced or lost.stored.track.is_held)
            and self._is_on_robot(observer)
            and not self._sees(observer, lost)
        )

    def _is_on_robot(self, observer: Observing) -> bool:
        return f"{observer.device}/{POSE_REPORT}" in self._patches

    # The list

    def _is_near(self, lost: _Lost) -> bool:
        return self._decider.is_near(lost.stored.frame, lost.place)

    def _add(self, lost: _Lost) -> None:
        self._lost.append(lost)
        self._expiry_ns, self._by_frame = min(self._expiry_ns, self._end_ns(lost)), None
        if len(self._lost) > LOST_MAX:
            self._lost.sort(key=lambda each: (not self._is_near(each), each.stored.is_doubted))
            del self._lost[LOST_MAX * 7 // 8 :]  # so that not each new one needs sorting

    def _keep(self, kept: list[_Lost]) -> None:
        if len(kept) != len(self._lost):
            self._lost, self._by_frame = kept, None

    def _doubt(self, lost: _Lost, now_ns: int) -> None:
        if not lost.stored.is_doubted:
            lost.stored, lost.doubted_ns = replace(lost.stored, is_doubted=True), now_ns
            self._expiry_ns, self._by_frame = min(self._expiry_ns, self._end_ns(lost)), None

    def _end_ns(self, lost: _Lost) -> float:
        """Return when a hold or a doubt ends by itself."""
        if lost.has_failed:
            return math.inf
        if lost.stored.is_doubted:
            return lost.doubted_ns + (STOOD_NS if lost.stored.has_stood else self._miss_ns)
        return math.inf if lost.stored.has_stood else detected_ns(lost.last) + WALKED_NS

    def _expire(self, now_ns: int) -> None:
        for each in self._lost:
            if self._end_ns(each) <= now_ns:
                self._doubt(each, now_ns)
        self._keep([each for each in self._lost if self._end_ns(each) > now_ns])
        self._expiry_ns = min(map(self._end_ns, self._lost), default=math.inf)


def _observer_of(followed: _Followed) -> Observing:
    """Return a track's observer, with the report of its last detection."""
    observer = followed.patches[followed.last.observer].observer
    assert observer is not None
    return observer


def _renamed(member: Member, ended: dict[str, _Followed], patch: Patch) -> _Followed | None:
    """Take the track that a merge has given a new id out of `ended`."""
    for object_id, each in ended.items():
        is_alike = object_id not in patch.members and each.last.track.kind == member.track.kind
        if is_alike and gap_m(each.last, member) <= SAME_PLACE_M:
            return ended.pop(object_id)
    return None


def _witnessed(followed: _Followed) -> _Lost:
    """Return a track as a lost one, with what the other observers made of it at its last detection."""
    last, own, place = followed.last, _observer_of(followed), detected_place(followed.last.track)
    beside = followed.patches[last.observer].members.keys() - {last.track.object}
    seen_by, missed_by, ids = set(), set(), set()
    for name, patch in followed.patches.items():
        other = patch.observer
        is_about = patch.view.touches(place, SAME_ID_M) or patch.bounds.touches(place, SAME_ID_M)
        if not is_about or other is None or other is own or other.report.frame != own.report.frame:
            continue
        twins = {
            object_id
            for object_id, each in patch.members.items()
            if each.track.kind == last.track.kind
            and object_id not in beside
            and gap_m(last, each) <= (SAME_ID_M if object_id == last.track.object else SAME_PLACE_M)
        }
        if twins:
            seen_by.add(name)
            ids |= twins
        elif other.report.covers is not None and distance_m(other.report.covers, place) <= EDGE_M:
            missed_by.add(name)
    covers = own.report.covers  # a partial scan states none
    stored = LostTrack(
        own.report.frame, last.device, last.sensor, last.track,
        SAME_PLACE_M if covers is None else distance_m(covers, place), _SUSTAINED if followed.is_sustained else 1,
        frozenset(seen_by), frozenset(missed_by),
    )  # fmt: skip
    return _Lost(stored, last, place, has_failed=True, ids=frozenset(ids), beside=frozenset(beside))


def _remembered(frame: str, losts: Sequence[_Lost]) -> Remembered:
    """Return the held objects, each standing at its last detection, and the doubts.

    An object whose observer has failed keeps its predicted place too, since silence takes no place away.
    """
    groups: dict[str, list[Member]] = {}
    for each in losts:
        if not each.stored.is_doubted:
            still = replace(
                each.last.track, position=each.place, velocity=(0.0, 0.0), detected_at=None
            )
            member = each.last if each.has_failed else replace(each.last, track=still)
            groups.setdefault(still.object, []).append(member)
    held = []
    for members in groups.values():
        for fused in from_tracks(frame, members, is_id_taken=True):
            x, y = detected_place(fused.members[0].track)
            standing = replace(fused.object, x_m=x, y_m=y, vx_mps=0.0, vy_mps=0.0, observers=())
            held.append(CautiousObject(standing, fused.members, is_lost=True))
    doubts = [
        Doubt(each.place, each.stored.track.kind, each.stored.observer)
        for each in losts
        if each.stored.reports >= _SUSTAINED
    ]
    return Remembered(held, doubts)
