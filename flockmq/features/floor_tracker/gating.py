"""The tracker's gates: which detections, tracks and objects are near enough to be one. This module does no I/O."""

from __future__ import annotations

import math
from functools import lru_cache
from itertools import permutations
from typing import TYPE_CHECKING, Final

import msgspec

from flockmq.features.floor_tracker.own_track import BIAS_M
from flockmq.features.tracking.kalman import mahalanobis
from flockmq_agent.world.floor.fusion import fuse
from flockmq_agent.world.floor.geometry import covers_point

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator, Mapping, Sequence

    from flockmq.features.floor_tracker.own_track import OwnTrack
    from flockmq_agent.contract.payloads.floor import Coverage, Point
    from flockmq_agent.core.interfaces.sensor import FloorDetection
    from flockmq_agent.world.floor.fusion import Estimate, ObservedTrack
    from flockmq_agent.world.floor.view import Floor

GATE: Final = 16.0
"""The squared Mahalanobis distance up to which a detection may belong to an object: four standard deviations."""
MERGE_GATE: Final = 10.0
"""The squared Mahalanobis distance, of position and velocity together, up to which two objects are one."""
APART_M: Final = 1.0
"""Two tracks that are nearer than this are never split for their distance: calibrations may differ by that much."""
HANDOVER_M: Final = 0.6
"""By how much two observers may differ about an object that stands on the border between their views."""
TRAIL_MPS_MAX: Final = 15.0
"""The speed up to which detections without ids are joined into a track: 54 km/h, three times that of a forklift."""
TRAIL_GATE: Final = 6.0
"""The squared Mahalanobis distance up to which three detections are in a line, as 95 % of those of a vehicle are."""
REACH_M: Final = 3.0
"""No detection is compared with an object that is further away along an axis. This keeps the cost linear."""
NEIGHBOURS_M: Final = 2 * REACH_M * math.sqrt(2)
"""The greatest distance between points in neighbouring cells."""
CELLS_MAX: Final = 1_024
"""Maximum cells of the spatial index (squares of REACH_M) whose neighbours are cached: 100 by 100 m, in 0.5 MB."""
_ROWS: Final = 1e8
"""The factor that combines a cell's two indices into one number. It exceeds the cells that `Coordinate` spans, and is
small enough for a float to hold that number exactly."""


class Expected(msgspec.Struct, frozen=True, gc=False):
    """An object as it is predicted for the time of a scan."""

    kind: str
    estimate: Estimate
    spread: float
    """The variance that the time since its last detections adds along each axis."""
    is_confirmed: bool
    observed_tracks: list[ObservedTrack]
    in_sight_of: set[str]
    is_outvoted: bool
    """Whether this observer's track contradicts the better attested tracks with the same id."""
    is_body: bool
    """Whether a robot reports this object as itself."""

    @property
    def place(self) -> Point:
        """The predicted x and y."""
        return self.estimate.x, self.estimate.y


class Views:
    """The coverage of each observer, by its name. An observer that states none may see any place."""

    def __init__(self, floor: Floor, me: str, covers: Coverage | None) -> None:
        self._floor, self._coverages = floor, {me: covers}

    def _coverage(self, name: str) -> Coverage | None:
        if name not in self._coverages:
            device, _, sensor = name.partition("/")
            observer = self._floor.observer(device, sensor)
            self._coverages[name] = observer.report.covers if observer else None
        return self._coverages[name]

    def separate(self, observers: Collection[str], place: Point, other: Expected) -> bool:
        """Return whether what `observers` see at a place, and another object, lie outside each other's coverage."""
        return (
            math.dist(place, other.place) > HANDOVER_M
            and self.exclude(observers, other.place)
            and self.exclude(other.in_sight_of, place)
        )

    def exclude(self, observers: Collection[str], place: Point) -> bool:
        """Return whether there are observers, and a place is outside the coverage of each."""
        coverages = map(self._coverage, observers)
        return bool(observers) and all(
            coverage and not covers_point(coverage, *place) for coverage in coverages
        )


def cell_of(x: float, y: float) -> float:
    """Return the number of a point's square in the spatial index."""
    return x // REACH_M * _ROWS + y // REACH_M


@lru_cache(maxsize=CELLS_MAX)
def cells_around(cell: float) -> tuple[float, ...]:
    """Return a cell and its eight neighbours."""
    return tuple(cell + column * _ROWS + row for column in (-1, 0, 1) for row in (-1, 0, 1))


def merge_candidates(expected: Mapping[str, Expected]) -> Iterator[tuple[float, str, str]]:
    """Yield the distance, the senior id and the junior id of each pair of objects that may be one."""
    cells: dict[float, list[tuple[str, Expected]]] = {}
    for junior_id, junior in expected.items():
        cell = cell_of(junior.estimate.x, junior.estimate.y)
        for neighbour in cells_around(cell) if junior.in_sight_of else ():
            for senior_id, senior in cells.get(neighbour, ()):
                if (
                    senior.kind == junior.kind
                    and senior.in_sight_of.isdisjoint(junior.in_sight_of)
                    and (distance := _merge_distance(senior, junior.estimate)) < MERGE_GATE
                ):
                    yield distance, senior_id, junior_id
        cells.setdefault(cell, []).append((junior_id, junior))


def _merge_distance(senior: Expected, junior: Estimate) -> float:
    """Return the squared Mahalanobis distance of two objects, in position and velocity together."""
    other = senior.estimate
    (xx, xy, yy), (a, b, c) = junior.covariance, other.covariance
    # Objects in sight have moved alike since their last scans; only a hidden one may have strayed.
    spread = 0.0 if senior.in_sight_of else senior.spread
    covariance = xx + a + spread, xy + b, yy + c + spread
    dvx, dvy = junior.vx - other.vx, junior.vy - other.vy
    in_velocity = (dvx * dvx + dvy * dvy) / (junior.velocity_variance + other.velocity_variance)
    return mahalanobis(junior.x - other.x, junior.y - other.y, covariance) + in_velocity


def costs_of(
    detection: FloorDetection,
    cells: Mapping[float, list[tuple[int, Expected, float]]],
) -> list[tuple[float, int]]:
    """Return the cost and column of each object within a detection's gate. The cost is a negative log-likelihood."""
    x, y, (xx, xy, yy) = detection.x_m, detection.y_m, detection.covariance
    xx, yy = xx + BIAS_M * BIAS_M, yy + BIAS_M * BIAS_M
    own_determinant, costs = xx * yy - xy * xy, []
    for cell in cells_around(cell_of(x, y)):
        for column, expected, extra in cells.get(cell, ()):
            other = expected.estimate.covariance
            a, b, c = (
                xx + other[0] + expected.spread,
                xy + other[1],
                yy + other[2] + expected.spread,
            )
            distance = mahalanobis(x - expected.estimate.x, y - expected.estimate.y, (a, b, c))
            if distance < GATE and expected.kind == detection.kind:
                costs.append(
                    (distance + math.log((a * c - b * b) / own_determinant) + extra, column)
                )
    return costs


def are_apart(one: ObservedTrack, other: ObservedTrack, at_ns: int) -> bool:
    """Return whether two tracks are further apart than their errors explain, and too far to be merged again."""
    first, second = fuse([one], at_ns), fuse([other], at_ns)
    dx, dy = first.x - second.x, first.y - second.y
    (xx, xy, yy), (a, b, c) = first.covariance, second.covariance
    return math.hypot(dx, dy) > APART_M and mahalanobis(dx, dy, (xx + a, xy + b, yy + c)) > GATE


def trail_to(
    detection: FloorDetection, at_ns: int, singles: Sequence[OwnTrack]
) -> tuple[OwnTrack, OwnTrack] | None:
    """Return two tracks of one detection each that lead to a third at a constant velocity, the earlier first.

    An object that outruns the gate leaves such a trail. A gate wide enough for its second detection would also let any
    false detection carry off the track of a person who was missed once.
    """
    best, least = None, TRAIL_GATE
    x, y, (xx, xy, yy) = detection.x_m, detection.y_m, detection.covariance
    within_reach = [
        single
        for single in singles
        if single.kind == detection.kind
        and math.hypot(x - single.detection.x_m, y - single.detection.y_m)
        < TRAIL_MPS_MAX * (at_ns - single.seen_ns) / 1e9
    ]
    for first, second in permutations(within_reach, 2):
        if first.seen_ns < second.seen_ns:
            fraction = (second.seen_ns - first.seen_ns) / (at_ns - first.seen_ns)
            start, middle = first.detection, second.detection
            dx = start.x_m + fraction * (x - start.x_m) - middle.x_m
            dy = start.y_m + fraction * (y - start.y_m) - middle.y_m
            a, b, c = middle.covariance
            distance = mahalanobis(dx, dy, (xx + a + BIAS_M**2, xy + b, yy + c + BIAS_M**2))
            if distance < least:
                best, least = (first, second), distance
    return best
