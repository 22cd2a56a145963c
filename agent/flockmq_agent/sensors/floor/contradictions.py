"""Finds headings and stated velocities that keep contradicting a robot's positions. This module does no I/O.

Both checks cut the robot's path into legs of a fixed length, so they work at any speed, and a robot that stands gives
no evidence. Positions and velocities are complex numbers, x + yj.
"""

from __future__ import annotations

import cmath
import math
from collections import deque
from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq_agent.sensors.floor.velocity_filter import CREEP_MPS, SIGMAS

if TYPE_CHECKING:
    from collections.abc import Sequence

LEG_M: Final = 0.5
LEG_SIGMAS: Final = 10.0
"""A leg is at least `LEG_M` long, and this many times the noise of a position. Its course is then good to 8 degrees."""
NEW_COURSE_RAD: Final = 0.3
"""A leg is new evidence for a rule only if its course differs from that of the last such leg by this much."""
COURSES_MIN: Final = 6
COURSES: Final = 12
"""The most courses that a rule must explain."""
CHANCE_MAX: Final = 1e-6
"""A rule is believed if random courses would fit it as well with at most about this probability."""
SCATTERED: Final = 0.7
"""Directions have nothing in common if the mean of their unit vectors is shorter than this."""
ROTATION_RAD_MAX: Final = 0.3
"""The error of a heading that drift and wheel slip may explain (an estimate)."""
AXLE_M: Final = 0.5
"""How far a pose may be ahead of or behind the point around which the robot turns (an estimate)."""
RECENT_LEGS: Final = 8
SIDEWAYS_LEGS: Final = 6
"""A robot keeps driving sideways if this many of its recent legs were so."""
VELOCITY_ERROR: Final = 0.3
"""The fraction of a leg by which the stated velocity may miss it, as with wheel slip and delay (an estimate)."""
VELOCITY_LEG_S: Final = 1.0
"""The shortest leg for a velocity, so that a delay of the velocity or the position hardly counts."""
WRONG_LEGS: Final = 3
"""A velocity is wrong once this many more legs contradict it than confirm it, and right again after as many."""


class Step(NamedTuple):
    """The way from one pose to the next."""

    seconds: float
    way: complex
    heading_rad: float
    """The heading halfway."""
    turn_rad: float
    noise_m: float

    @property
    def leg_m(self) -> float:
        """The length of a leg at this noise."""
        return max(LEG_M, LEG_SIGMAS * self.noise_m)


class _Leg(NamedTuple):
    """A part of the path, as seen from the map, and from the robot under each reading of its heading."""

    way: complex = 0j
    as_stated: complex = 0j
    """The way ahead and to the left. The latter is zero however a robot on ordinary wheels manoeuvres."""
    if_mirrored: complex = 0j
    if_radians: complex = 0j
    turn_rad: float = 0.0

    def followed_by(self, step: Step) -> _Leg:
        ahead = cmath.rect(1, step.heading_rad)
        return _Leg(
            self.way + step.way,
            self.as_stated + step.way / ahead,
            self.if_mirrored + step.way * ahead,
            self.if_radians + step.way / cmath.rect(1, math.degrees(step.heading_rad)),
            self.turn_rad + step.turn_rad,
        )

    @property
    def allowed_rad(self) -> float:
        """How far the course of a robot on ordinary wheels may be from its axis."""
        return ROTATION_RAD_MAX + math.atan2(AXLE_M * abs(self.turn_rad), abs(self.way))

    @property
    def is_sideways(self) -> bool:
        """Whether the course is further from the axis than that."""
        return _off_axis_rad(self.as_stated) > self.allowed_rad


class CourseCheck:
    """Compares a robot's headings with the courses that it drives.

    A course beside the heading proves nothing, since the robot may drive sideways. The heading is wrong only if the
    courses in many directions follow it by one wrong rule. That verdict stays until two legs in a row break the rule.

    Along the map's axes, a mirrored heading looks like driving ahead along x and reversing along y. So a rule is only
    suspected while all courses are also possible with the stated heading.

    Attributes:
        wrong: How the heading is wrong, as in "is mirrored"; empty unless that is proven.
        suspected: The same for a rule that is not proven.
    """

    def __init__(self) -> None:
        self.wrong = self.suspected = ""
        self._leg = _Leg()
        self._courses: deque[_Leg] = deque(maxlen=COURSES)
        self._were_sideways: deque[bool] = deque(maxlen=RECENT_LEGS)
        self._rule = "", 0j
        """The field of a leg that the wrong rule keeps in one direction, and that direction."""
        self._has_broken_rule = False
        self._moves_freely = False
        """Whether the robot has driven sideways at various angles. It may then also keep one angle for a while."""

    @property
    def keeps_driving_sideways(self) -> bool:
        """Whether most of the recent legs were neither ahead nor in reverse."""
        return sum(self._were_sideways) >= SIDEWAYS_LEGS

    def add(self, step: Step) -> None:
        """Take the next step that the robot has driven."""
        self._leg = leg = self._leg.followed_by(step)
        if abs(leg.way) < step.leg_m:
            return
        self._leg = _Leg()
        self._were_sideways.append(leg.is_sideways)
        if self.wrong:
            self._review(leg)
        elif (
            not self._courses or abs(cmath.phase(leg.way / self._courses[-1].way)) > NEW_COURSE_RAD
        ):
            self._courses.append(leg)
            # Squared directions are the same ahead and in reverse.
            sideways = [each.as_stated**2 for each in self._courses if each.is_sideways]
            if len(sideways) >= COURSES_MIN and abs(_mean_direction(sideways)) < SCATTERED:
                self._moves_freely = True
            if len(self._courses) >= COURSES_MIN:
                rule = self._find_rule(power=1) or self._find_rule(power=2)
                self.wrong, self.suspected = ("", rule) if self._keeps_to_axis() else (rule, "")

    def _keeps_to_axis(self) -> bool:
        """Return whether the courses are ahead or in reverse on the whole, by the heading as it is stated."""
        beside_m = sum(abs(leg.as_stated.imag) for leg in self._courses)
        return beside_m <= math.sin(ROTATION_RAD_MAX) * sum(abs(leg.way) for leg in self._courses)

    def _find_rule(self, power: int) -> str:
        """Return the wrong rule that explains the courses; empty if there is none."""
        legs = self._courses
        means = {
            field: _mean_direction([getattr(leg, field) ** power for leg in legs])
            for field in ("way", "as_stated", "if_mirrored", "if_radians")
        }
        if abs(means.pop("way")) > SCATTERED:
            return ""
        field = max(means, key=lambda each: abs(means[each]))
        if max(1 - abs(means[field]), 0) ** ((len(legs) - 1) / 2) > CHANCE_MAX:
            return ""
        self._rule = field, (direction := means[field] ** (1 / power))
        if abs(means["as_stated"]) <= SCATTERED:
            return (
                "is mirrored" if field == "if_mirrored" else "is in radians, but given as degrees"
            )
        allowed_rad = sum(leg.allowed_rad for leg in legs) / len(legs)
        if (
            field == "as_stated"
            and not self._moves_freely
            and _off_axis_rad(direction) > allowed_rad
        ):
            return f"is rotated by {-math.degrees(cmath.phase(direction)):.0f} degrees"
        return ""

    def _review(self, leg: _Leg) -> None:
        field, direction = self._rule
        breaks_rule = _off_axis_rad(getattr(leg, field) / direction) > ROTATION_RAD_MAX
        if breaks_rule and self._has_broken_rule:
            self.wrong = ""
            self._courses.clear()
            self._were_sideways.clear()
        self._has_broken_rule = breaks_rule and bool(self.wrong)


class VelocityCheck:
    """Compares the way that a robot's stated velocity adds up to with the way that it drives.

    Attributes:
        is_wrong: Whether the velocity keeps contradicting the positions.
    """

    def __init__(self) -> None:
        self.is_wrong = False
        self._wrong_legs = 0
        self._start_leg()

    def _start_leg(self) -> None:
        self._way = self._stated_way = self._corner = 0j
        self._seconds = self._turn_rad = self._path_m = self._stated_path_m = 0.0

    def add(self, step: Step, stated_mps: complex, *, has_direction: bool) -> None:
        """Take a step and the velocity that was stated for it. Without a direction, only the path's length counts."""
        self._seconds += step.seconds
        self._turn_rad += step.turn_rad
        self._way += step.way
        self._stated_way += stated_mps * step.seconds
        self._stated_path_m += abs(stated_mps) * step.seconds
        # The path is measured between corners that are far enough apart for noise not to lengthen it.
        if (side_m := abs(self._way - self._corner)) > SIGMAS * step.noise_m:
            self._path_m, self._corner, side_m = self._path_m + side_m, self._way, 0.0
        way_m, stated_m = abs(self._way), self._stated_path_m
        if self._seconds < VELOCITY_LEG_S or max(way_m, abs(self._stated_way) / 2) < step.leg_m:
            return
        if has_direction:
            error_m = abs(self._stated_way - self._way)
        else:
            error_m = max(way_m - stated_m, stated_m - self._path_m - side_m)
        allowed_m = max(
            VELOCITY_ERROR * max(way_m, stated_m),
            CREEP_MPS * self._seconds,
            AXLE_M * abs(self._turn_rad) if has_direction else 0.0,
        )
        change = 1 if error_m > allowed_m else -1
        self._wrong_legs = min(max(self._wrong_legs + change, 0), WRONG_LEGS)
        self.is_wrong = self._wrong_legs == WRONG_LEGS or (self.is_wrong and self._wrong_legs > 0)
        self._start_leg()


def _mean_direction(vectors: Sequence[complex]) -> complex:
    return sum(cmath.rect(1, cmath.phase(vector)) for vector in vectors) / len(vectors)


def _off_axis_rad(vector: complex) -> float:
    return abs(math.remainder(cmath.phase(vector), math.pi))
