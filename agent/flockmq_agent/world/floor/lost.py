"""Remembers *lost* objects: those that are no longer detected, although no observer has seen them leave.

A person who is hidden, or whose camera has failed, may still be there. So a device that makes decisions keeps each
track that ends without a successor, at any distance, through three stages:

1. The object is *presumed present*. It stays in the cautious view at its last position, and stops a robot like a
   detected one.
2. Its place is *possibly occupied*. The object no longer stops a robot, but the place counts as unwatched.
3. The object is forgotten.

    the object                  is presumed present until           its place is possibly occupied until
    stood, observer failed      its place is seen empty             a witness has seen the place empty
    stood, view moved on        its place is seen empty             the same, or for STOOD_NS
    walked, observer failed     its place is seen empty             any observer has seen the place empty
    walked, view moved on       the same, or for WALKED_NS          the same, or for `miss_ns`

A *witness* is an observer that had detected the object, or a fixed camera that had not missed it. A place must look
empty for EMPTY_NS to end the presumption, and for `miss_ns` to count as free. While the object's own observer has
failed, the scans of an observer that had missed the object do not count, so a failure never lets a robot drive on. No
observer sees into a shelf or below this robot, so such a place counts as seen if the free ground next to it is. An
operator's release forgets the places that the operator has checked.

With `age_ns`, a tracker's association of detections with tracks is not trusted either (`track_history.py`). If an
object stood, or was merged with a bystander, a track with its id ends the presumption. The place stays possibly
occupied unless that track has moved continuously from there. So when a track jumps, its previous position stays
possibly occupied. A track that its tracker discards as a false detection, with no other track nearby, is presumed
present for as long as a missed one counts.

A robot whose model decides without a safe command keeps only the *bodies* of other robots, as their poses reported
them. Such a body stands at its last position until its robot reports again or the place is seen empty, and is then
forgotten at once. A detection does not end it, since that track would not be remembered in its turn.

The fleet shares where lost robots are (`last_poses.py`), so a body may also come from another device, or be ended by
one. A body that a detection stands for, or that was released for this device alone, is only *hidden*: it stops no
robot, but the fleet still hears if its place is seen empty.

Unlike the rest of the world, this memory depends on which messages one device has received, and in which order. Its
only clock is the time of the newest report.
"""

from __future__ import annotations

import math
from dataclasses import dataclass, field
from functools import lru_cache
from itertools import chain
from typing import TYPE_CHECKING, Final, NamedTuple, Protocol

import msgspec
from msgspec.structs import replace

from flockmq_agent.contract.limits import TRACK_REPORTS_MAX
from flockmq_agent.contract.payloads.floor import KINDS_MAX, NO_STAMP, Stamp, Track
from flockmq_agent.world.floor.cautious import (
    SAME_PLACE_M,
    CautiousObject,
    detected_ns,
    detected_place,
    from_tracks,
    reach_m,
)
from flockmq_agent.world.floor.coverage import distance_m, hides, is_within
from flockmq_agent.world.floor.fusion import ObservedTrack
from flockmq_agent.world.floor.index import Circle, Patch
from flockmq_agent.world.floor.observing import POSE_REPORT, Observing
from flockmq_agent.world.floor.scatter import Scatter
from flockmq_agent.world.floor.track_history import (
    EDGE_M,
    SAME_ID_M,
    Others,
    TrackHistories,
    TrackHistory,
)
from flockmq_broker.api.runtime import store_newest

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence

    from flockmq_agent.contract.payloads.floor import LastPose, Point, Unplaced

EMPTY_NS: Final = 1_000_000_000
"""How long a lost object's place must look empty before robots may go on: as long as a missed track counts."""
MISS_NS: Final = 8_000_000_000
"""How long a detector may overlook somebody in plain view. SSD's longest miss in PETS 2009 lasts 7 s."""
WALKED_NS: Final = 5_000_000_000
"""How long a walker who has left the view still stops a robot. By then they are metres away, or have stopped."""
STOOD_NS: Final = 300_000_000_000
"""How long a lost, standing object's place stays possibly occupied if it looks empty only to observers that might
overlook the object. This is about the time of a robot's round."""
STANDING_MPS: Final = 0.3
"""The speed below which an object stands."""
UNREPORTED_NS: Final = 200_000_000
"""For how long an observer may have kept detecting an object without publishing, because its scans were unchanged."""
LOST_MAX: Final = 512
"""Maximum lost tracks: two full reports' worth. Distant ones are evicted first, then those that stop no robot, and
then those that are not a robot's body."""
_SUSTAINED: Final = 3
_NOBODY: Final = Others(frozenset(), frozenset())


class Decider(Protocol):
    """Says which objects matter to a device's models and rules."""

    def takes(self, observed: ObservedTrack) -> bool:
        """Return whether an input or a rule reads a track's kind, and the track is not the device itself."""

    def is_near(self, frame: str, place: Point) -> bool:
        """Return whether an input or a rule may depend on a place within the next seconds."""

    def depth_m(self, frame: str, place: Point) -> float:
        """Return how far a place is from free ground: in a shelf, outside of the walls, or below the device."""


class LostTrack(msgspec.Struct, frozen=True, omit_defaults=True):
    """The last detection of a lost object, as it is stored across restarts."""

    frame: str
    device: str
    sensor: str
    track: Track
    outside_m: float
    """How far outside of its observer's coverage the object was detected; usually 0."""
    reports: int
    """3 if the object was detected for long enough to count as real (`SUSTAINED_NS`), and less otherwise."""
    seen_by: frozenset[str]
    """The other observers that had detected the object."""
    missed_by: frozenset[str]
    """The observers that covered the object's place, but did not detect it."""
    is_doubted: bool = False
    """Whether the object no longer stops robots, and its place is only possibly occupied. Files use this name."""
    stamp: Stamp = NO_STAMP
    """For a robot's body: the stamp of its pose. Releases up to 0.17.0 store none."""

    @property
    def is_body(self) -> bool:
        """Whether the track is a robot's body, as its own pose has reported it."""
        return self.sensor == POSE_REPORT

    @property
    def has_stood(self) -> bool:
        """Whether the object is known to have stood still."""
        return self.reports >= _SUSTAINED and math.hypot(*self.track.velocity) < STANDING_MPS

    @property
    def observer(self) -> str:
        """The observer's name: `device` or `device/sensor`."""
        return f"{self.device}/{self.sensor}" if self.sensor else self.device


class PossiblyOccupied(NamedTuple):
    """The last position of a lost object that was detected for more than a moment. It counts as unwatched."""

    place: Point
    kind: str
    observer: str


class Remembered(NamedTuple):
    """The lost objects of one frame that are still presumed present, and the possibly occupied places."""

    presumed: Scatter[CautiousObject] = Scatter()
    possibly_occupied: Scatter[PossiblyOccupied] = Scatter()


@dataclass(slots=True, eq=False)
class _Lost:
    stored: LostTrack
    last: ObservedTrack
    place: Point
    others: Others
    has_failed: bool = True
    """Whether the object's observer is silent or blind, or is a fixed sensor that no longer covers the place."""
    hold_ended_ns: int = 0
    """When the object ceased to stop robots, and its place became only possibly occupied."""
    discarded_ns: int | None = None
    """When the object is forgotten, if its tracker has discarded it as a false detection or has merged it."""
    empty: dict[str, tuple[int, Observing]] = field(default_factory=dict)
    """For each reliable observer: since when it has seen the object's place empty, and its last such report."""
    is_hidden: bool = False
    """Whether it is a body that is kept only until its place is seen empty."""

    @classmethod
    def of(cls, history: TrackHistory, others: Others) -> _Lost:
        last, report, place = (
            history.last,
            history.observer.report,
            detected_place(history.last.track),
        )
        outside_m = SAME_PLACE_M if report.covers is None else distance_m(report.covers, place)
        reports = _SUSTAINED if history.is_sustained else 1
        track = (_standing(last) if history.speed_max_mps < STANDING_MPS else last).track
        stored = LostTrack(
            report.frame, last.device, last.sensor, track, outside_m, reports, *others[:2],
            stamp=history.observer.stamp,
        )  # fmt: skip
        return cls(stored, last, place, others)

    @classmethod
    def restored(cls, stored: LostTrack, at_ns: int) -> _Lost:
        last = ObservedTrack(
            stored.device, stored.sensor, stored.observer, stored.track, at_ns, at_ns
        )
        others = Others(stored.seen_by, stored.missed_by).after_failure()
        return cls(stored, last, detected_place(stored.track), others, hold_ended_ns=at_ns)

    def is_at(self, pose: LastPose) -> bool:
        """Return whether the object has the id of a robot, and is at that robot's last pose."""
        return (
            self.stored.track.object == pose.track.object
            and self.stored.frame == pose.frame
            and math.dist(self.place, pose.track.position) <= SAME_PLACE_M
        )


class LostObjects:
    """One device's memory of the objects that are no longer detected, although no observer has seen them leave.

    Args:
        device: This device's id.
        decider: Says which objects matter to it.
        miss_ns: How long a place stays possibly occupied although it looks empty; 0 if detectors are trusted.
        age_ns: How long a scan is evidence; 0 if trackers are trusted. A hold lasts at least as long.
        only_bodies: Whether to keep nothing but the bodies of robots.

    Attributes:
        on_seen_empty: Takes the name of a lost robot whose place has been seen empty.
    """

    def __init__(
        self,
        device: str,
        decider: Decider,
        miss_ns: int = 0,
        age_ns: int = 0,
        *,
        only_bodies: bool = False,
    ) -> None:
        self.only_bodies = only_bodies
        self.on_seen_empty: Callable[[str], None] = lambda _: None
        self._hold_ns = max(EMPTY_NS, age_ns)
        self._device, self._decider, self._miss_ns = device, decider, miss_ns
        self._evidence_ns = age_ns and max(EMPTY_NS, age_ns + UNREPORTED_NS)
        self._histories = TrackHistories(self._evidence_ns, only_bodies=only_bodies)
        self._unplaced: dict[str, tuple[str, Unplaced]] = {}
        """By observer with detections that it cannot locate: their frame and possible area."""
        self._detected: dict[str, set[str]] = {}
        """By observer: the kinds that it has detected since this device's start, until they number KINDS_MAX."""
        self._lost: list[_Lost] = []
        self._now_ns = 0
        """The time of the newest report."""
        self._expiry_ns = math.inf
        """A lower bound for the time of the next time-out of any lost object."""
        self._by_frame: dict[str, Remembered] | None = None
        self._index: tuple[Scatter[_Lost], dict[str, list[_Lost]]] | None = None
        """The lost objects, indexed by position and by failed observer; None if the index must be rebuilt."""

    def by_frame(self) -> Mapping[str, Remembered]:
        """Return, by frame, the lost objects that still stop a robot and the possibly occupied places."""
        if self._by_frame is None:
            frames: dict[str, list[_Lost]] = {}
            for lost in self._shown():
                frames.setdefault(lost.stored.frame, []).append(lost)
            self._by_frame = {
                frame: _remembered(frame, losts, only_bodies=self.only_bodies)
                for frame, losts in frames.items()
            }
        return self._by_frame

    def failed(self) -> list[LostTrack]:
        """Return the lost tracks whose observers have failed."""
        return [lost.stored for lost in self._shown() if lost.has_failed]

    def nearby(self) -> list[LostTrack]:
        """Return the nearby tracks to save for a restart: established ones, and those lost by working observers."""
        lost = [
            lost.stored
            for lost in self._shown()
            if not (lost.has_failed or lost.discarded_ns) and self._is_near(lost)
        ]
        history = [
            _Lost.of(history, history.others()).stored
            for history in _by_each_interpretation(self._histories)
            if self._decider.is_near(history.observer.report.frame, history.last.track.position)
            and history.is_sustained
            and self._decider.takes(history.last)
        ]
        return lost + history[:LOST_MAX]

    def restore(self, tracks: Iterable[LostTrack], now_ns: int) -> None:
        """Restore the lost tracks saved before a restart. Their observers count as failed until they report."""
        self._now_ns = now_ns
        for stored in tracks:
            if self.only_bodies and not stored.is_body:
                continue
            self._add(_Lost.restored(stored, now_ns))

    def set_last_pose(self, pose: LastPose, *, is_hidden: bool) -> None:
        """Put a robot's body at the last pose that the fleet knows, or forget it if that pose has ended."""
        bodies = self._bodies_of(pose.robot)
        self._forget(bodies)
        at_place = [lost for lost in self._lost + bodies if lost.is_at(pose)]
        if pose.has_ended:
            self._forget(at_place)  # detections that have taken the robot's id
            return
        same = next((lost for lost in at_place if lost in bodies), None)
        missed_by = frozenset(pose.missed_by)
        seen_by = same.stored.seen_by - missed_by if same else frozenset()
        stored = LostTrack(
            pose.frame, pose.robot, POSE_REPORT, pose.track, SAME_PLACE_M, _SUSTAINED, seen_by, missed_by,
            stamp=pose.stamp,
        )  # fmt: skip
        body = _Lost.restored(stored, same.last.at_ns if same else self._now_ns)
        body.last = replace(body.last, further_fields=same.last.further_fields if same else None)
        body.is_hidden = is_hidden
        self._add(body)

    def missed_by(self, robot: str) -> set[str]:
        """Return the observers that had overlooked a lost robot."""
        return {name for lost in self._bodies_of(robot) for name in lost.stored.missed_by}

    def blocking(self) -> list[LostTrack]:
        """Return the lost tracks of failed observers that an input or a rule reads."""
        return [lost.stored for lost in self._read() if lost.has_failed]

    def lasting(self) -> list[LostTrack]:
        """Return the lost tracks that have no time-out."""
        return [lost.stored for lost in self._read() if self._end_ns(lost) == math.inf]

    def release(self, is_checked: Callable[[LostTrack], bool]) -> set[str]:
        """Forget the lost objects whose places an operator has checked. Return the robots among them."""
        checked = [lost for lost in self._lost if is_checked(lost.stored)]
        self._forget([lost for lost in checked if not lost.stored.is_body])
        bodies = [lost for lost in checked if lost.stored.is_body]
        for body in bodies:
            self._hide(body)
        robots = {body.stored.device for body in bodies}
        return {robot for robot in robots if set(self._bodies_of(robot)) <= set(bodies)}

    def on_silence(self, name: str) -> None:
        """Note that an observer's report has expired."""
        self._unplaced.pop(name, None)
        for history in _by_each_interpretation(self._histories.on_silence(name)):
            self._lose(history, None, None)

    def on_report(self, observer: Observing, patch: Patch) -> Patch:
        """Update the lost objects with a report. Return its index entry, plus the positions tracks jumped from."""
        name, report = observer.name, observer.report
        self._now_ns = max(self._now_ns, observer.published_ns)
        earlier = self._histories.patches.get(name)
        before = earlier.observer if earlier else None
        self._unplaced.pop(name, None)
        if report.unplaced is not None:
            self._unplaced[name] = report.frame, report.unplaced
        detected = self._detected.get(name, set())
        if not patch.kinds <= detected and len(detected) < KINDS_MAX:
            store_newest(self._detected, name, detected | patch.kinds, TRACK_REPORTS_MAX)
        step = self._histories.on_report(observer, patch)
        for history in _by_each_interpretation(step.ended) if step.ended else ():
            self._lose(history, observer, before)
        for history in _by_each_interpretation(step.jumped) if step.jumped else ():
            self._keep_previous_place(history, observer)
        if self._lost:
            concerned = self._concerned(name, patch.extent)
            ended = [lost for lost in concerned if not self._stays(lost, observer, before)]
            self._forget(ended)
            # Only its own report ends a body otherwise.
            for lost in ended if observer.sensor != POSE_REPORT else ():
                if lost.stored.is_body and not self._bodies_of(lost.stored.device):
                    self.on_seen_empty(lost.stored.device)
        if observer.published_ns >= self._expiry_ns:
            self._expire(observer.published_ns)
        return step.patch

    def _lose(
        self, history: TrackHistory, observer: Observing | None, before: Observing | None
    ) -> None:
        """Remember an ended track as lost. `observer` has the report that omits it, or is None if it is silent."""
        if not self._decider.takes(history.last):
            return
        alone, track = _Lost.of(history, _NOBODY), history.last.track
        sees = observer is not None and not track.is_held and self._sees(observer, alone)
        has_failed = not sees and (observer is None or not self._has_moved_on(observer, alone))
        # Its tracker has then missed it for as long as a hold would last, or has merged it. After a pause the observer
        # may have restarted instead.
        has_vanished = sees and observer and before and observer.published_ns <= before.due_ns
        is_discarded = has_vanished and not (
            self._miss_ns and history.is_sustained and track.age_ms
        )
        if is_discarded and (history.has_heir or not self._evidence_ns):
            return
        if not (has_failed or alone.stored.has_stood or self._is_near(alone)):
            return
        others = history.others()
        lost = _Lost.of(history, others.after_failure() if has_failed else others)
        lost.has_failed = has_failed
        if self._is_found(lost, lost.others.seen_by, lost.last.at_ns):
            if not lost.stored.is_body:
                return
            lost.is_hidden = True
        if is_discarded:
            lost.discarded_ns = history.detected_ns + self._evidence_ns
        if has_vanished and before:
            lost.empty[lost.last.observer] = history.detected_ns, before
        self._add(lost)

    def _keep_previous_place(self, history: TrackHistory, observer: Observing) -> None:
        """Keep the previous position of a track that has jumped as possibly occupied.

        That applies only if the object stood or was merged, and no observer has followed it from there.
        """
        now_ns = observer.published_ns
        may_be_guess = history.former_id or _Lost.of(history, _NOBODY).stored.has_stood
        if may_be_guess and self._decider.takes(history.last):
            lost = _Lost.of(history, history.others())
            lost.has_failed = False
            if not self._is_found(lost, (observer.name, *lost.others.seen_by), now_ns):
                self._end_hold(lost, now_ns)
                self._add(lost)

    def _stays(self, lost: _Lost, observer: Observing, before: Observing | None) -> bool:
        """Update a lost object with a report, and return whether it is still remembered."""
        name, stored = observer.name, lost.stored
        is_next_pose = stored.is_body and name == lost.last.observer
        if observer.report.frame != stored.frame:
            return not is_next_pose
        if is_next_pose:
            has_same_body = any(each.kind == stored.track.kind for each in observer.report.tracks)
            if self.only_bodies or lost.is_hidden or not has_same_body:
                return False
        if not lost.is_hidden and self._is_found(lost, [name], observer.published_ns):
            if is_next_pose or not stored.is_body:
                return False
            self._hide(lost)
        if name == lost.last.observer and lost.has_failed and self._has_moved_on(observer, lost):
            lost.has_failed, self._expiry_ns, self._by_frame = False, 0, None
        since_ns, seen_empty_in = lost.empty.pop(name, (0, None))
        if observer.scanned_ns <= lost.last.at_ns or not self._sees_empty(observer, lost):
            return True
        if seen_empty_in is None or seen_empty_in is not before:
            since_ns = observer.scanned_ns
        lost.empty[name], empty_ns = (since_ns, observer), observer.scanned_ns - since_ns
        two_misses_ns = 2e6 * observer.report.period_ms
        if empty_ns < max(self._hold_ns, two_misses_ns):
            return True
        if self.only_bodies:
            return False
        self._end_hold(lost, observer.published_ns)
        is_conclusive = self._is_witness(observer, lost) or not stored.has_stood
        return stored.reports >= _SUSTAINED and not (is_conclusive and empty_ns >= self._miss_ns)

    # Which observers count as evidence

    def _is_found(self, lost: _Lost, names: Iterable[str], now_ns: int) -> bool:
        """Return whether one of the named observers tracks a lost object again.

        After an uncertain match the object no longer stops robots, but its place stays possibly occupied.
        """
        last = lost.last
        distrusts_ids = self._evidence_ns and not last.track.is_held
        for name in names:
            for successor in self._histories.successors(name, last, lost.others):
                self._histories.keep_misses(successor, lost.others)
                is_bystander = successor.former_id in lost.others.beside
                is_guess = distrusts_ids and (lost.stored.has_stood or is_bystander)
                if (
                    not is_guess
                    or successor.last.sensor == POSE_REPORT
                    or successor.has_trail_from(last)
                ):
                    return True
                self._end_hold(lost, now_ns)
        return False

    def _sees(self, observer: Observing, lost: _Lost) -> bool:
        """Return whether an observer covers a lost object's place. The one that lost it must see as well as before."""
        stored, covers = lost.stored, observer.report.covers
        if observer.is_blind or observer.report.frame != stored.frame:
            return False
        for frame, unplaced in self._unplaced.values():
            if frame == stored.frame and hides(unplaced, lost.place, stored.track.kind):
                return False
        if covers is None:
            return not stored.track.is_held
        margin_m = EDGE_M if observer.name in stored.seen_by else 0.0
        if observer.name == lost.last.observer:
            margin_m = stored.outside_m + EDGE_M
        if is_within(covers, lost.place, margin_m):
            return True
        depth_m = self._decider.depth_m(stored.frame, lost.place)
        return depth_m > 0 and is_within(covers, lost.place, depth_m + EDGE_M)

    def _sees_empty(self, observer: Observing, lost: _Lost) -> bool:
        """Return whether a reliable observer covers a lost object's place, and detects no object of its kind there."""
        name, stored, covers = observer.name, lost.stored, observer.report.covers
        if name != lost.last.observer and name not in stored.seen_by:
            if covers is None or not self._would_detect(observer, stored):
                return False
            # Another device's range says nothing about what hides the place from it.
            is_unreliable = name in stored.missed_by or (
                covers.is_nominal and observer.device != self._device
            )
            if is_unreliable and lost.has_failed and stored.reports >= _SUSTAINED:
                return False
        # A robot's kind comes from its own `body`, so a sensor may have another word for it.
        kind = None if stored.is_body else stored.track.kind
        return self._sees(observer, lost) and not self._histories.has_track_at(
            name, lost.place, kind
        )

    def _would_detect(self, observer: Observing, stored: LostTrack) -> bool:
        """Return whether an observer detects a lost object's kind.

        A robot's kind comes from its own `body`, and may be one that no sensor detects. So an observer that lists no
        kinds must have detected that kind before.
        """
        if stored.is_body and not observer.kinds:
            return stored.track.kind in self._detected.get(observer.name, ())
        return observer.detects(stored.track.kind)

    def _is_witness(self, observer: Observing, lost: _Lost) -> bool:
        """Return whether an observer had detected a lost object, or is a fixed camera that had not missed it."""
        name, covers = observer.name, observer.report.covers
        if name == lost.last.observer or name in lost.stored.seen_by:
            return True
        is_scanner = covers is None or covers.is_nominal or self._histories.is_on_robot(observer)
        return not is_scanner and name not in lost.stored.missed_by

    def _has_moved_on(self, observer: Observing, lost: _Lost) -> bool:
        """Return whether a lost object's observer works, and its robot has turned or driven away from the place."""
        return (
            observer.report.covers is not None
            and not (observer.is_blind or observer.report.unplaced or lost.stored.track.is_held)
            and self._histories.is_on_robot(observer)
            and not self._sees(observer, lost)
        )

    # The list

    def _shown(self) -> Iterator[_Lost]:
        return (lost for lost in self._lost if not lost.is_hidden)

    def _read(self) -> Iterator[_Lost]:
        """Yield the shown objects, less the fleet's bodies of a kind that this device does not read."""
        shown = self._shown()
        return (lost for lost in shown if not lost.stored.is_body or self._decider.takes(lost.last))

    def _bodies_of(self, robot: str) -> list[_Lost]:
        return [lost for lost in self._lost if lost.stored.is_body and lost.stored.device == robot]

    def _hide(self, body: _Lost) -> None:
        body.is_hidden, self._by_frame = True, None

    def _is_near(self, lost: _Lost) -> bool:
        return self._decider.is_near(lost.stored.frame, lost.place)

    def _concerned(self, observer: str, extent: Circle) -> Iterable[_Lost]:
        """Return the lost objects that an observer may cover or track, and those lost through its failure."""
        if self._index is None:
            self._index = (
                Scatter([(Circle(lost.place, SAME_ID_M), lost) for lost in self._lost]),
                {},
            )
            for lost in [lost for lost in self._lost if lost.has_failed]:
                self._index[1].setdefault(lost.last.observer, []).append(lost)
        by_place, by_observer = self._index
        return dict.fromkeys([*by_observer.get(observer, ()), *by_place.touching(*extent)])

    def _add(self, lost: _Lost) -> None:
        self._lost.append(lost)
        self._index = None
        self._expiry_ns, self._by_frame = min(self._expiry_ns, self._end_ns(lost)), None
        if len(self._lost) > LOST_MAX:
            self._lost.sort(key=self._eviction_rank)
            del self._lost[LOST_MAX * 7 // 8 :]  # so that not each new one needs sorting

    def _eviction_rank(self, lost: _Lost) -> tuple[bool, bool, bool]:
        return not self._is_near(lost), lost.stored.is_doubted, not lost.stored.is_body

    def _forget(self, ended: Sequence[_Lost]) -> None:
        if gone := set(ended):
            self._index = None
            self._lost, self._by_frame = [lost for lost in self._lost if lost not in gone], None

    def _end_hold(self, lost: _Lost, now_ns: int) -> None:
        if not lost.stored.is_doubted:
            lost.stored, lost.hold_ended_ns = replace(lost.stored, is_doubted=True), now_ns
            self._expiry_ns, self._by_frame = min(self._expiry_ns, self._end_ns(lost)), None

    def _end_ns(self, lost: _Lost) -> float:
        """Return when a lost object times out, so that it stops no robot or is forgotten; infinite if never."""
        if lost.has_failed:
            return math.inf
        if lost.discarded_ns:
            return lost.discarded_ns
        if lost.stored.is_doubted:
            return lost.hold_ended_ns + (STOOD_NS if lost.stored.has_stood else self._miss_ns)
        return math.inf if lost.stored.has_stood else detected_ns(lost.last) + WALKED_NS

    def _expire(self, now_ns: int) -> None:
        due = [lost for lost in self._lost if self._end_ns(lost) <= now_ns]
        for lost in due:
            self._end_hold(lost, now_ns)
        self._forget([lost for lost in due if self._end_ns(lost) <= now_ns])
        self._expiry_ns = min(map(self._end_ns, self._lost), default=math.inf)


def _by_each_interpretation(tracks: Iterable[TrackHistory]) -> Iterator[TrackHistory]:
    return chain.from_iterable(map(TrackHistory.interpretations, tracks))


def _remembered(frame: str, losts: Sequence[_Lost], *, only_bodies: bool) -> Remembered:
    groups: dict[str, tuple[tuple[ObservedTrack, bool], ...]] = {}
    for lost in losts:
        if not lost.stored.is_doubted:
            object_id = lost.last.track.object
            is_predicted = lost.has_failed and not only_bodies
            groups[object_id] = (*groups.get(object_id, ()), (lost.last, is_predicted))
    possibly_occupied = [
        (
            Circle(lost.place, 0.0),
            PossiblyOccupied(lost.place, lost.last.track.kind, lost.last.observer),
        )
        for lost in losts
        if lost.stored.reports >= _SUSTAINED and not only_bodies
    ]
    presumed_objects = [
        entry for group in groups.values() for entry in _presumed_objects(frame, group)
    ]
    return Remembered(Scatter(presumed_objects), Scatter(possibly_occupied))


@lru_cache(maxsize=LOST_MAX)
def _presumed_objects(
    frame: str, tracks: tuple[tuple[ObservedTrack, bool], ...]
) -> list[tuple[Circle, CautiousObject]]:
    """Fuse the lost tracks of one id into objects. Each stands at its last detection.

    Each track comes with whether it also keeps its predicted position, as one does whose observer has failed.
    """
    observed_tracks, presumed_objects = (
        [last if is_predicted else _standing(last) for last, is_predicted in tracks],
        [],
    )
    for fused in from_tracks(frame, observed_tracks, is_id_taken=True):
        x, y = detected_place(fused.observed_tracks[0].track)
        radius_m = max(
            math.dist((x, y), observed.track.position)
            + reach_m(observed.track, observed.jumped_from)
            for observed in fused.observed_tracks
        )
        standing = replace(fused.object, x_m=x, y_m=y, vx_mps=0.0, vy_mps=0.0, observers=())
        presumed_objects.append(
            (
                Circle((x, y), radius_m),
                CautiousObject(standing, fused.observed_tracks, is_lost=True),
            )
        )
    return presumed_objects


def _standing(last: ObservedTrack) -> ObservedTrack:
    track = replace(
        last.track, position=detected_place(last.track), velocity=(0.0, 0.0), detected_at=None
    )
    return replace(last, track=track)
