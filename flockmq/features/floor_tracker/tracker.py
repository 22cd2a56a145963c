"""Distributed multi-object tracking: one observer decides which of the fleet's objects each of its detections is.

For each scan, the observer

1. predicts the near objects of its kinds from the tracks of all observers, its own included, and takes an own track
   out of an object that the others see elsewhere;
2. merges objects that agree in position and velocity, unless one observer sees both. The senior id stays;
3. assigns its detections to objects (global nearest neighbour), and starts a new object for each that is left;
4. updates its own tracks. A track filters only this observer's detections, so readers count nothing twice.

Most detections of a quick sensor simply continue a track (`continued_tracks.py`), and skip step 3. Steps 1 and 2 then
take only the surroundings of the other detections, and all tracks after each `REGROUP_NS`.

Objects that stand still keep the ids of their landmarks, which outrank those of mere tracks (`shifted_ids.py`).

Each detection that is not weak ends in a track, or is counted in `skipped`.

Other observers' tracks thus choose the id, but never move this observer's estimate. Observers that first see an object
at the same moment each invent an id, and step 2 removes all but one at their next scans. The same step joins the
objects of a split network after it has healed. A new id's number is one above the highest that is known (a Lamport
clock), so no wall clock decides which id is older.

No appearance is used: ids may swap in a dense crowd, and are lost after `KEEP_S` out of every view. This module does no
I/O. Sources: Blackman and Popoli 1999, chapter 6, for gating and assignment; ByteTrack for weak detections.
"""

from __future__ import annotations

import math
from collections import deque
from itertools import count
from operator import attrgetter
from typing import TYPE_CHECKING, Final, NamedTuple

from msgspec.structs import replace

from flockmq.features.floor_tracker.ambiguity import resolved
from flockmq.features.floor_tracker.continued_tracks import continued_tracks
from flockmq.features.floor_tracker.gating import (
    GATE,
    NEIGHBOURS_M,
    Expected,
    Views,
    are_apart,
    cell_of,
    cells_around,
    costs_of,
    merge_candidates,
    trail_to,
)
from flockmq.features.floor_tracker.own_track import (
    BIAS_M,
    KEEP_S,
    MISSES_MAX,
    VELOCITY_HITS,
    OwnTrack,
)
from flockmq.features.floor_tracker.rest import REST_ACCELERATION_MPS2, Rest, rounder
from flockmq.features.floor_tracker.shifted_ids import is_elsewhere, mistaken_ids, shifted_ids
from flockmq.features.tracking.assignment import assign
from flockmq.features.tracking.kalman import ConstantVelocityFilter
from flockmq_agent.contract.payloads.floor import SPEED_MPS_MAX, TRACKS_MAX, Track
from flockmq_agent.contract.text.names import short_hash
from flockmq_agent.world.floor.fusion import ObservedTrack, clusters
from flockmq_agent.world.floor.geometry import covers_point
from flockmq_agent.world.floor.index import Circle
from flockmq_agent.world.floor.objects import seniority
from flockmq_agent.world.floor.observing import POSE_REPORT, Observing
from flockmq_agent.world.floor.view import Floor

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Mapping, Sequence

    from flockmq_agent.contract.payloads.floor import Coverage, Point, TrackState
    from flockmq_agent.core.interfaces.sensor import FloorDetection

# The values below were chosen on recordings of people and robots; docs/developers/floor.md has the method.
OWN_GATE: Final = 2.0
"""The squared Mahalanobis distance up to which a detection continues this observer's own track, even if other
observers' objects compete for it."""
NEW_OBJECT_COST: Final = GATE + 8
"""The cost of starting a new object, which is above that of almost every pair within the gate."""
JOIN_COST: Final = 4.0
"""The extra cost of joining an object that only others follow, rather than continuing an own track."""
UNCONFIRMED_COST: Final = 8.0
"""The extra cost of an object that no observer has confirmed yet."""
WITNESSES: Final = 2
"""A detection is disputed if this many other devices cover its place. With one, a single faulty device could veto."""
CELL_OBJECTS_MAX: Final = 64
"""Maximum objects of one other device that are considered per square of REACH_M, whose cost is quadratic. That is seven
people per square metre."""
APART_SCANS: Final = 5
"""The scans for which a track must be far from the others of its object to be split off. A filter catches up with a
turn in fewer."""
IN_PLACE_M: Final = 0.25
"""A detection this near to a track is at its very place: half the width of a person."""
ASIDE_M: Final = 0.4
"""A detection that is further than this from a track may be that of a neighbour."""
SINGLES_MAX: Final = 16
"""Maximum tracks of one detection among which trails are sought, at a quadratic cost: eight new vehicles."""
ENDED_MAX: Final = 64
"""Maximum ended tracks that each new one is compared with: those of ten seconds at a busy gate."""
GAP_S_MAX: Final = 1.0
"""The longest time for which the uncertainty of an object in sight is assumed to have grown."""
QUICK_S: Final = 0.25
"""The longest time between scans at which a detection on a track's course is taken for its object without more ado."""
REGROUP_NS: Final = 450_000_000
"""The time after which continued tracks are split and merged again: every fifth of ten scans a second, with jitter."""
NUMBER_MAX: Final = 10**12 - 1
"""The highest number of an id. Only a faulty observer gets there; hashes still tell ids apart."""
ACCELERATION_MPS2: Final = 0.5
"""The default for how sharply objects change their velocity within a second: that of people who walk."""
SPEED_PER_ACCELERATION_S: Final = 2.0
"""The unknown speed of a new object is assumed to be what its acceleration gives in this time."""


class TrackerSettings(NamedTuple):
    """The tracker's settings that differ between observers."""

    scans_min: int
    """Detections before a track counts, unless another observer already has the object."""
    hide_s: float
    """The least time without a detection until a track is hidden."""
    needs_witness: bool
    """Whether the detector gives false detections, so that others who look at the same place must confirm them."""
    accelerations_mps2: Mapping[str, float]
    """By kind, for those that do not move like people."""
    standing: Collection[str] = ()
    """The kinds that are remembered as landmarks."""


class FloorTracker:
    """The tracks of one observer in one frame.

    Args:
        device: This device's id.
        sensor: The observer's name on the device.
        settings: See `TrackerSettings`.
        seed: Differs between the device's starts, so that an id is not used twice.
    """

    def __init__(self, device: str, sensor: str, settings: TrackerSettings, seed: object) -> None:
        self._device, self._sensor = device, sensor
        self._me = f"{device}/{sensor}" if sensor else device
        self._settings = settings
        self._seed = f"{device}/{sensor}/{seed}"
        self.tracks: dict[str, OwnTrack] = {}
        """By object id."""
        self.skipped = 0
        """How many detections of the last scan got no track, because there are `TRACKS_MAX` already."""
        self.jumped: list[FloorDetection] = []
        """The detections of the last scan that are too far from the last one with their id."""
        self._ended: deque[OwnTrack] = deque(maxlen=ENDED_MAX)
        self._views = Views(Floor(""), self._me, None)
        self._floor = Floor("")
        self._witnesses: list[Observing] = []
        """The observers that may cover a track of the last scan, if this one needs witnesses."""
        self._numbers = count(1)
        self._highest = 0
        """The highest number in any id that this observer has known."""
        self._at_ns = 0
        """The time of the last scan, for which the tracks hold."""
        self._regrouped_ns = 0
        """When all tracks were last split and merged."""
        self._gap_s = 0.0
        """The time between the last two scans."""

    def see(
        self,
        detections: Sequence[FloorDetection],
        at_ns: int,
        floor: Floor,
        covers: Coverage | None = None,
    ) -> None:
        """Update the tracks with one scan of `covers`. `floor` is what this device knows from all observers."""
        self._views, self._floor = Views(floor, self._me, covers), floor
        if standing := self._settings.standing:
            detections = [
                each._replace(covariance=rounder(each.covariance))
                if each.kind in standing
                else each
                for each in detections
            ]
        if floor.same_as:
            self._follow_twins(floor.same_as)
        at_ns = max(at_ns, self._at_ns)
        elapsed_s = (at_ns - self._at_ns) / 1e9
        self._gap_s = min(elapsed_s, GAP_S_MAX) if self._at_ns else GAP_S_MAX / 2
        continued = (
            continued_tracks(detections, self.tracks.values(), elapsed_s)
            if elapsed_s <= QUICK_S
            else {}
        )
        surprises = [detection for i, detection in enumerate(detections) if i not in continued]
        expected = self._regroup(surprises, at_ns, floor)
        detections = resolved(detections, expected.values())
        for track in self.tracks.values():
            track.filter.predict(elapsed_s, self._process_noise(track.kind, track.rest))
            track.misses += 1
        self._at_ns, self.skipped = at_ns, 0
        # A merge may have ended a continued track.
        chosen = {
            i: track.object
            for i, track in continued.items()
            if self.tracks.get(track.object) is track
        }
        self.jumped = []
        if len(chosen) < len(detections):
            self._assign(detections, expected, chosen)
            chosen |= self._continue_own(detections, chosen)
            self._hand_back(detections, chosen)
        for index, detection in enumerate(detections):
            if index in chosen:
                self._follow(detection, chosen[index], expected.get(chosen[index]))
        left = [
            detection
            for i, detection in enumerate(detections)
            if i not in chosen and not detection.is_weak
        ]
        left = self._follow_trails(left)
        for track in [
            track for track in self.tracks.values() if track.misses and track.is_over(at_ns)
        ]:
            del self.tracks[track.object]
            if track.is_repeated:
                self._ended.append(track)
        for detection in left:
            self._follow(detection, self._new_id(), None)
        if self._settings.standing and self._floor.landmarks and (expected or surprises):
            self._rename({key: self._new_id() for key in mistaken_ids(self.tracks, covers, floor)})
            self._rename(shifted_ids(self.tracks, self._settings.standing, floor))
        if self._settings.needs_witness:
            places = [(track.filter.x, track.filter.y) for track in self.tracks.values()]
            self._witnesses = floor.observers_near(Circle.around(places))

    def reported(self, track: OwnTrack, floor: Floor, obstacle: str | None) -> Track:
        """Return a track as it is published."""
        state: TrackState = "hidden" if track.is_confirmed else "new"
        if self._is_visible(track, floor):
            state = "doubted" if self._has_witnesses(track) else "seen"
        return track.published(state, self._at_ns, obstacle)

    def _is_visible(self, track: OwnTrack, floor: Floor) -> bool:
        """Return whether a track is confirmed and not hidden.

        After `hide_s`, a track within the view still outlasts `MISSES_MAX` scans if nobody else follows its object.
        """
        age_s = (self._at_ns - track.seen_ns) / 1e9
        return track.is_confirmed and (
            age_s <= self._settings.hide_s
            or (
                track.misses <= MISSES_MAX
                and age_s <= KEEP_S
                and not self._views.exclude([self._me], (track.filter.x, track.filter.y))
                and all(
                    observed.observer == self._me
                    for observed in floor.track_index.observed_tracks(track.object)
                )
            )
        )

    def _as_observed(self, track: OwnTrack, due_ns: int) -> ObservedTrack:
        """Return a track as of the last scan. It is out of sight unless that scan has detected it."""
        state: TrackState = "new"
        if track.is_confirmed:
            state = "hidden" if track.misses else "seen"
        exact = track.exact(state, self._at_ns)
        return ObservedTrack(self._device, self._sensor, self._me, exact, self._at_ns, due_ns)

    def _has_witnesses(self, track: OwnTrack) -> bool:
        """Return whether enough other devices look at a track's place that one of them should see it too."""
        if not self._settings.needs_witness:
            return False
        x, y = track.filter.x, track.filter.y
        devices = {
            device
            for device, _, report, *_ in self._witnesses
            if device != self._device
            and report.covers
            and not report.covers.is_nominal
            and covers_point(report.covers, x, y, track.kind)
        }
        return len(devices) >= WITNESSES

    def _process_noise(self, kind: str, rest: Rest | None = None) -> float:
        if kind in self._settings.standing and not (rest and rest.is_carried):
            return REST_ACCELERATION_MPS2**2
        return self._settings.accelerations_mps2.get(kind, ACCELERATION_MPS2) ** 2

    def _new_id(self) -> str:
        number = min(self._highest + 1, NUMBER_MAX)
        return f"{number}-{short_hash(f'{self._seed}/{next(self._numbers)}')}"

    def _rename(self, new_ids: Mapping[str, str]) -> None:
        for track in [self.tracks.pop(old_id) for old_id in new_ids]:
            track.object = new_ids[track.object]
            self.tracks[track.object] = track

    def _follow_twins(self, same_as: Mapping[str, str]) -> None:
        """Give the track of a duplicate landmark the id that the map shows, or a new one if another track has that."""
        for twin in [object_id for object_id in self.tracks if object_id in same_as]:
            self._rename({twin: self._new_id() if same_as[twin] in self.tracks else same_as[twin]})

    def _rank(self, object_id: str) -> tuple[bool, tuple[int, str]]:
        """Return a key that sorts first the id that stays in a merge. Robots may have claimed a landmark's."""
        is_lasting = object_id in self._floor.landmarks or object_id.startswith("0-")
        return not is_lasting, seniority(object_id)

    # Step 1: prediction

    def _regroup(
        self, surprises: Sequence[FloorDetection], at_ns: int, floor: Floor
    ) -> dict[str, Expected]:
        """Split, merge and return the objects within reach of some detections, and if it is time of all tracks."""
        places = [(detection.x_m, detection.y_m) for detection in surprises]
        if at_ns - self._regrouped_ns >= REGROUP_NS or at_ns - self._at_ns > QUICK_S * 1e9:
            self._regrouped_ns, own_ids = at_ns, list(self.tracks)
        else:
            # A sensor's own id may lead to a track from any distance.
            ids = {detection.id for detection in surprises if detection.is_tracked}
            own_ids = [key for key, track in self.tracks.items() if track.detection.id in ids]
        places += [self.tracks[own_id].place_after(0) for own_id in own_ids]
        if not places:
            return {}
        kinds = {each.kind for each in surprises} | {each.kind for each in self.tracks.values()}
        expected = self._predict(places, kinds, own_ids, at_ns, floor)
        own = [own_id for own_id in self.tracks if own_id in expected]
        for object_id in [
            own_id for own_id in own if self._must_split(own_id, expected[own_id], at_ns)
        ]:
            # Others follow something else under this id, so the track becomes an object of its own.
            expected[object_id] = self._expect(expected[object_id].observed_tracks[:-1], at_ns)
            self._set_apart(self.tracks.pop(object_id), expected, at_ns)
        self._merge(expected, at_ns)
        for object_id in self.tracks.keys() & expected.keys() if self._settings.standing else ():
            track, fused = self.tracks[object_id], expected[object_id]
            if track.kind in self._settings.standing and len(fused.observed_tracks) > 1:
                # The errors of others' poses would shift the object towards its neighbour.
                alone = self._expect([self._as_observed(track, at_ns)], at_ns)
                expected[object_id] = replace(fused, estimate=alone.estimate, spread=alone.spread)
        return expected

    def _predict(
        self,
        places: Sequence[Point],
        kinds: set[str],
        own_ids: Iterable[str],
        at_ns: int,
        floor: Floor,
    ) -> dict[str, Expected]:
        """Return the objects of some kinds near some places, and those of some own tracks; the senior ones first."""
        newest = max(
            floor.track_index.newest_id, floor.landmark_index.newest_id, *self.tracks, key=seniority
        )
        self._highest = max(self._highest, int(newest.partition("-")[0]))
        cells, ground = {cell_of(*place) for place in places}, Circle.around(places, NEIGHBOURS_M)
        near = set[float]().union(*map(cells_around, cells))
        seconds, ids = (at_ns - self._at_ns) / 1e9, self._ids_of_others(floor, ground, near, kinds)
        ids.update(own_ids)
        for object_id, track in self.tracks.items():
            if object_id not in ids and cell_of(*track.place_after(seconds)) in near:
                ids.add(object_id)
        groups: dict[str, list[ObservedTrack]] = {}
        for object_id in ids:
            observed_tracks = [
                m for m in floor.track_index.observed_tracks(object_id) if m.observer != self._me
            ]
            if object_id in self.tracks:
                observed_tracks.append(self._as_observed(self.tracks[object_id], at_ns))
            if observed_tracks:
                groups[object_id] = observed_tracks
        for object_id in floor.landmark_index.touching(ground, kinds):
            landmark = floor.landmarks[object_id][0]
            if not groups.get(object_id) and cell_of(*landmark.position) in near:
                variance = landmark.error_m**2 + BIAS_M**2
                standing = (variance, 0.0, variance, self._process_noise(landmark.kind))
                stand_in = Track(
                    object_id, landmark.kind, landmark.position, (0, 0), standing, "hidden"
                )
                groups[object_id] = [ObservedTrack("", "", "", stand_in, at_ns, at_ns)]
        ordered = sorted(groups, key=self._rank if self._floor.landmarks else seniority)
        return {key: self._expect(groups[key], at_ns) for key in ordered}

    def _must_split(self, object_id: str, expected: Expected, at_ns: int) -> bool:
        """Return whether an own track is not the object that others see under its id, and count its scans apart."""
        track = self.tracks[object_id]
        if expected.is_outvoted or track.misses:
            return expected.is_outvoted
        *others, mine = expected.observed_tracks
        others = [observed for observed in others if _is_in_sight(observed, at_ns)]
        if not others:
            track.apart_scans = 0
            return False
        is_apart = all(are_apart(mine, observed, at_ns) for observed in others)
        track.apart_scans = track.apart_scans + 1 if is_apart else 0
        if track.apart_scans >= APART_SCANS:
            return True
        return self._views.exclude([self._me], others[0].track.position) and self._views.separate(
            [self._me], self._expect([mine], at_ns).place, self._expect(others, at_ns)
        )

    def _ids_of_others(
        self, floor: Floor, ground: Circle, near: set[float], kinds: set[str]
    ) -> set[str]:
        """Return the ids of other observers' tracks of some kinds in the cells `near`, which lie within `ground`."""
        index, own = floor.track_index, floor.patch_of(self._device, self._sensor)
        ids_by_cell: dict[tuple[str, float], set[str]] = {}
        for patch in index.near(ground):
            for object_id, (place, _, kind) in patch.spots.items() if patch is not own else ():
                if kind in kinds and (cell := cell_of(*place)) in near:
                    cell_ids = ids_by_cell.setdefault(
                        (patch.observed_tracks[object_id].device, cell), set()
                    )
                    if len(cell_ids) < CELL_OBJECTS_MAX:
                        cell_ids.add(object_id)
        return set[str]().union(*ids_by_cell.values())

    def _expect(self, observed_tracks: list[ObservedTrack], at_ns: int) -> Expected:
        """Predict one object from the tracks that have it in sight, or else from those that had it last."""
        in_sight, is_confirmed, is_body = [], False, False
        for observed in observed_tracks:
            is_confirmed |= observed.track.state != "new"
            is_body |= observed.sensor == POSE_REPORT
            if _is_in_sight(observed, at_ns):
                in_sight.append(observed)
        used = in_sight or observed_tracks
        groups = clusters(sorted(used, key=_by_observer) if len(used) > 1 else used, at_ns)
        if is_body:  # a robot cannot give up its id, so those who disagree with it must
            groups.sort(
                key=lambda group: all(observed.sensor != POSE_REPORT for observed in group[0])
            )
        cluster, estimate = groups[0]
        is_outvoted = len(groups) > 1 and any(
            observed.observer == self._me for group, _ in groups[1:] for observed in group
        )
        if in_sight:
            gap_s = self._gap_s
            # Another device's unconfirmed track does not make an object count, so it must not prevent a merge either.
            observers = {
                observed.observer
                for observed in cluster
                if observed.track.state != "new" or observed.device == self._device
            } or {observed.observer for observed in cluster}
        else:
            gap_s = min(
                [
                    (at_ns - observed.at_ns) / 1e9 + observed.track.age_ms / 1e3
                    for observed in cluster
                ]
            )
            observers = set()
        kind = cluster[0].track.kind
        # A turn misleads all observers alike, so this is added after their mean.
        noise = self._process_noise(kind) * gap_s / 3 if gap_s > 0 else 0.0
        spread = gap_s * gap_s * (estimate.velocity_variance + noise)
        return Expected(
            kind, estimate, spread, is_confirmed, observed_tracks, observers, is_outvoted, is_body
        )

    # Step 2: merging

    def _merge(self, expected: dict[str, Expected], at_ns: int) -> None:
        """Join the objects that are at one place, and that no observer sees side by side. Near pairs go first."""
        merged_into: dict[str, str] = {}
        for _, one, other in sorted(merge_candidates(expected)):
            ids = {_final(one, merged_into), _final(other, merged_into)}
            if len(ids) == 1:
                continue
            senior, junior = sorted(
                ids, key=lambda object_id: (not expected[object_id].is_body, self._rank(object_id))
            )
            if self._may_merge(senior, junior, expected):
                merged_into[junior] = senior
                self._join(senior, junior, expected, at_ns)

    def _join(self, senior: str, junior: str, expected: dict[str, Expected], at_ns: int) -> None:
        """Make one object of two. Of two own tracks, the one detected last stays in it."""
        observed_tracks = expected[senior].observed_tracks + expected.pop(junior).observed_tracks
        expected[senior] = self._expect(observed_tracks, at_ns)
        own = [
            self.tracks.pop(object_id) for object_id in (senior, junior) if object_id in self.tracks
        ]
        if own:
            *others, survivor = sorted(own, key=_by_detection)
            survivor.object, self.tracks[senior] = senior, survivor
            for other in others:
                if other.is_detected_beside(survivor):
                    # It is most often a second box on one object, so it must be detected again to count.
                    other.is_confirmed, other.hits = False, min(other.hits, MISSES_MAX)
                    self._set_apart(other, expected, at_ns)

    def _set_apart(self, track: OwnTrack, expected: dict[str, Expected], at_ns: int) -> None:
        """Make an object of its own of a track that was taken out of `tracks`."""
        track.object, track.apart_scans = self._new_id(), 0
        self.tracks[track.object] = track
        expected[track.object] = self._expect([self._as_observed(track, at_ns)], at_ns)

    def _may_merge(self, senior: str, junior: str, expected: Mapping[str, Expected]) -> bool:
        """Return whether nothing shows that two objects at one place are two."""
        one, other = expected[senior], expected[junior]
        if other.is_body or not one.in_sight_of.isdisjoint(other.in_sight_of):
            return False
        if senior in self._floor.landmarks and junior in self._floor.landmarks:
            return False  # `world/floor/twins.py` has found them to be two
        if junior in self.tracks and is_elsewhere(self.tracks[junior], senior, self._floor):
            return False
        if senior in self.tracks and junior in self.tracks:
            lost, survivor = sorted((self.tracks[senior], self.tracks[junior]), key=_by_detection)
            if (
                lost.is_detected_beside(survivor)
                and len(expected[lost.object].observed_tracks) == 1
            ):
                return False
        return not self._views.separate(one.in_sight_of, one.place, other)

    # Step 3: assignment

    def _assign(
        self,
        detections: Sequence[FloorDetection],
        expected: dict[str, Expected],
        chosen: dict[int, str],
    ) -> None:
        """Add to `chosen` the object id of each further detection that belongs to a known object, by its index."""
        self._assign_by_id(detections, chosen)
        # Weak detections get only the objects that the others leave.
        for is_weak in (False, True):
            taken = set(chosen.values())
            ids = [object_id for object_id in expected if object_id not in taken]
            if is_weak:
                ids = [object_id for object_id in ids if expected[object_id].is_confirmed]
            rows = [
                i
                for i, detection in enumerate(detections)
                if detection.is_weak == is_weak and i not in chosen
            ]
            if not rows or not ids:
                continue
            cells: dict[float, list[tuple[int, Expected, float]]] = {}
            for column, object_id in enumerate(ids):
                candidate = expected[object_id]
                extra = JOIN_COST * (object_id not in self.tracks)
                extra += UNCONFIRMED_COST * (not candidate.is_confirmed)
                cells.setdefault(cell_of(candidate.estimate.x, candidate.estimate.y), []).append(
                    (column, candidate, extra)
                )
            costs = [
                [
                    (cost, column)
                    for cost, column in costs_of(detection, cells)
                    if self._may_take(detection, ids[column], expected[ids[column]])
                ]
                for detection in (detections[row] for row in rows)
            ]
            pairs = assign(costs, NEW_OBJECT_COST)
            chosen |= {rows[row]: ids[column] for row, column in pairs.items()}

    def _may_take(self, detection: FloorDetection, object_id: str, expected: Expected) -> bool:
        """Return whether an object may take a detection within its gate.

        A track does not jump to what the sensor calls another object, since decisions would forget its last place.
        """
        if (track := self.tracks.get(object_id)) is None:
            return not self._views.separate([self._me], (detection.x_m, detection.y_m), expected)
        is_other = detection.is_tracked and detection.id != track.detection.id
        return not (is_other and track.hits >= VELOCITY_HITS and track.distance(detection) > GATE)

    def _assign_by_id(self, detections: Sequence[FloorDetection], chosen: dict[int, str]) -> None:
        """Add the objects of the detections that the sensor has tracked itself, unless their ids have jumped."""
        by_id = {
            (track.detection.id, track.kind): track
            for track in self.tracks.values()
            if track.detection.is_tracked and not track.has_lost_id
        }
        for index, detection in enumerate(detections):
            track = by_id.pop((detection.id, detection.kind), None)
            if track and index not in chosen:
                if not track.can_reach(detection, self._at_ns):
                    track.has_lost_id = True
                    self.jumped.append(detection)
                elif self._fits_only_another(detection, track):
                    track.has_lost_id = True
                else:
                    chosen[index] = track.object

    def _fits_only_another(self, detection: FloorDetection, track: OwnTrack) -> bool:
        """Return whether a detection is off the known course of the track with its id, and on that of another."""
        return (
            track.hits >= VELOCITY_HITS
            and track.distance(detection) > GATE
            and any(
                other.kind == track.kind and other.distance(detection) <= GATE
                for other in self.tracks.values()
            )
        )

    def _continue_own(
        self, detections: Sequence[FloorDetection], chosen: Mapping[int, str]
    ) -> dict[int, str]:
        """Give leftover detections to the own tracks of the last scan that they fit, whatever others claim.

        Otherwise a faulty observer could pull an object's prediction away, and no track would ever be confirmed.
        """
        taken = set(chosen.values())
        free = [t for t in self.tracks.values() if t.misses == 1 and t.object not in taken]
        rows = [
            i for i, detection in enumerate(detections) if i not in chosen and not detection.is_weak
        ]
        costs = [
            [
                (distance, column)
                for column, track in enumerate(free)
                if track.kind == detections[row].kind
                and (distance := track.distance(detections[row])) < OWN_GATE
            ]
            for row in rows
        ]
        return {rows[row]: free[column].object for row, column in assign(costs, GATE).items()}

    def _hand_back(self, detections: Sequence[FloorDetection], chosen: dict[int, str]) -> None:
        """Give a detection that would pull an own track aside to one that is left over at its very place.

        Otherwise, by a wrong id or by being confirmed, the track of a missed person would move onto a neighbour.
        """
        taken = set(chosen.values())
        free = [
            t for t in self.tracks.values() if t.object not in taken and t.misses <= MISSES_MAX + 1
        ]
        for index, object_id in chosen.items() if free else ():
            detection, pulled = detections[index], self.tracks.get(object_id)
            if pulled is None or detection.is_weak or pulled.offset_m(detection) <= ASIDE_M:
                continue
            for track in free:
                if track.kind == detection.kind and track.offset_m(detection) <= IN_PLACE_M:
                    chosen[index] = track.object
                    pulled.has_lost_id |= bool(detection.id) and detection.id == pulled.detection.id
                    free.remove(track)
                    break

    # Step 4: filtering

    def _follow(self, detection: FloorDetection, object_id: str, expected: Expected | None) -> None:
        """Update this observer's track of an object, or start one. `expected` is None for a new object."""
        x, y, covariance, kind = detection.x_m, detection.y_m, detection.covariance, detection.kind
        track = self.tracks.get(object_id)
        if track is not None:
            track.note_surprise(detection, self._at_ns)
        if track is not None and track.rest is not None:
            track.filter = track.rest.updated(track.filter, x, y, covariance)
        elif track is not None and track.distance(detection) <= GATE:
            track.filter.update(x, y, covariance)
        else:  # a new track, or one that had followed something else
            noise = self._process_noise(kind)
            velocity = 0.0, 0.0, noise * SPEED_PER_ACCELERATION_S**2
            if expected is not None:
                variance = expected.estimate.velocity_variance + noise * self._gap_s
                if track is not None and (detection.is_tracked or track.hits == 1):
                    # The object is faster than assumed.
                    jump_m = math.hypot(x - track.filter.x, y - track.filter.y)
                    variance += min(jump_m / max(self._gap_s, 0.01), SPEED_MPS_MAX) ** 2
                velocity = expected.estimate.vx, expected.estimate.vy, variance
            started = ConstantVelocityFilter(x, y, covariance, *velocity)
            if track is not None:
                track.filter = started
            elif self._make_room():
                number = next(self._numbers)
                track = OwnTrack(
                    object_id, kind, started, number, self._at_ns, self._at_ns, detection
                )
                track.has_returned = any(map(track.is_return_of, self._ended))
                track.rest = Rest((x, y)) if kind in self._settings.standing else None
                self.tracks[object_id] = track
            else:
                self.skipped += 1
                return
        track.seen_ns, track.detection, track.kind = self._at_ns, detection, kind
        track.hits, track.misses, track.has_lost_id = track.hits + 1, 0, False
        is_known = expected is not None and (
            expected.is_confirmed or bool(expected.in_sight_of - {self._me})
        )
        track.is_confirmed |= is_known or track.hits >= self._settings.scans_min

    def _follow_trails(self, detections: Sequence[FloorDetection]) -> list[FloorDetection]:
        """Make one track of each trail that leads to a detection, and return the other detections."""
        singles = [
            single
            for single in self.tracks.values()
            if single.hits == 1 and 0 < single.misses <= MISSES_MAX + 1
        ]
        singles, left = singles[-SINGLES_MAX:], []
        for detection in detections:
            trail = trail_to(detection, self._at_ns, singles)
            if trail is None:
                left.append(detection)
                continue
            first, track = trail
            singles = [single for single in singles if single is not first and single is not track]
            del self.tracks[first.object]
            start, middle, noise = first.detection, track.detection, self._process_noise(track.kind)
            track.filter = ConstantVelocityFilter(
                start.x_m, start.y_m, start.covariance, 0.0, 0.0, SPEED_MPS_MAX**2
            )
            track.filter.predict((track.seen_ns - first.seen_ns) / 1e9, noise)
            track.filter.update(middle.x_m, middle.y_m, middle.covariance)
            track.filter.predict((self._at_ns - track.seen_ns) / 1e9, noise)
            track.hits += 1
            self._follow(detection, track.object, None)
        return left

    def _make_room(self) -> bool:
        """Return whether there is room for one more track, if need be in place of one that is hidden."""
        if len(self.tracks) < TRACKS_MAX:
            return True
        oldest = min(self.tracks.values(), key=_by_detection)
        if self._at_ns - oldest.seen_ns <= self._settings.hide_s * 1e9:
            return False
        del self.tracks[oldest.object]
        return True


_by_observer: Final = attrgetter("device", "sensor")
_by_detection: Final = attrgetter("seen_ns")


def _is_in_sight(observed: ObservedTrack, at_ns: int) -> bool:
    """Return whether a track's observer is punctual, and has neither hidden it nor missed it while it is new."""
    track = observed.track
    is_missed = track.state == "hidden" or (track.state == "new" and track.age_ms > 0)
    return not is_missed and observed.due_ns >= at_ns


def _final(object_id: str, merged_into: Mapping[str, str]) -> str:
    while object_id in merged_into:
        object_id = merged_into[object_id]
    return object_id
