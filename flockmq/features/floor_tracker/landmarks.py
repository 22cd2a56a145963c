"""Decides when an observer writes or deletes a landmark: the retained record of an object that stands still.

A landmark is written when its object has been detected repeatedly at a new place. Frames from before the deletion of a
landmark there do not count. It is deleted when the object is carried off, or an observer of its kind has seen its place
empty (`empty_places.py`) for `ABSENT_S` and nobody has seen it. Landmarks belong to no device, so they outlast the
observer that wrote them, and any observer can correct them. This module does no I/O.
"""

from __future__ import annotations

import math
from collections import Counter
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq.features.floor_tracker.empty_places import ScanView
from flockmq.features.floor_tracker.rest import STANDING_MPS
from flockmq.features.floor_tracker.shifted_ids import is_elsewhere
from flockmq_agent.contract.payloads.floor import Landmark
from flockmq_agent.world.floor.index import Circle
from flockmq_agent.world.floor.twins import APART_M, TWIN_M

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator, Mapping, Sequence

    from flockmq.features.floor_tracker.own_track import OwnTrack
    from flockmq.features.floor_tracker.scan_placer import PlacedScan
    from flockmq_agent.contract.payloads.floor import Track
    from flockmq_agent.world.floor.landmark_store import LandmarkStore
    from flockmq_agent.world.floor.view import Floor

LANDMARKS_MAX: Final = 12_000
"""Maximum landmarks in a frame. They take 12,000 of the 20,000 retained topics that a fleet's programs share."""
DETECTIONS_MIN: Final = 4
"""The detections that make a landmark. False ones seldom come that often at one place."""
MISS_WEIGHT: Final = 0.5
"""How much of a detection a miss cancels, so that false ones do not add up. A detector must find over a third."""
DETECTED_S: Final = 0.25
"""The least time that those detections span. A quick camera repeats a false detection in a few frames."""
BESIDE_SCANS: Final = 2
"""The scans that must detect two objects side by side. In one, the second may be false."""
MOVED_M: Final = 0.5
"""How far an object must be from its landmark for a new write. Observers usually disagree by less than that."""
CARRIED_M: Final = 1.0
"""How far a moving object must be from its landmark to have left it. Noise and the errors of poses reach less far."""
ABSENT_S: Final = 2.0
"""How long a landmark's place must look empty. Somebody who walks by undetected hides it for less."""
ABSENT_SCANS: Final = 5
"""The least scans in that time. A detector that misses one scan in five misses that many in a row once in 3,000."""
REWRITE_S: Final = 5.0
"""Minimum time between two writes of one observer to one landmark, which bounds the writes to disk."""


@dataclass(slots=True)
class _Evidence:
    """What a track has shown since it came to a place without its landmark."""

    since_ns: int
    detections: float = 0.0
    beside: Counter[int] = field(default_factory=Counter)
    """By the number of another track: the scans that have detected both."""


class _Absence(NamedTuple):
    """For how long a landmark's place has looked empty."""

    seconds: float = 0.0
    scans: int = 0
    last_ns: int | None = None
    """The time of the previous scan, if that has seen the place."""


class LandmarkKeeper:
    """The landmarks as one observer maintains them.

    Args:
        kinds: The kinds that stand still. The observer leaves landmarks of other kinds alone.
        store: The landmarks that the device holds.
    """

    def __init__(self, kinds: Collection[str], store: LandmarkStore) -> None:
        self._kinds, self._store = kinds, store
        self._evidence: dict[int, _Evidence] = {}
        """By the number of a track."""
        self._absences: dict[str, _Absence] = {}
        self._written_ns: dict[str, int] = {}
        self._nearest_m = math.inf
        """The least distance at which a landmark's object has been detected."""
        self.is_full = False
        """Whether the last scan had an object that could not be remembered."""

    def changes(
        self,
        scan: PlacedScan,
        scan_ms: int,
        reported: Sequence[Track],
        own: Mapping[str, OwnTrack],
        floor: Floor,
    ) -> list[tuple[str, Landmark | None]]:
        """Return the landmarks to write after a scan, by object id; None deletes one.

        Args:
            scan: The scan.
            scan_ms: The fleet's time of the scan.
            reported: The observer's tracks as they are published.
            own: The same tracks by object id, as the tracker has them.
            floor: The floor.
        """
        self._written_ns = {
            object_id: written_ns
            for object_id, written_ns in self._written_ns.items()
            if scan.at_ns - written_ns < REWRITE_S * 1e9 and not self._store.removed.get(object_id)
        }
        tracks = [track for track in reported if track.kind in self._kinds]
        self._note_evidence(scan, tracks, own, floor)
        writes = list(self._writes(tracks, own, floor, scan_ms))
        self._written_ns.update((object_id, scan.at_ns) for object_id, _ in writes)
        gone = {*self._carried_off(tracks, own, floor), *self._absent(scan, own, floor)}
        if gone:
            gone.update([twin for twin, senior in floor.same_as.items() if senior in gone])
        return [*writes, *((object_id, None) for object_id in sorted(gone))]

    def _note_evidence(
        self, scan: PlacedScan, tracks: Sequence[Track], own: Mapping[str, OwnTrack], floor: Floor
    ) -> None:
        """Count the detections of each track that has no landmark at its place."""
        before, self._evidence = self._evidence, {}
        detected = [track for track in tracks if _is_detected(own[track.object])]
        for track in tracks:
            mine, stored = own[track.object], floor.landmarks.get(track.object)
            if stored and scan.pose and not mine.misses:
                self._nearest_m = min(self._nearest_m, math.dist(scan.pose[:2], track.position))
            if stored and (
                track.is_cut_off or math.dist(stored[0].position, track.position) < MOVED_M
            ):
                continue
            evidence = before.get(mine.number)
            removals = self._store.removed.near(
                track.object, floor.frame, track.kind, track.position
            )
            if evidence is None or any(each.heard_ns >= evidence.since_ns for each in removals):
                evidence = _Evidence(scan.at_ns)
            if _is_detected(mine):
                evidence.detections = min(evidence.detections + 1, 2 * DETECTIONS_MIN)
                evidence.beside.update(
                    own[other.object].number for other in detected if _is_neighbour(track, other)
                )
            else:
                evidence.detections -= MISS_WEIGHT
            if evidence.detections > 0:
                self._evidence[mine.number] = evidence

    def _writes(
        self, tracks: Sequence[Track], own: Mapping[str, OwnTrack], floor: Floor, scan_ms: int
    ) -> Iterator[tuple[str, Landmark]]:
        room = LANDMARKS_MAX - len(floor.landmarks) - len(floor.same_as)
        self.is_full = False
        for track in tracks:
            evidence = self._evidence.get(own[track.object].number)
            if evidence is None or track.object in self._written_ns:
                continue
            if not (_is_proven(own[track.object], evidence) and _stands(track, floor)):
                continue
            if is_elsewhere(own[track.object], track.object, floor):
                continue  # the tracker is about to give it another id
            beside = [key for key in own if evidence.beside[own[key].number] >= BESIDE_SCANS]
            landmark = self._landmark_of(track, floor, scan_ms).with_neighbours(beside)
            twins = self._store.grid.twins_of(track.object, landmark)
            if not own.keys().isdisjoint(twins):
                continue  # two tracks take turns at one object, or have yet to be seen side by side
            is_new = track.object not in floor.landmarks
            if is_new and room <= 0:
                self.is_full = True
                continue
            room -= is_new
            yield track.object, landmark

    def _landmark_of(self, track: Track, floor: Floor, scan_ms: int) -> Landmark:
        stored = floor.landmarks.get(track.object)
        error_m = min(round(math.sqrt(max(track.variance[0], track.variance[2])), 2), 100.0)
        # The scan is later than the deletions that this device knows, whatever the clocks say.
        removals = self._store.removed.near(track.object, floor.frame, track.kind, track.position)
        seen_ms = max([scan_ms, *(removal.at_ms + 1 for removal in removals)])
        beside = stored[0].beside if stored else ()
        return Landmark(floor.frame, track.kind, track.position, error_m, beside, seen_ms)

    def _carried_off(
        self, tracks: Sequence[Track], own: Mapping[str, OwnTrack], floor: Floor
    ) -> Iterator[str]:
        """Yield the landmarks whose objects are repeatedly detected on their way elsewhere."""
        for track in tracks:
            stored, mine = floor.landmarks.get(track.object), own[track.object]
            if stored and mine.rest and (evidence := self._evidence.get(mine.number)):
                has_left = math.dist(stored[0].position, track.position) > CARRIED_M
                has_left &= math.dist(mine.rest.began_at, track.position) > MOVED_M
                if has_left and _is_proven(mine, evidence) and not _stands(track, floor):
                    yield track.object

    def _absent(self, scan: PlacedScan, own: Mapping[str, OwnTrack], floor: Floor) -> Iterator[str]:
        """Yield the landmarks whose places have looked empty for long enough. The time pauses while one is hidden."""
        before, self._absences = self._absences, {}
        if scan.covers is None:
            return
        view = ScanView(scan.covers, scan.pose, floor, self._kinds, self._nearest_m)
        ground = Circle.around(scan.covers.outline, TWIN_M)
        for object_id in floor.landmark_index.touching(ground, self._kinds):
            if (object_id in own and not own[object_id].misses) or _is_seen(object_id, floor):
                continue
            landmark, absence = floor.landmarks[object_id][0], before.get(object_id, _Absence())
            if view.would_show(landmark, floor.targets.sighting_of(object_id, landmark)):
                seconds = (scan.at_ns - (absence.last_ns or scan.at_ns)) / 1e9
                absence = _Absence(absence.seconds + seconds, absence.scans + 1, scan.at_ns)
            else:
                absence = absence._replace(last_ns=None)
            if absence.seconds >= ABSENT_S and absence.scans >= ABSENT_SCANS:
                yield object_id
            elif absence.scans:
                self._absences[object_id] = absence


def _is_detected(track: OwnTrack) -> bool:
    return not (track.misses or track.detection.is_weak)


def _is_neighbour(track: Track, other: Track) -> bool:
    """Return whether another track is so near that errors could make its landmark look like a twin."""
    return (
        other.kind == track.kind
        and APART_M <= math.dist(track.position, other.position) <= 2 * TWIN_M
    )


def _is_proven(track: OwnTrack, evidence: _Evidence) -> bool:
    return (
        _is_detected(track)
        and evidence.detections >= DETECTIONS_MIN
        and track.seen_ns - evidence.since_ns >= DETECTED_S * 1e9
    )


def _stands(track: Track, floor: Floor) -> bool:
    """Return whether a track is that of an object which is in sight and stands still."""
    counts = track.state == "seen" or (
        track.state == "doubted" and bool(floor.mapped(track.object))
    )
    return counts and math.hypot(*track.velocity) < STANDING_MPS


def _is_seen(object_id: str, floor: Floor) -> bool:
    """Return whether any observer's latest scan has detected an object, or an agent reports it."""
    return any(
        not observed.track.age_ms for observed in floor.track_index.observed_tracks(object_id)
    )
