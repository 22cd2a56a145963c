"""`Progress`: decides whether a robot is getting on with the target that it holds. This module does no I/O.

A robot makes progress when it gets nearer to its target, or reaches a position or a heading that it has not had since
then. So a detour and a turn on the spot count at any speed, while spinning wheels, rocking and circling do not. A robot
within reach of its target is taken to be working there.

All times are on the claims' own clock, which pauses while an operator has stopped all robots.
"""

from __future__ import annotations

import cmath
import math
from statistics import median
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from flockmq_agent.contract.payloads.floor import Point, Pose

CHECK_S: Final = 2.0
CHECK_POSES_MIN: Final = 3
"""A check takes the median of at least this many poses over `CHECK_S`, so that neither noise nor a glitch is motion."""
STEP_M: Final = 0.2
"""The least distance that is progress: five standard deviations, for ten poses a second with 10 cm of noise."""
STEP_RAD: Final = 0.5
"""The least turn that is progress. Wheels that spin make a robot yaw by less (an estimate)."""
IDLE_S: Final = 25.0
"""How long a robot may hold a target without progress. It is enough for 1 cm/s, or to let others pass (an estimate)."""
WORK_S: Final = 900.0
"""How long a robot may stay within reach of its target. Its poses cannot tell work from being stuck there."""
PAUSE_S: Final = 45.0
"""How long a lapsed claim is left to the others, unless its robot makes progress: time to finish another job."""
DETOUR_STEPS_MAX: Final = 60
"""Maximum new poses that count before the robot must get nearer. That is at least two minutes, and 12 m."""


class Progress:
    """The progress of one robot towards one target.

    Attributes:
        has_lapsed: Whether the claim has lapsed, and the robot has made no progress since.
    """

    def __init__(self) -> None:
        self.has_lapsed = False
        self._poses: list[Pose] = []
        self._since_check_s = 0.0
        self._checked: Point | None = None
        self._nearest: Point | None = None
        """Where the robot was when it last got nearer."""
        self._visited: list[Pose] = []
        self._idle_s = self._worked_s = 0.0
        self._resumes_s = -math.inf

    def is_paused(self, clock_s: float) -> bool:
        """Return whether the robot must leave the target to the others."""
        return clock_s < self._resumes_s

    def wait(self) -> None:
        """Note that another robot holds the target, so that this one need not move."""
        self._poses, self._since_check_s = [], 0.0

    def add(
        self, pose: Pose, target: Point, reach_m: float, elapsed_s: float, clock_s: float
    ) -> float | None:
        """Take a pose that has come `elapsed_s` after the previous one. After a check, return the target's distance."""
        if elapsed_s <= 0:
            return None
        self._poses.append(pose)
        self._since_check_s += elapsed_s
        if self._since_check_s < CHECK_S or len(self._poses) < CHECK_POSES_MIN:
            return None
        typical, seconds = _typical(self._poses), self._since_check_s
        self._poses, self._since_check_s = [], 0.0
        distance_m = math.dist(typical[:2], target)
        if self._advances(typical, target):
            self._idle_s, self._resumes_s, self.has_lapsed = 0.0, -math.inf, False
        elif not self.is_paused(clock_s):
            self._idle_s = 0.0 if distance_m <= reach_m else self._idle_s + seconds
            self._worked_s += seconds if distance_m <= reach_m else 0.0
        self._checked = typical[:2]
        if self._idle_s >= IDLE_S or self._worked_s >= WORK_S:
            self._idle_s = self._worked_s = 0.0
            self._resumes_s, self.has_lapsed = clock_s + PAUSE_S, True
            self._nearest = self._checked
        return distance_m

    def _advances(self, pose: Pose, target: Point) -> bool:
        """Return whether a pose is progress, and remember it if so."""
        place = pose[:2]
        # Both distances are to where the target is now, so an error in its position is no progress.
        if (
            self._nearest is None
            or math.dist(place, target) <= math.dist(self._nearest, target) - STEP_M
        ):
            self._nearest, self._visited = place, [pose]
            return True
        # The checks of a fast robot are far apart, and it has also been at the places between them.
        radius_m = max(STEP_M, math.dist(place, self._checked or place) / 2)
        if len(self._visited) >= DETOUR_STEPS_MAX or any(
            math.dist(place, earlier[:2]) < radius_m
            and abs(math.remainder(pose[2] - earlier[2], math.tau)) < STEP_RAD
            for earlier in self._visited
        ):
            return False
        self._visited.append(pose)
        return True


def _typical(poses: list[Pose]) -> Pose:
    """Return the median position and the mean heading."""
    xs, ys, headings = zip(*poses, strict=True)
    return median(xs), median(ys), cmath.phase(sum(cmath.rect(1, each) for each in headings))
