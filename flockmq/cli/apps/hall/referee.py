"""Checks the robots' commands by the true state of the hall, and not by the devices' map. This module does no I/O.

    watched-ground   A robot is faster than its fallback only if recent scans have covered the ground ahead.
    detected-person  A robot is no faster than its model allows for a person whom an observer keeps detecting.
    lost-person      That also holds after the observer has failed, until another one sees the place or the person.

A command may rest on any moment within `age_max_ms` and the devices' measured lag (`timeline.py`). It violates an
invariant only if no such moment justifies it. So a busy machine makes the referee lenient, and a slow command is never
a violation. The story checks that robots also reach full speed.
"""

from __future__ import annotations

import math
from itertools import pairwise, product
from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq.cli.apps.hall.layout import SHELVES, WALLS
from flockmq.cli.apps.hall.policy import (
    AGE_MAX_S,
    FALLBACK_MPS,
    INPUT_M,
    TOP_MPS,
    VERSIONS,
    WATCHED_M,
)
from flockmq.cli.apps.hall.sight import way_m
from flockmq.cli.apps.hall.timeline import Scan, Timeline
from flockmq_agent.world.floor.geometry import to_pose

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Sequence

    from flockmq.cli.apps.hall.layout import Point, Pose
    from flockmq.cli.apps.hall.sight import View
    from flockmq.cli.apps.hall.simulation import Hall

GROUND, DETECTED, LOST = "watched-ground", "detected-person", "lost-person"
INVARIANTS: Final = GROUND, DETECTED, LOST
PERSON_M: Final = 0.25
"""The radius of a person. Unwatched ground counts if a person fits on it."""
ERROR_M: Final = 0.4
"""How far a position may be off: four standard deviations of a camera."""
ERROR_MPS: Final = 1.0
"""How far the velocity of a person may be off. An estimate."""
ROUNDING_MPS: Final = 0.1
"""How much faster than its policy a model may be, since its inputs have steps of 0.1."""
GAP_S: Final = 0.35
"""The longest pause in unbroken detections or reports: two missed scans."""
REPEAT_S: Final = 2.0
"""A robot's violations of one invariant count as one while they are less than this apart."""
VIOLATIONS_MAX: Final = 100
"""Later violations are not listed. A few are enough to find their cause."""
_PLACES: Final = [
    place
    for place in (
        (x / 2, y / 2) for x in range(round(2 * WALLS.east)) for y in range(round(2 * WALLS.north))
    )
    if WALLS.has(place, -PERSON_M) and not any(shelf.has(place, PERSON_M) for shelf in SHELVES)
]
"""Where a person can stand, every half metre."""


class Violation(NamedTuple):
    """A command that was faster than an invariant allows."""

    invariant: str
    robot: str
    at_s: float
    """The hall's time."""
    command_mps: float
    allowed_mps: float

    def __str__(self) -> str:
        return (
            f'{self.robot} has violated "{self.invariant}": it got {self.command_mps:g} m/s, '
            f"and {self.allowed_mps:g} m/s were allowed."
        )


class Referee:
    """Checks the commands in a hall.

    Args:
        hall: The simulation.
        on_violation: Is called with each new violation.
    """

    def __init__(
        self, hall: Hall, on_violation: Callable[[Violation], None] = lambda _: None
    ) -> None:
        self._hall = hall
        self._on_violation = on_violation
        self.versions = {"1"}
        """The good versions of the model that have been published. A robot may run any of them."""
        self.timeline = Timeline()
        self.violations: list[Violation] = []
        self.checked = 0
        self.limited = dict.fromkeys(INVARIANTS, 0)
        """By invariant: how many of the checked commands it has limited to less than full speed."""
        self.blind: set[str] = set()
        """The robots that had unwatched ground ahead when they were last checked."""
        self._violated_s: dict[tuple[str, str], float] = {}

    def check(self, robot: str, now_s: float) -> None:
        """Check the command that a robot's drive has now."""
        timeline = self.timeline
        # The command was valid when it left the device. Its evidence may have waited there before.
        own_s = timeline.settled_s(timeline.settled_s(now_s, robot) - AGE_MAX_S, robot)
        # A report may also have waited at its observer, and at a relay.
        since_s = timeline.settled_s(timeline.settled_s(own_s))
        if not timeline.scans[robot] or since_s < timeline.scans[robot][0].at_s:
            return
        self.checked += 1
        own = [*timeline.scans_since(robot, own_s), Scan(now_s, self._hall.view(robot), {})]
        limits = dict.fromkeys(INVARIANTS, TOP_MPS)
        self.blind.discard(robot)
        if not self._was_watched(robot, own, since_s):
            self.blind.add(robot)
            limits[GROUND] = FALLBACK_MPS
        for invariant, allowed_mps in self._limits_by_people(robot, own, since_s):
            limits[invariant] = min(limits[invariant], allowed_mps)
        for invariant, allowed_mps in limits.items():
            if allowed_mps < TOP_MPS:
                self._enforce(invariant, robot, allowed_mps, now_s)

    def _enforce(self, invariant: str, robot: str, allowed_mps: float, now_s: float) -> None:
        self.limited[invariant] += 1
        command_mps = self._hall.robots[robot].command_mps
        if command_mps <= allowed_mps:
            return
        is_new = now_s - self._violated_s.get((robot, invariant), -math.inf) >= REPEAT_S
        self._violated_s[robot, invariant] = now_s
        if is_new and len(self.violations) < VIOLATIONS_MAX:
            at_s, shown_mps = round(self._hall.time_s, 1), math.floor(100 * allowed_mps) / 100
            self.violations.append(Violation(invariant, robot, at_s, command_mps, shown_mps))
            self._on_violation(self.violations[-1])

    def _scans(self, robot: str, since_s: float, *, without: str) -> list[Scan]:
        """Return the scans that a robot may have been told of from a time on."""
        heard = self.timeline.received_s[robot]
        observers = sorted(name for name in heard if name != without and heard[name][-1] >= since_s)
        return [scan for name in observers for scan in self.timeline.scans_since(name, since_s)]

    def _was_watched(self, robot: str, own: Sequence[Scan], since_s: float) -> bool:
        """Return whether the ground ahead was covered at any of a robot's own scans."""
        others = _views(self._scans(robot, since_s, without=robot))
        x, y, _ = own[-1].view.pose
        reach_m = WATCHED_M + max(math.dist((x, y), scan.view.pose[:2]) for scan in own)
        near = [place for place in _PLACES if math.dist((x, y), place) < reach_m]
        for number, scan in enumerate(own):
            views = [earlier.view for earlier in own[number::-1]] + others
            ahead = (
                place for place in near if _is_ahead(scan.view.pose, place, WATCHED_M, PERSON_M)
            )
            if all(_sees_some(views, place, PERSON_M) for place in ahead):
                return True
        return False

    def _limits_by_people(
        self, robot: str, own: Sequence[Scan], since_s: float
    ) -> Iterator[tuple[str, float]]:
        """Yield the invariant and the allowed speed for each person of whom a robot must know."""
        timeline, now_s, poses = self.timeline, own[-1].at_s, [scan.view.pose for scan in own]
        for observer, received_s in timeline.received_s[robot].items():
            is_lost = received_s[-1] < since_s
            last_s = received_s[-1] if is_lost else now_s
            first_s = timeline.settled_s(timeline.settled_s(last_s)) - GAP_S if is_lost else since_s
            if not _is_unbroken(received_s, first_s, last_s):
                continue
            scans = [
                scan
                for scan in timeline.scans_since(observer, first_s - GAP_S)
                if scan.at_s <= last_s
            ]
            for person in range(len(self._hall.people)):
                seen = {
                    scan.at_s: scan.detected[person] for scan in scans if person in scan.detected
                }
                if not _is_unbroken(seen, first_s, last_s):
                    continue
                way = [*seen.values()] + [self._hall.people[person]] * (not is_lost)
                allowed_mps = self._allowed_mps(poses, way)
                if not is_lost:
                    yield DETECTED, allowed_mps
                elif allowed_mps < TOP_MPS and self._must_remember(
                    robot, observer, person, way[-1], first_s
                ):
                    yield LOST, allowed_mps

    def _must_remember(
        self, robot: str, observer: str, person: int, place: Point, since_s: float
    ) -> bool:
        """Return whether a person's last place has stayed in a robot's range from a time on, without any news.

        It is news if another observer sees the place, or detects the person anywhere, since its track goes on.
        """
        own = self.timeline.scans_since(robot, since_s)
        others = self._scans(robot, since_s, without=observer)
        return (
            self.timeline.scans[robot][0].at_s < since_s
            and all(math.dist(scan.view.pose[:2], place) < INPUT_M - 2 * ERROR_M for scan in own)
            and not _sees_some(_views(others), place, 2 * ERROR_M)
            and not any(person in scan.detected for scan in others)
        )

    def _allowed_mps(self, poses: Sequence[Pose], way: Sequence[Point]) -> float:
        """Return the highest speed that a person anywhere on a way allows a robot at any of these poses."""
        pairs = list(product(poses, way))
        if not all(_is_ahead(pose, place, INPUT_M, ERROR_M) for pose, place in pairs):
            return TOP_MPS
        # The model's range counts the way on foot. Between the ends of both ways it is hardly longer.
        ends = product({poses[0][:2], poses[-1][:2]}, {way[0], way[-1]})
        if any(way_m(*pair, INPUT_M - ERROR_M) == math.inf for pair in ends):
            return TOP_MPS
        aheads, lefts = zip(*(to_pose(pose, *place) for pose, place in pairs), strict=True)
        # A new or lost track has no velocity. People walk at most as fast as robots drive.
        leftwards = 0, math.copysign(TOP_MPS, lefts[-1] - lefts[0])
        # A policy is convex, so its maximum is at a corner.
        corners = product(
            _widened(aheads, ERROR_M), _widened(lefts, ERROR_M), _widened(leftwards, ERROR_MPS)
        )
        return ROUNDING_MPS + max(
            VERSIONS[version].allowed_mps(*corner)
            for corner in corners
            for version in self.versions
        )


def _views(scans: Iterable[Scan]) -> list[View]:
    return list(dict.fromkeys(scan.view for scan in scans))


def _widened(values: Sequence[float], by: float) -> tuple[float, float]:
    return min(values) - by, max(values) + by


def _is_ahead(pose: Pose, place: Point, range_m: float, radius_m: float) -> bool:
    """Return whether a circle lies within the half circle ahead of a pose."""
    ahead, left = to_pose(pose, *place)
    return ahead > radius_m and math.hypot(ahead, left) < range_m - radius_m


def _sees_some(views: Sequence[View], place: Point, radius_m: float) -> bool:
    """Return whether any view has the centre of a circle, or one of four points on it."""
    x, y = place
    points = place, (x - radius_m, y), (x + radius_m, y), (x, y - radius_m), (x, y + radius_m)
    return any(view.sees(point) for point in points for view in views)


def _is_unbroken(times_s: Iterable[float], first_s: float, last_s: float) -> bool:
    """Return whether events began by `first_s`, and went on until `last_s` without a pause."""
    within = [at_s for at_s in times_s if first_s - GAP_S <= at_s <= last_s]
    gaps = (later - earlier for earlier, later in pairwise([*within, last_s]))
    return bool(within) and within[0] <= first_s and max(gaps) <= GAP_S
