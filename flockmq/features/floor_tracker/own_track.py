"""One track of this observer: how long it lives, and how it is published. This module does no I/O."""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from flockmq.features.tracking.kalman import mahalanobis
from flockmq_agent.contract.payloads.floor import SPEED_MPS_MAX, Track
from flockmq_agent.world.floor.cautious import MISSED_MS
from flockmq_broker.api.topics import TTL_MS_MAX

if TYPE_CHECKING:
    from flockmq.features.floor_tracker.rest import Rest
    from flockmq.features.tracking.kalman import ConstantVelocityFilter
    from flockmq_agent.contract.payloads.floor import Point, TrackState
    from flockmq_agent.core.interfaces.sensor import FloorDetection

BIAS_M: Final = 0.1
"""The error of an observer's calibration or pose. It does not average out over scans."""
KEEP_S: Final = 2.0
"""How long the id of a hidden object is kept, for its return or for an observer of the next view."""
MISSES_MAX: Final = 2
"""Consecutive misses that a confirmed track survives, however long they take. A detector that finds a person in nine
scans of ten misses three in a row once in a thousand."""
DETECTION_OFF_M: Final = 0.15
"""A track states its last detection if the filter is further from it than this, which is less than a body's radius."""
SURPRISE_M: Final = 0.3
"""A detection this far from the course of the one before may be of a neighbour, while the object itself was missed."""
COURSE_GATE: Final = 9.0
"""The squared number of standard deviations within which a detection is on a track's course."""
BESIDE_M: Final = 0.5
"""Two detections that are further apart than this may be two people."""
SPRINT_MPS: Final = 10.0
"""The top speed of a person, and the most by which any object's velocity changes between two scans (an estimate)."""
BURST_S: Final = 0.1
"""The least time that is assumed between two detections. Scans that waited in a queue arrive closer together."""
RETURN_S: Final = 10.0
"""How long a detector may overlook an object that stays in its place (an estimate)."""
VELOCITY_HITS: Final = 3
"""The detections after which the filter knows the velocity of even a fast object."""


@dataclass(slots=True)
class OwnTrack:
    """A track of this observer."""

    object: str
    kind: str
    filter: ConstantVelocityFilter
    number: int
    """Counts this observer's tracks. Unlike `object`, it does not change in a merge."""
    started_ns: int
    """The time of the first detection."""
    seen_ns: int
    """The time of the last detection."""
    detection: FloorDetection
    """The last detection."""
    hits: int = 0
    is_confirmed: bool = False
    misses: int = 0
    """The scans since the last detection."""
    apart_scans: int = 0
    """For how many scans the track has been far from all other tracks of its object."""
    has_lost_id: bool = False
    """Whether the sensor has since given the id of the last detection to something else."""
    expected_at: Point | None = None
    """See `Track.expected_at`."""
    has_returned: bool = False
    """Whether the track began where a repeated one had just ended."""
    rest: Rest | None = None
    """For an object of a class in `remember`: whether it is being carried."""

    @property
    def is_repeated(self) -> bool:
        """Whether the object was detected more than once, unlike most ghosts."""
        return self.hits > 1 or self.has_returned

    def is_return_of(self, ended: OwnTrack) -> bool:
        """Return whether this new track may be the object of an ended one, which was only overlooked."""
        mine, its = self.detection, ended.detection
        return (
            self.started_ns - ended.seen_ns <= RETURN_S * 1e9
            and self.kind == ended.kind
            and math.hypot(mine.x_m - its.x_m, mine.y_m - its.y_m) <= BESIDE_M
        )

    def note_surprise(self, detection: FloorDetection, at_ns: int) -> None:
        """Keep the expected place if a new detection is far from it. Call this before the filter is updated."""
        last, seconds = self.detection, (at_ns - self.seen_ns) / 1e9
        x, y = last.x_m + self.filter.vx * seconds, last.y_m + self.filter.vy * seconds
        is_far = math.hypot(detection.x_m - x, detection.y_m - y) > SURPRISE_M
        is_stable = self.hits > 1 and self.misses == 1
        self.expected_at = (round(x, 2), round(y, 2)) if is_far and is_stable else None

    def place_after(self, seconds: float) -> Point:
        """Return where the filter expects the object after some time."""
        return self.filter.x + self.filter.vx * seconds, self.filter.y + self.filter.vy * seconds

    @property
    def is_established(self) -> bool:
        """Whether the track counts, has a velocity, was in the last scan, and agrees with the others of its object."""
        return (
            self.is_confirmed
            and self.hits >= VELOCITY_HITS
            and not (self.misses or self.apart_scans)
        )

    def is_on_course(self, detection: FloorDetection, off_m: float) -> bool:
        """Return whether a detection `off_m` from the predicted place is no surprise, even for an exact sensor."""
        (xx, _, yy), (a, _, c) = self.filter.covariance, detection.covariance
        return off_m <= SURPRISE_M and off_m * off_m <= COURSE_GATE * min(xx + a, yy + c)

    def is_over(self, at_ns: int) -> bool:
        """Return whether the track is to be dropped.

        An unconfirmed one survives a miss for each detection. From the second on, it lasts while decisions count it.
        """
        if at_ns - self.seen_ns > TTL_MS_MAX * 1e6:  # no report can state such an age
            return True
        if not self.is_confirmed:
            is_counted = self.is_repeated and at_ns - self.seen_ns <= MISSED_MS * 1e6
            return self.misses > self.hits and not is_counted
        return self.misses > MISSES_MAX and at_ns - self.seen_ns > KEEP_S * 1e9

    def is_detected_beside(self, other: OwnTrack) -> bool:
        """Return whether the track was detected in one of the last scans: while another existed, or away from it."""
        mine, its = self.detection, other.detection
        return self.misses <= MISSES_MAX and (
            self.seen_ns >= other.started_ns
            or math.hypot(mine.x_m - its.x_m, mine.y_m - its.y_m) > BESIDE_M
        )

    def distance(self, detection: FloorDetection) -> float:
        """Return the squared Mahalanobis distance of a detection from the filter."""
        own = self.filter
        (xx, xy, yy), (a, b, c) = own.covariance, detection.covariance
        return mahalanobis(detection.x_m - own.x, detection.y_m - own.y, (xx + a, xy + b, yy + c))

    def offset_m(self, detection: FloorDetection) -> float:
        """Return how far a detection is from the filter."""
        return math.hypot(detection.x_m - self.filter.x, detection.y_m - self.filter.y)

    def can_reach(self, detection: FloorDetection, at_ns: int) -> bool:
        """Return whether the object can have moved to a detection. The filter must be predicted to `at_ns`."""
        last, seconds = self.detection, max((at_ns - self.seen_ns) / 1e9, BURST_S)
        place = detection.x_m, detection.y_m
        jump_m, speed_mps = math.dist(place, (last.x_m, last.y_m)), SPRINT_MPS
        if self.kind != "person":
            jump_m = min(jump_m, self.offset_m(detection))
            speed_mps = SPRINT_MPS if self.hits >= VELOCITY_HITS else SPEED_MPS_MAX
        error_m = math.sqrt(max(last.covariance) + max(detection.covariance))
        return jump_m <= speed_mps * seconds + 3 * error_m

    def exact(self, state: TrackState, at_ns: int) -> Track:
        """Return the track after the scan at `at_ns`, unrounded."""
        own, age_ms = self.filter, (at_ns - self.seen_ns) // 1_000_000
        return Track(
            self.object, self.kind, (own.x, own.y), (own.vx, own.vy), _variance(own), state, age_ms
        )

    def _second_place(self) -> Point | None:
        """Return `Track.expected_at`."""
        if other := self.detection.other:
            return round(other.x_m, 2), round(other.y_m, 2)
        return None if self.misses else self.expected_at

    def published(self, state: TrackState, at_ns: int, obstacle: str | None) -> Track:
        """Return the track after the scan at `at_ns`, rounded to centimetres."""
        own = self.filter
        xx, xy, yy, vv = _variance(own)
        vx = _within(own.vx, -SPEED_MPS_MAX, SPEED_MPS_MAX)
        vy = _within(own.vy, -SPEED_MPS_MAX, SPEED_MPS_MAX)
        # `round` with digits goes through decimal text, which takes three times as long.
        vx, vy = round(vx * 100) / 100, round(vy * 100) / 100
        age_ms, x, y = (at_ns - self.seen_ns) // 1_000_000, self.detection.x_m, self.detection.y_m
        off_m = math.hypot(own.x - vx * age_ms / 1e3 - x, own.y - vy * age_ms / 1e3 - y)
        return Track(
            self.object,
            self.kind,
            (round(own.x * 100) / 100, round(own.y * 100) / 100),
            (vx, vy),
            (round(xx * 1e4) / 1e4, round(xy * 1e4) / 1e4, round(yy * 1e4) / 1e4, round(vv * 1e3) / 1e3),
            state,
            age_ms,
            None if self.has_lost_id else obstacle,
            (round(x * 100) / 100, round(y * 100) / 100) if off_m > DETECTION_OFF_M else None,
            self._second_place(),
            is_cut_off=self.detection.is_cut_off,
        )  # fmt: skip


def _within(value: float, low: float, high: float) -> float:
    return low if value < low else high if value > high else value  # noqa: FURB136 - `min` and `max` are slow


def _variance(own: ConstantVelocityFilter) -> tuple[float, float, float, float]:
    """Return a filter's uncertainty within the limits of a `Track`, which a distant object's thin ellipse exceeds."""
    xx, xy, yy = own.covariance
    xx, yy = _within(xx + BIAS_M * BIAS_M, 1e-3, 1e4), _within(yy + BIAS_M * BIAS_M, 1e-3, 1e4)
    xy_max = 0.99 * math.sqrt(xx * yy)
    return xx, _within(xy, -xy_max, xy_max), yy, _within(own.velocity_variance, 1e-3, 1e4)
