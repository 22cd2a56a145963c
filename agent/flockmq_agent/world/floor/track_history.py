"""Keeps the history of every observer's tracks, from which `lost.py` learns which objects are lost.

For each track it knows when it has ended, which other observers had the same object, and which track continues it.

A tracker only guesses which detection belongs to which track. When it misses a person, it may move their track to a
neighbour. So a detection replaces the one before only if it lies on the track's course. Otherwise the track has
*jumped*, and keeps the earlier detection as an additional position for a while. A track that ends beside another passes
its detection to that one in the same way, since it is most often a second box on the same person.
"""

from __future__ import annotations

import math
from copy import copy
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, NamedTuple

from msgspec.structs import replace

from flockmq_agent.world.floor.cautious import (
    SAME_PLACE_M,
    detected_ns,
    detected_place,
    gap_m,
    is_recent,
    predicted_place,
    with_shifted,
)
from flockmq_agent.world.floor.coverage import is_within
from flockmq_agent.world.floor.observing import POSE_REPORT, Observing

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping

    from flockmq_agent.contract.payloads.floor import Point
    from flockmq_agent.world.floor.fusion import ObservedTrack
    from flockmq_agent.world.floor.index import Patch

SUSTAINED_NS: Final = 300_000_000
"""For how long a track must be detected to count as a real object: three scans of a camera."""
JITTER_NS: Final = 30_000_000
"""By how much the time of one detection may differ between two reports, from rounding and the network."""
SAME_ID_M: Final = 1.0
"""How far two observers may disagree about an object that they follow under one id."""
BEGUN_M_MAX: Final = 2.0
"""The greatest distance from a lost object at which a new track is considered as its continuation."""
COURSE_M: Final = 0.3
"""How far a detection may be from its track's predicted position. Beyond that, it may be of another object."""
JUMPS_MAX: Final = 32
"""Maximum earlier positions that a track keeps after sudden jumps: one second of scans. The oldest are evicted."""
EDGE_M: Final = 0.2
"""The jitter of a coverage's edge, from the noise of poses and ranges."""


class Others(NamedTuple):
    """Which other observers tracked the same object at a track's last detection, and which had missed it."""

    seen_by: frozenset[str]
    missed_by: frozenset[str]
    """The observers that covered the object's place but missed it, at its last detection or just before a failure."""
    ids: frozenset[str] = frozenset()
    """The ids under which the other observers tracked the object."""
    beside: frozenset[str] = frozenset()
    """The ids of the other objects that the track's own observer reported."""
    failed: frozenset[str] = frozenset()
    """The observers that missed the object and may have failed since. They are unreliable until they detect it."""

    def after_failure(self) -> Others:
        """Treat all observers that missed the object as failed, since failures go unnoticed while it has no track."""
        return self._replace(failed=self.missed_by)


@dataclass(slots=True)
class TrackHistory:
    """One observer's track, from its first report to its last."""

    first: ObservedTrack
    began_at: Point
    last: ObservedTrack
    detected_ns: int
    """When the track was last detected. With an ambiguous age it is the later time, so it is remembered longer."""
    patches: Mapping[str, Patch]
    """The reports of all observers at the track's last detection."""
    on_course_ns: int
    """Since when the track has moved as predicted: the time of its first detection, or of its last sudden jump."""
    rest: ObservedTrack
    """The track's state when it arrived at its present position, from which it has moved at most `COURSE_M` since."""
    has_heir: bool = False
    """Whether the track has ended, and a nearby track has taken over its last detection as a possible position."""
    renamed_ns: float = -math.inf
    """When a merge last gave the track another id. Its course until then may be that of a bystander."""
    former_id: str = ""
    """The id of the track that was last merged into this one; empty if none was."""
    shifted_rest: ObservedTrack | None = None
    """The track's state on arrival at its alternative position (`Track.shift`); None if it has never had one."""
    other_interpretation: ObservedTrack | None = None
    """If the track's position is ambiguous and this copy assumes one alternative, the track at the other."""
    missed_by: frozenset[str] = frozenset()
    """The observers that were missing the object when they or this track's observer failed, and that have not reported
    the object since."""

    @property
    def is_sustained(self) -> bool:
        """Whether the track was detected for at least SUSTAINED_NS."""
        return self.detected_ns - detected_ns(self.first) >= SUSTAINED_NS - JITTER_NS

    @property
    def speed_max_mps(self) -> float:
        """A bound of the track's recent mean speed. Unlike the velocity, it is low for a noisy, stationary track."""
        return COURSE_M * 1e9 / max(self.detected_ns - detected_ns(self.rest), 1)

    @property
    def observer(self) -> Observing:
        """The track's observer, with the report that contains the last detection."""
        observer = self.patches[self.last.observer].observer
        assert observer is not None
        return observer

    def has_trail_from(self, lost: ObservedTrack) -> bool:
        """Return whether this track continues a lost one: it kept id and course, or began or is at the lost place."""
        place = detected_place(lost.track)
        return (
            max(self.on_course_ns, self.renamed_ns) <= detected_ns(lost)
            or math.dist(detected_place(self.last.track), place) <= COURSE_M
            or (
                self.on_course_ns == detected_ns(self.first)
                and math.dist(self.began_at, place) <= SAME_PLACE_M
            )
        )

    def interpretations(self) -> list[TrackHistory]:
        """Return this track, or one copy for each alternative of an ambiguous position, to remember separately."""
        if not self.last.track.shift:
            return [self]
        first, second = copy(self), copy(self)
        first.last, second.last = with_shifted([self.last])
        first.other_interpretation, second.other_interpretation = second.last, first.last
        second.rest = self.shifted_rest or self.rest
        return [first, second]

    def note_rest(self, observed: ObservedTrack) -> None:
        """Record whether a detection shows that the object has moved, for each alternative of its position."""
        if observed.track.shift or self.shifted_rest:
            rest, shifted = self.shifted_rest or self.rest, with_shifted([observed])[-1]
            moved_m = math.dist(detected_place(rest.track), detected_place(shifted.track))
            self.shifted_rest = shifted if moved_m > COURSE_M else rest
        if math.dist(self.rest.track.position, observed.track.position) > COURSE_M:
            self.rest = observed

    def others(self) -> Others:
        """Return which other observers tracked the same object, and which had missed it.

        If observers detected the object only at `other_interpretation`, none counts as having missed it.
        """
        others = self._others_of(self.last)
        if (
            self.other_interpretation
            and not others.seen_by
            and self._others_of(self.other_interpretation).seen_by
        ):
            return others._replace(missed_by=frozenset(), failed=frozenset())
        return others

    def _others_of(self, last: ObservedTrack) -> Others:
        own, place = self.observer, detected_place(last.track)
        beside = self.patches[last.observer].observed_tracks.keys() - {last.track.object}
        seen_by, missed_by, ids = set(), set(self.missed_by), set()
        for name, patch in self.patches.items():
            other, (centre, radius_m) = patch.observer, patch.extent
            if math.dist(centre, place) > radius_m + SAME_ID_M or other is None or other is own:
                continue
            if other.report.frame != own.report.frame:
                continue
            twins = {
                i
                for i, observed in patch.observed_tracks.items()
                if i not in beside and _is_twin(last, observed)
            }
            if twins:
                seen_by.add(name)
                ids |= twins
            elif other.report.covers and is_within(other.report.covers, place, EDGE_M):
                missed_by.add(name)
        missed_by -= seen_by
        return Others(
            *map(frozenset, (seen_by, missed_by, ids, beside, missed_by & self.missed_by))
        )


class Step(NamedTuple):
    """The changes that one report makes to its observer's tracks."""

    ended: list[TrackHistory]
    jumped: list[TrackHistory]
    """The tracks that have suddenly left their predicted course, in their state before that jump."""
    patch: Patch
    """The report's entry for the spatial index, including the earlier positions of tracks that have jumped."""


class TrackHistories:
    """The tracks of all observers whose reports have not expired.

    Args:
        evidence_ns: How long a track keeps a detection from which it has jumped; 0 if trackers are trusted.
        only_bodies: Whether only the tracks in pose reports get a history, which spares each scan most of the work.
    """

    def __init__(self, evidence_ns: int, *, only_bodies: bool = False) -> None:
        self._evidence_ns, self._only_bodies = evidence_ns, only_bodies
        self.patches: Mapping[str, Patch] = {}
        """The newest report of each observer, as an entry of the spatial index. The mapping is copied on write."""
        self._tracks: dict[str, dict[str, TrackHistory]] = {}
        """The history of each current track, by observer name and object id."""

    def __iter__(self) -> Iterator[TrackHistory]:
        """Yield all tracks."""
        return (history for tracks in self._tracks.values() for history in tracks.values())

    def on_silence(self, name: str) -> Iterable[TrackHistory]:
        """Note that an observer's report has expired, and return its tracks."""
        if before := self.patches.get(name):
            self.patches = {other: patch for other, patch in self.patches.items() if other != name}
            self._on_view_changed(name, before)
        return self._tracks.pop(name, {}).values()

    def on_report(self, observer: Observing, patch: Patch) -> Step:
        """Update an observer's track histories with its new report, and return which tracks ended or jumped."""
        name, report = observer.name, observer.report
        before = self.patches.get(name)
        left: list[TrackHistory] = []
        if before and before.observer and before.observer.report.frame != report.frame:
            left += self.on_silence(name)
        self.patches = patches = {**self.patches, name: patch}
        is_other_view = (
            before and before.observer and before.observer.report.covers != report.covers
        )
        # A robot's view moves with each report, which is no failure.
        if before and is_other_view and not (report.covers and self.is_on_robot(observer)):
            self._on_view_changed(name, before)
        if self._only_bodies and observer.sensor != POSE_REPORT:
            return Step([], [], patch)
        ended, tracks, jumped = self._tracks.pop(name, {}), {}, []
        may_jump = self._evidence_ns and observer.sensor != POSE_REPORT
        ambiguity = report.ambiguity
        ambiguous_ns = int((report.delay_ms - ambiguity.delay_ms) * 1e6) if ambiguity else 0
        for object_id, observed in patch.observed_tracks.items():
            if observed.track.age_ms and not is_recent(observed.track, report.period_ms):
                continue
            at_ns = detected_ns(observed)
            continued = ended.pop(object_id, None) or _renamed(observed, ended, patch)
            if continued is None:
                continued = TrackHistory(
                    observed,
                    detected_place(observed.track),
                    observed,
                    at_ns,
                    patches,
                    at_ns,
                    observed,
                )
            earlier = continued.last.jumped_from
            if may_jump and _has_jumped(continued.last, observed):
                continued.former_id = _former_id(observed, ended, patch) or continued.former_id
                jumped.append(copy(continued))
                earlier = _detections(continued.last)
                continued.on_course_ns = at_ns
            if at_ns + ambiguous_ns > continued.detected_ns + JITTER_NS:
                continued.detected_ns, continued.patches = at_ns + ambiguous_ns, patches
                continued.note_rest(observed)
            continued.last = self._with_places(observed, earlier) if earlier else observed
            if continued.missed_by:
                continued.missed_by -= {
                    n for n in continued.missed_by if self._has_object(n, observed)
                }
            tracks[object_id] = continued
        if tracks:
            self._tracks[name] = tracks
        for history in ended.values() if may_jump else ():
            self._bequeath(history, tracks.values())
        wider = [history.last for history in tracks.values() if history.last.jumped_from]
        return Step([*left, *ended.values()], jumped, patch.with_tracks(wider) if wider else patch)

    def keep_misses(self, history: TrackHistory, others: Others) -> None:
        """Remember the observers that missed a track's object, and may since have stopped covering its place.

        Otherwise a failure would make an observer look reliable. A working one shows its miss in each report.
        """
        failed = {name for name in others.missed_by if self._has_failed_at(name, history)}
        history.missed_by |= (others.failed | failed) - {history.last.observer}

    def _has_failed_at(self, name: str, history: TrackHistory) -> bool:
        """Return whether an observer is silent, covers nothing, or is fixed and does not cover a track's place."""
        patch = self.patches.get(name)
        if not (patch and patch.observer and (covers := patch.observer.report.covers)):
            return True
        return patch.observer.report.frame != history.observer.report.frame or not (
            self.is_on_robot(patch.observer)
            or is_within(covers, detected_place(history.last.track), EDGE_M)
        )

    def _on_view_changed(self, name: str, before: Patch) -> None:
        """Remember which objects an observer had missed in the area that it has stopped covering."""
        if not (before.observer and (covers := before.observer.report.covers)):
            return
        for history in self:
            place = detected_place(history.last.track)
            if (
                history.last.observer != name
                and before.extent.touches(place, EDGE_M)
                and self._has_failed_at(name, history)
                and is_within(covers, place, EDGE_M)
            ):
                self.keep_misses(history, history.others())

    def _has_object(self, name: str, observed: ObservedTrack) -> bool:
        twin = (
            self.patches[name].observed_tracks.get(observed.track.object)
            if name in self.patches
            else None
        )
        return twin is not None and _is_twin(observed, twin)

    def _bequeath(self, ended: TrackHistory, tracks: Iterable[TrackHistory]) -> None:
        """Pass the detections of an ended track to the nearest one of its kind, if that may be the same object."""
        old = ended.last.track
        alike = (candidate for candidate in tracks if candidate.last.track.kind == old.kind)
        heir = min(
            alike,
            key=lambda candidate: math.dist(candidate.last.track.position, old.position),
            default=None,
        )
        if heir and gap_m(ended.last, heir.last) <= SAME_ID_M:
            earlier = sorted([*heir.last.jumped_from, *_detections(ended.last)])
            heir.last, ended.has_heir = self._with_places(heir.last, earlier), True
            heir.missed_by |= ended.missed_by

    def _with_places(
        self, observed: ObservedTrack, earlier: Iterable[tuple[int, Point]]
    ) -> ObservedTrack:
        """Return a track with the `earlier` detections attached that are unexpired at the time of its scan."""
        recent = [
            detection for detection in earlier if detection[0] + self._evidence_ns > observed.at_ns
        ]
        return replace(observed, jumped_from=tuple(recent[-JUMPS_MAX:]))

    def successors(self, name: str, lost: ObservedTrack, others: Others) -> Iterator[TrackHistory]:
        """Yield an observer's tracks that show a lost object again, rather than another object that is near it."""
        old, lost_ns, tracks = lost.track, detected_ns(lost), self._tracks.get(name, {})
        ids = {old.object, *others.ids} if name == lost.observer or name in others.seen_by else ()
        place = detected_place(old)
        for object_id, history in tracks.items():
            is_known = object_id in ids
            if not (is_known or old.is_held or math.dist(history.began_at, place) <= BEGUN_M_MAX):
                continue
            new = history.last.track
            if new.kind != old.kind or history.detected_ns <= lost_ns or not history.is_sustained:
                continue
            has_source_id = name == lost.observer and old.is_held and new.obstacle == old.obstacle
            has_begun_since = (
                detected_ns(history.first) > lost_ns and object_id not in others.beside
            )
            limit_m = SAME_ID_M if object_id == old.object else SAME_PLACE_M
            if (
                is_known
                or has_source_id
                or (has_begun_since and gap_m(lost, history.first) <= limit_m)
            ):
                yield history

    def has_track_at(self, name: str, place: Point, kind: str | None) -> bool:
        """Return whether an observer has an object of a kind at a place. None stands for any kind."""
        observer = self.patches[name].observer
        assert observer is not None
        return any(
            kind in (None, track.kind)
            and math.dist(detected_place(track), place) <= SAME_PLACE_M
            and is_recent(track, observer.report.period_ms)
            for track in observer.report.tracks
        )

    def is_on_robot(self, observer: Observing) -> bool:
        """Return whether an observer is on a robot, that is, whether its device publishes pose reports."""
        return f"{observer.device}/{POSE_REPORT}" in self.patches


def _detections(observed: ObservedTrack) -> tuple[tuple[int, Point], ...]:
    return *observed.jumped_from, (detected_ns(observed), detected_place(observed.track))


def _has_jumped(earlier: ObservedTrack, later: ObservedTrack) -> bool:
    expected = predicted_place(earlier, detected_ns(later))
    return math.dist(expected, detected_place(later.track)) > COURSE_M


def _is_twin(one: ObservedTrack, other: ObservedTrack) -> bool:
    limit_m = SAME_ID_M if one.track.object == other.track.object else SAME_PLACE_M
    return one.track.kind == other.track.kind and gap_m(one, other) <= limit_m


def _former_id(observed: ObservedTrack, ended: Mapping[str, TrackHistory], patch: Patch) -> str:
    """Return the id of the ended track that a merge has turned into `observed`; empty if there is none."""
    for object_id, history in ended.items():
        if object_id not in patch.observed_tracks and _is_twin(history.last, observed):
            return object_id
    return ""


def _renamed(
    observed: ObservedTrack, ended: dict[str, TrackHistory], patch: Patch
) -> TrackHistory | None:
    """Remove from `ended` and return the track that a merge has renamed to `observed`, if any."""
    former_id = _former_id(observed, ended, patch)
    if renamed := ended.pop(former_id, None):
        renamed.renamed_ns, renamed.former_id = observed.at_ns, former_id
    return renamed
