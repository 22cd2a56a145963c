"""Distributed multi-object tracking: one observer decides which of the fleet's objects each of its detections is.

For each scan, the observer

1. predicts the objects near it from the tracks of all observers, its own included;
2. merges objects that agree in position and velocity, unless one observer sees both. The senior id stays;
3. assigns its detections to objects (global nearest neighbour), and starts a new object for each that is left;
4. updates its own tracks. A track filters only this observer's detections, so readers count nothing twice.

Other observers' tracks thus choose the id, but never move this observer's estimate. Observers that first see an object
at the same moment each invent an id, and step 2 removes all but one at their next scans. The same step joins the
objects of a split network after it has healed. A new id's number is one above the highest that is known (a Lamport
clock), so no wall clock decides which id is older.

No appearance is used: ids may swap in a dense crowd, and are lost after `KEEP_S` out of every view. This module does no
I/O. Sources: Blackman and Popoli 1999, chapter 6, for gating and assignment; ByteTrack for weak detections.
"""

from __future__ import annotations

import math
from dataclasses import dataclass
from functools import lru_cache
from itertools import count
from operator import attrgetter
from typing import TYPE_CHECKING, Final, NamedTuple

import msgspec

from flockmq_agent.contract.payloads.floor import SPEED_MPS_MAX, TRACKS_MAX, Track
from flockmq_agent.contract.text.names import short_hash
from flockmq_agent.sensors.tracking.assignment import assign
from flockmq_agent.sensors.tracking.kalman import ConstantVelocityFilter, mahalanobis
from flockmq_agent.world.floor.fusion import Estimate, Member, clusters
from flockmq_agent.world.floor.geometry import covers_point
from flockmq_agent.world.floor.objects import seniority

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence

    from flockmq_agent.contract.payloads.floor import TrackState
    from flockmq_agent.core.interfaces.sensor import FloorDetection
    from flockmq_agent.world.floor.view import Floor

__all__ = ["FloorTracker", "OwnTrack", "TrackerSettings"]

# The values below were chosen on recordings of people and robots; docs/developers/floor.md has the method.
BIAS_M: Final = 0.1
"""The error of an observer's calibration or pose. It does not average out over scans."""
GATE: Final = 16.0
"""The squared Mahalanobis distance up to which a detection may belong to an object: four standard deviations."""
OWN_GATE: Final = 2.0
"""The squared Mahalanobis distance up to which a detection continues this observer's own track, even if other
observers' objects compete for it."""
NEW_OBJECT_COST: Final = GATE + 8
"""The cost of starting a new object, which is above that of almost every pair within the gate."""
JOIN_COST: Final = 2.0
"""The extra cost of joining an object that only others follow, rather than continuing an own track."""
UNCONFIRMED_COST: Final = 5.0
"""The extra cost of an object that no observer has confirmed yet."""
MERGE_GATE: Final = 12.0
"""The squared Mahalanobis distance, of position and velocity together, up to which two objects are one."""
KEEP_S: Final = 2.0
"""How long the id of a hidden object is kept, for its return or for an observer of the next view."""
WITNESSES: Final = 2
"""A detection is doubted if this many other devices cover its place. With one, a single faulty device could veto."""
REACH_M: Final = 3.0
"""No detection is compared with an object that is further away along an axis. This keeps the cost linear."""
CROWD_MAX: Final = 64
"""Maximum objects of one other device that are considered per square of REACH_M, whose cost is quadratic. That is seven
people per square metre."""
CELLS_MAX: Final = 1_024
"""Maximum cells of the spatial index (squares of REACH_M) whose neighbours are cached: 100 by 100 m, in 0.5 MB."""
GAP_S_MAX: Final = 1.0
"""The longest time for which the uncertainty of an object in sight is assumed to have grown."""
NUMBER_MAX: Final = 10**12 - 1
"""The highest number of an id. Only a faulty observer gets there; hashes still tell ids apart."""
ACCELERATION_MPS2: Final = 0.5
"""The default for how sharply objects change their velocity within a second: that of people who walk."""
SPEED_PER_ACCELERATION_S: Final = 2.0
"""The unknown speed of a new object is assumed to be what its acceleration gives in this time."""
_ROWS: Final = 1e8
"""The factor that combines a cell's two indices into one number. It exceeds the cells that `Coordinate` spans, and is
small enough for a float to hold that number exactly."""


class TrackerSettings(NamedTuple):
    """The tracker's settings that differ between observers."""

    scans_min: int
    """Consecutive detections before a track counts, unless another observer already has the object."""
    hide_s: float
    """Time without a detection until a track is hidden."""
    needs_witness: bool
    """Whether the detector gives false detections, so that others who look at the same place must confirm them."""
    accelerations_mps2: Mapping[str, float]
    """By kind, for those that do not move like people."""


@dataclass(slots=True)
class OwnTrack:
    """A track of this observer."""

    object: str
    kind: str
    filter: ConstantVelocityFilter
    number: int
    """Counts this observer's tracks. Unlike `object`, it does not change in a merge."""
    seen_ns: int
    """The time of the last detection."""
    detection: FloorDetection
    """The last detection."""
    hits: int = 0
    is_confirmed: bool = False


class _Expected(msgspec.Struct, frozen=True, gc=False):
    """An object as it is predicted for the time of a scan."""

    kind: str
    estimate: Estimate
    spread: float
    """The variance that the time since its last detections adds along each axis."""
    is_confirmed: bool
    members: list[Member]
    in_sight_of: set[str]
    is_outvoted: bool
    """Whether this observer's track contradicts the better attested tracks with the same id."""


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
        self._numbers = count(1)
        self._highest = 0
        """The highest number in any id that this observer has known."""
        self._at_ns = 0
        """The time of the last scan, for which the tracks hold."""
        self._gap_s = 0.0
        """The time between the last two scans."""

    def see(self, detections: Sequence[FloorDetection], at_ns: int, floor: Floor) -> None:
        """Update the tracks with one scan. `floor` is what this device knows from all observers."""
        at_ns = max(at_ns, self._at_ns)
        elapsed_s = (at_ns - self._at_ns) / 1e9
        self._gap_s = min(elapsed_s, GAP_S_MAX) if self._at_ns else GAP_S_MAX / 2
        expected = self._predict(detections, at_ns, floor)
        self._merge(expected, at_ns)
        chosen = self._assign(detections, expected)
        for track in self.tracks.values():
            track.filter.predict(elapsed_s, self._process_noise(track.kind))
        chosen |= self._continue_own(detections, chosen)
        self._at_ns, self.skipped = at_ns, 0
        for index, detection in enumerate(detections):
            if index in chosen:
                self._follow(detection, chosen[index], expected.get(chosen[index]))
        detected = set(chosen.values())
        for track in [each for each in self.tracks.values() if each.object not in detected]:
            if not track.is_confirmed or at_ns - track.seen_ns > KEEP_S * 1e9:
                del self.tracks[track.object]
        for index, detection in enumerate(detections):
            if index not in chosen and not detection.is_weak:
                self._follow(detection, self._new_id(), None)

    def is_visible(self, track: OwnTrack) -> bool:
        """Return whether a track is confirmed and not hidden."""
        return track.is_confirmed and self._at_ns - track.seen_ns <= self._settings.hide_s * 1e9

    def reported(self, track: OwnTrack, floor: Floor, obstacle: str | None) -> Track:
        """Return a track as it is published, rounded to centimetres."""
        state: TrackState = "hidden" if track.is_confirmed else "new"
        if self.is_visible(track):
            state = "doubted" if self._has_witnesses(track, floor) else "seen"
        own = track.filter
        xx, xy, yy, vv = _variance(own)
        xx, yy, vv = _within(xx, 1e-3, 1e4), _within(yy, 1e-3, 1e4), _within(vv, 1e-3, 1e4)
        xy_max = 0.99 * math.sqrt(xx * yy)
        xy = _within(xy, -xy_max, xy_max)
        vx = _within(own.vx, -SPEED_MPS_MAX, SPEED_MPS_MAX)
        vy = _within(own.vy, -SPEED_MPS_MAX, SPEED_MPS_MAX)
        # `round` with digits goes through decimal text, which takes three times as long.
        return Track(
            track.object,
            track.kind,
            (round(own.x * 100) / 100, round(own.y * 100) / 100),
            (round(vx * 100) / 100, round(vy * 100) / 100),
            (round(xx * 1e4) / 1e4, round(xy * 1e4) / 1e4, round(yy * 1e4) / 1e4, round(vv * 1e3) / 1e3),
            state,
            (self._at_ns - track.seen_ns) // 1_000_000,
            obstacle,
        )  # fmt: skip

    def _as_member(self, track: OwnTrack, due_ns: int) -> Member:
        """Return a track as of the last scan, unrounded. It is hidden unless that scan has detected it."""
        state: TrackState = "hidden"
        if track.seen_ns == self._at_ns:
            state = "seen" if track.is_confirmed else "new"
        own, age_ms = track.filter, (self._at_ns - track.seen_ns) // 1_000_000
        exact = Track(
            track.object,
            track.kind,
            (own.x, own.y),
            (own.vx, own.vy),
            _variance(own),
            state,
            age_ms,
        )
        return Member(self._device, self._sensor, self._me, exact, self._at_ns, due_ns)

    def _has_witnesses(self, track: OwnTrack, floor: Floor) -> bool:
        """Return whether enough other devices look at a track's place that one of them should see it too."""
        if not self._settings.needs_witness:
            return False
        x, y = track.filter.x, track.filter.y
        devices = {
            device
            for device, _, report, *_ in floor.observers
            if device != self._device
            and report.covers
            and covers_point(report.covers, x, y, track.kind)
        }
        return len(devices) >= WITNESSES

    def _process_noise(self, kind: str) -> float:
        return self._settings.accelerations_mps2.get(kind, ACCELERATION_MPS2) ** 2

    def _new_id(self) -> str:
        number = min(self._highest + 1, NUMBER_MAX)
        return f"{number}-{short_hash(f'{self._seed}/{next(self._numbers)}')}"

    # Step 1: prediction

    def _predict(
        self, detections: Sequence[FloorDetection], at_ns: int, floor: Floor
    ) -> dict[str, _Expected]:
        """Return the objects within reach of this observer's detections and tracks, the senior ones first."""
        newest = max((*floor.tracks, *floor.landmarks, *self.tracks), key=seniority, default="0-")
        self._highest = max(self._highest, int(newest.partition("-")[0]))
        cells = {_cell(each.x_m, each.y_m) for each in detections}
        cells |= {_cell(each.filter.x, each.filter.y) for each in self.tracks.values()}
        near = set[float]().union(*map(_around, cells))
        groups = self._tracks_of_others(floor, near)
        for object_id, track in self.tracks.items():
            groups.setdefault(object_id, []).append(self._as_member(track, at_ns))
        for object_id, (landmark, _) in floor.landmarks.items():
            if not groups.get(object_id) and _cell(*landmark.position) in near:
                variance = landmark.error_m**2 + BIAS_M**2
                standing = (variance, 0.0, variance, self._process_noise(landmark.kind))
                stand_in = Track(
                    object_id, landmark.kind, landmark.position, (0, 0), standing, "hidden"
                )
                groups[object_id] = [Member("", "", "", stand_in, at_ns, at_ns)]
        ids = sorted(groups, key=seniority)
        expected = {object_id: self._expect(groups[object_id], at_ns) for object_id in ids}
        for object_id in [each for each in self.tracks if expected[each].is_outvoted]:
            # Others follow something else under this id, so the track becomes an object of its own.
            *others, mine = groups[object_id]
            track = self.tracks.pop(object_id)
            track.object = self._new_id()
            self.tracks[track.object] = track
            expected[object_id] = self._expect(others, at_ns)
            expected[track.object] = self._expect([mine], at_ns)
        return expected

    def _tracks_of_others(self, floor: Floor, near: set[float]) -> dict[str, list[Member]]:
        """Return other observers' tracks of the objects that this one follows, or that are in the cells `near`."""
        groups: dict[str, list[Member]] = {}
        crowds: dict[tuple[str, float], int] = {}
        for object_id, members in floor.tracks.items():
            others, spots, is_wanted = [], set(), object_id in self.tracks
            for each in members:
                if each.observer != self._me:
                    others.append(each)
                    if (cell := _cell(*each.track.position)) in near:
                        spots.add((each.device, cell))
            for spot in spots:
                is_wanted = is_wanted or crowds.get(spot, 0) < CROWD_MAX
            if is_wanted:
                groups[object_id] = others
                for spot in spots:
                    crowds[spot] = crowds.get(spot, 0) + 1
        return groups

    def _expect(self, members: list[Member], at_ns: int) -> _Expected:
        """Predict one object from the tracks that have it in sight, or else from those that had it last."""
        in_sight, is_confirmed = [], False
        for each in members:
            is_confirmed |= each.track.state != "new"
            if each.track.state != "hidden" and each.due_ns >= at_ns:
                in_sight.append(each)
        used = in_sight or members
        groups = clusters(sorted(used, key=_by_observer) if len(used) > 1 else used, at_ns)
        cluster, estimate = groups[0]
        is_outvoted = len(groups) > 1 and any(
            each.observer == self._me for group, _ in groups[1:] for each in group
        )
        if in_sight:
            gap_s = self._gap_s
            # Another device's unconfirmed track does not make an object count, so it must not prevent a merge either.
            observers = {
                each.observer
                for each in cluster
                if each.track.state != "new" or each.device == self._device
            } or {each.observer for each in cluster}
        else:
            gap_s = min([(at_ns - each.at_ns) / 1e9 + each.track.age_ms / 1e3 for each in cluster])
            observers = set()
        kind = cluster[0].track.kind
        # A turn misleads all observers alike, so this is added after their mean.
        noise = self._process_noise(kind) * gap_s / 3 if gap_s > 0 else 0.0
        spread = gap_s * gap_s * (estimate.velocity_variance + noise)
        return _Expected(kind, estimate, spread, is_confirmed, members, observers, is_outvoted)

    # Step 2: merging

    def _merge(self, expected: dict[str, _Expected], at_ns: int) -> None:
        """Join the objects that are at one place, and that no observer sees side by side. Near pairs go first."""
        merged_into: dict[str, str] = {}
        for _, one, other in sorted(_merge_candidates(expected)):
            ids = {_final(one, merged_into), _final(other, merged_into)}
            if len(ids) == 1:
                continue
            senior, junior = sorted(ids, key=seniority)
            if expected[senior].in_sight_of.isdisjoint(expected[junior].in_sight_of):
                merged_into[junior] = senior
                members = expected[senior].members + expected.pop(junior).members
                expected[senior] = self._expect(members, at_ns)
                own = [self.tracks.pop(each) for each in (junior, senior) if each in self.tracks]
                if own:
                    self.tracks[senior] = max(own, key=lambda track: track.seen_ns)
                    self.tracks[senior].object = senior

    # Step 3: assignment

    def _assign(
        self, detections: Sequence[FloorDetection], expected: dict[str, _Expected]
    ) -> dict[int, str]:
        """Return the object id of each detection that belongs to a known object, by the detection's index."""
        # A sensor that tracks for itself has already said which detections continue its tracks.
        by_sensor_id = {
            (each.detection.id, each.kind): each.object
            for each in self.tracks.values()
            if each.detection.is_tracked
        }
        chosen = {
            index: by_sensor_id.pop((each.id, each.kind))
            for index, each in enumerate(detections)
            if (each.id, each.kind) in by_sensor_id
        }
        # Weak detections get only the objects that the others leave.
        for is_weak in (False, True):
            taken = set(chosen.values())
            ids = [each for each in expected if each not in taken]
            if is_weak:
                ids = [each for each in ids if expected[each].is_confirmed]
            rows = [
                i
                for i, each in enumerate(detections)
                if each.is_weak == is_weak and i not in chosen
            ]
            if not rows or not ids:
                continue
            cells: dict[float, list[tuple[int, _Expected, float]]] = {}
            for column, object_id in enumerate(ids):
                each = expected[object_id]
                extra = JOIN_COST * (object_id not in self.tracks)
                extra += UNCONFIRMED_COST * (not each.is_confirmed)
                cells.setdefault(_cell(each.estimate.x, each.estimate.y), []).append(
                    (column, each, extra)
                )
            pairs = assign([_costs(detections[row], cells) for row in rows], NEW_OBJECT_COST)
            chosen |= {rows[row]: ids[column] for row, column in pairs.items()}
        return chosen

    def _continue_own(
        self, detections: Sequence[FloorDetection], chosen: Mapping[int, str]
    ) -> dict[int, str]:
        """Give leftover detections to the own tracks of the last scan that they fit, whatever others claim.

        Otherwise a faulty observer could pull an object's prediction away, and no track would ever be confirmed.
        """
        taken = set(chosen.values())
        free = [
            t for t in self.tracks.values() if t.seen_ns == self._at_ns and t.object not in taken
        ]
        rows = [i for i, each in enumerate(detections) if i not in chosen and not each.is_weak]
        costs = [
            [
                (distance, column)
                for column, track in enumerate(free)
                if track.kind == detections[row].kind
                and (distance := _distance(track.filter, detections[row])) < OWN_GATE
            ]
            for row in rows
        ]
        return {rows[row]: free[column].object for row, column in assign(costs, GATE).items()}

    # Step 4: filtering

    def _follow(self, detection: FloorDetection, object_id: str, known: _Expected | None) -> None:
        """Update this observer's track of an object, or start one. `known` is None for a new object."""
        x, y, covariance, kind = detection.x_m, detection.y_m, detection.covariance, detection.kind
        track = self.tracks.get(object_id)
        if track is not None and _distance(track.filter, detection) <= GATE:
            track.filter.update(x, y, covariance)
        else:  # a new track, or one that had followed something else
            noise = self._process_noise(kind)
            velocity = 0.0, 0.0, noise * SPEED_PER_ACCELERATION_S**2
            if known is not None:
                variance = known.estimate.velocity_variance + noise * self._gap_s
                if track is not None and detection.is_tracked:  # the object is faster than assumed
                    jump_m = math.hypot(x - track.filter.x, y - track.filter.y)
                    variance += min(jump_m / max(self._gap_s, 0.01), SPEED_MPS_MAX) ** 2
                velocity = known.estimate.vx, known.estimate.vy, variance
            started = ConstantVelocityFilter(x, y, covariance, *velocity)
            if track is not None:
                track.filter = started
            elif self._make_room():
                number = next(self._numbers)
                track = OwnTrack(object_id, kind, started, number, self._at_ns, detection)
                self.tracks[object_id] = track
            else:
                self.skipped += 1
                return
        track.seen_ns, track.detection, track.kind = self._at_ns, detection, kind
        track.hits += 1
        is_known = known is not None and (
            known.is_confirmed or bool(known.in_sight_of - {self._me})
        )
        track.is_confirmed |= is_known or track.hits >= self._settings.scans_min

    def _make_room(self) -> bool:
        """Return whether there is room for one more track, if need be in place of one that is hidden."""
        if len(self.tracks) < TRACKS_MAX:
            return True
        oldest = min(self.tracks.values(), key=lambda track: track.seen_ns)
        if self._at_ns - oldest.seen_ns <= self._settings.hide_s * 1e9:
            return False
        del self.tracks[oldest.object]
        return True


_by_observer: Final = attrgetter("device", "sensor")


def _within(value: float, low: float, high: float) -> float:
    return low if value < low else high if value > high else value  # noqa: FURB136 - `min` and `max` are slow


def _variance(own: ConstantVelocityFilter) -> tuple[float, float, float, float]:
    """Return a filter's uncertainty as a `Track` states it."""
    xx, xy, yy = own.covariance
    return xx + BIAS_M * BIAS_M, xy, yy + BIAS_M * BIAS_M, own.velocity_variance


def _cell(x: float, y: float) -> float:
    """Return the number of a point's square in the spatial index."""
    return x // REACH_M * _ROWS + y // REACH_M


@lru_cache(maxsize=CELLS_MAX)
def _around(cell: float) -> tuple[float, ...]:
    """Return a cell and its eight neighbours."""
    return tuple(cell + column * _ROWS + row for column in (-1, 0, 1) for row in (-1, 0, 1))


def _final(object_id: str, merged_into: Mapping[str, str]) -> str:
    while object_id in merged_into:
        object_id = merged_into[object_id]
    return object_id


def _merge_candidates(expected: Mapping[str, _Expected]) -> Iterator[tuple[float, str, str]]:
    """Yield the distance, the senior id and the junior id of each pair of objects that may be one."""
    cells: dict[float, list[tuple[str, _Expected]]] = {}
    for junior_id, junior in expected.items():
        cell = _cell(junior.estimate.x, junior.estimate.y)
        for neighbour in _around(cell) if junior.in_sight_of else ():
            for senior_id, senior in cells.get(neighbour, ()):
                if (
                    senior.kind == junior.kind
                    and senior.in_sight_of.isdisjoint(junior.in_sight_of)
                    and (distance := _merge_distance(senior, junior.estimate)) < MERGE_GATE
                ):
                    yield distance, senior_id, junior_id
        cells.setdefault(cell, []).append((junior_id, junior))


def _merge_distance(senior: _Expected, junior: Estimate) -> float:
    """Return the squared Mahalanobis distance of two objects, in position and velocity together."""
    other = senior.estimate
    (xx, xy, yy), (a, b, c) = junior.covariance, other.covariance
    # Objects in sight have moved alike since their last scans; only a hidden one may have strayed.
    spread = 0.0 if senior.in_sight_of else senior.spread
    covariance = xx + a + spread, xy + b, yy + c + spread
    dvx, dvy = junior.vx - other.vx, junior.vy - other.vy
    in_velocity = (dvx * dvx + dvy * dvy) / (junior.velocity_variance + other.velocity_variance)
    return mahalanobis(junior.x - other.x, junior.y - other.y, covariance) + in_velocity


def _costs(
    detection: FloorDetection,
    cells: Mapping[float, list[tuple[int, _Expected, float]]],
) -> list[tuple[float, int]]:
    """Return the cost and column of each object within a detection's gate. The cost is a negative log-likelihood."""
    x, y, (xx, xy, yy) = detection.x_m, detection.y_m, detection.covariance
    xx, yy = xx + BIAS_M * BIAS_M, yy + BIAS_M * BIAS_M
    own_determinant, costs = xx * yy - xy * xy, []
    for cell in _around(_cell(x, y)):
        for column, each, extra in cells.get(cell, ()):
            other = each.estimate.covariance
            a, b, c = xx + other[0] + each.spread, xy + other[1], yy + other[2] + each.spread
            distance = mahalanobis(x - each.estimate.x, y - each.estimate.y, (a, b, c))
            if distance < GATE and each.kind == detection.kind:
                costs.append(
                    (distance + math.log((a * c - b * b) / own_determinant) + extra, column)
                )
    return costs


def _distance(own: ConstantVelocityFilter, detection: FloorDetection) -> float:
    (xx, xy, yy), (a, b, c) = own.covariance, detection.covariance
    return mahalanobis(detection.x_m - own.x, detection.y_m - own.y, (xx + a, xy + b, yy + c))
