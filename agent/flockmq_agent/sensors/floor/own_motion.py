"""`OwnMotion`: a robot's velocity, and whether its poses agree with each other. This module does no I/O."""

from __future__ import annotations

import cmath
import math
from typing import TYPE_CHECKING, Final

from flockmq_agent.sensors.floor.contradictions import CourseCheck, Step, VelocityCheck
from flockmq_agent.sensors.floor.pose_statements import STATE_VELOCITY, Mistake
from flockmq_agent.sensors.floor.velocity_filter import VelocityFilter

if TYPE_CHECKING:
    from flockmq_agent.contract.payloads.floor import Point, Pose

SIDEWAYS_RAD: Final = 0.5
"""A robot whose course differs from its heading by more than this drives sideways or backwards (an estimate)."""
HELD_S_MIN: Final = 0.25
HELD_S_MAX: Final = 1.5
"""A position that is repeated for a time between these is taken for one measurement, as from a slow GPS receiver. The
filter takes shorter repetitions for noise, and longer ones show a robot that stands."""
WRONG_HEADING: Final = "the heading in its pose contradicts its positions"
_IF_SIDEWAYS: Final = "If the robot really drives sideways, write drives_sideways = true in [floor]"


class OwnMotion:
    """Follows one uninterrupted series of a robot's poses, from the first one on.

    Args:
        at_ns: When the first pose was measured.
        pose: That pose.
        drives_sideways: Whether the robot's heading says nothing about its course.
    """

    def __init__(self, at_ns: int, pose: Pose, *, drives_sideways: bool) -> None:
        self.at_ns = self._first_ns = at_ns
        """When the newest pose was measured."""
        self._stepped = at_ns, pose, 0j
        """The pose of the filter's last step, and its stated velocity."""
        self._measured = at_ns, pose, 0j
        """The same for the first pose with the newest position."""
        self._held_s = 0.0
        """For how long the position before that was repeated; 0 unless that was one measurement."""
        self._drives_sideways = drives_sideways
        self._filter = VelocityFilter(0.0, complex(*pose[:2]))
        self._courses, self._velocities = CourseCheck(), VelocityCheck()
        self._stated: Point | float | None = None
        self._stated_mps = 0j

    @property
    def is_standing(self) -> bool:
        """Whether the positions show no motion."""
        return not self._filter.velocity_mps

    @property
    def velocity_mps(self) -> Point:
        """The velocity along the map's axes: as stated, unless the robot states none or a wrong one."""
        is_believed = self._stated is not None and not self._velocities.is_wrong
        velocity = self._stated_mps if is_believed else self._filter.velocity_mps
        return velocity.real, velocity.imag

    @property
    def heading_problem(self) -> str:
        """Why the heading is known to be wrong, and the suggested fix; empty if it may be right."""
        return self._courses.wrong and (
            f"the pose's heading {self._courses.wrong}; give it counter-clockwise from the map's x axis, and restart "
            f"the device. {_IF_SIDEWAYS}"
        )

    @property
    def heading_mistake(self) -> Mistake | None:
        """A doubt about the heading. A robot that states its sideways motion in `vx_mps` and `vy_mps` raises none."""
        if self._courses.suspected:
            return Mistake(
                "its heading may be wrong",
                f"either the heading {self._courses.suspected}, or the robot always reverses in the same directions",
                "check that the heading is counter-clockwise from the map's x axis. If it is, write "
                "drives_sideways = true in [floor]",
            )
        knows_course = isinstance(self._stated, tuple) and not self._velocities.is_wrong
        if knows_course or not self._courses.keeps_driving_sideways:
            return None
        return Mistake(
            "it keeps driving sideways",
            "its positions move neither along its heading nor in reverse",
            f"check that the heading is counter-clockwise from the map's x axis. {_IF_SIDEWAYS}",
        )

    @property
    def velocity_mistake(self) -> Mistake | None:
        """The contradiction between the stated velocity and the positions, if there is one."""
        if self._stated is None or not self._velocities.is_wrong:
            return None
        return Mistake(
            "the velocity in its pose contradicts its positions",
            "an estimate from the positions is used instead",
            STATE_VELOCITY,
        )

    def add(self, at_ns: int, pose: Pose, stated: Point | float | None) -> None:
        """Take a pose that is not older than the last, with the velocity or the speed that it states."""
        position, is_new = complex(*pose[:2]), pose[:2] != self._measured[1][:2]
        if is_new:
            self._note_repetitions()
        since_s = (at_ns - self._measured[0]) / 1e9
        is_held = not is_new and self._held_s > 0 and since_s < self._held_s + HELD_S_MIN
        is_step = not is_held and self._filter.update((at_ns - self._first_ns) / 1e9, position)
        self.at_ns = at_ns
        self._stated, self._stated_mps = stated, self._as_velocity(stated, pose[2])
        if is_new:
            self._measured = at_ns, pose, self._stated_mps
        if not is_step:
            return
        before_ns, before, before_mps = self._stepped
        self._stepped = at_ns, pose, self._stated_mps
        if self._filter.has_jumped:
            return
        turn_rad = math.remainder(pose[2] - before[2], math.tau)
        way, seconds = position - complex(*before[:2]), (at_ns - before_ns) / 1e9
        step = Step(seconds, way, before[2] + turn_rad / 2, turn_rad, self._filter.noise_m)
        if not self._drives_sideways:
            self._courses.add(step)
        if stated is not None:
            self._velocities.add(
                step,
                (before_mps + self._stated_mps) / 2,
                has_direction=isinstance(stated, tuple) or stated < 0,
            )

    def _note_repetitions(self) -> None:
        """Note for how long the last position was repeated. If the filter took that for a halt, it begins anew."""
        measured_ns, measured, _ = self._measured
        held_s = (self.at_ns - measured_ns) / 1e9
        self._held_s = held_s if HELD_S_MIN <= held_s <= HELD_S_MAX else 0.0
        if self._held_s and self.is_standing and self._stepped[0] > measured_ns:
            measured_s = (measured_ns - self._first_ns) / 1e9
            self._filter = VelocityFilter(measured_s, complex(*measured[:2]))
            self._stepped = self._measured

    def _as_velocity(self, stated: Point | float | None, heading_rad: float) -> complex:
        if stated is None or isinstance(stated, tuple):
            return complex(*stated or (0, 0))
        # A speed without a sign says nothing about reversing or driving sideways, which the positions show.
        along, shown = cmath.rect(stated, heading_rad), self._filter.velocity_mps
        is_clear = stated > 0 and shown and abs(shown - along) > 3 * self._filter.error_mps
        if is_clear and abs(cmath.phase(shown / along)) > SIDEWAYS_RAD:
            return cmath.rect(stated, cmath.phase(shown))
        return along
