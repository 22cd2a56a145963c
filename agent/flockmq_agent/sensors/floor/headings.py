"""Tells a heading in radians that counts turns from a heading in degrees. This module does no I/O.

Within two turns, every heading passes. A greater one is taken for degrees if it begins as a whole number, if it changes
faster than a robot turns, or if the robot drives where the number points as degrees and not where it points as radians.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Final

from flockmq_agent.core.config.tables.floor import heading_problem

if TYPE_CHECKING:
    from flockmq_agent.contract.payloads.floor import Pose

TURN_NS: Final = 1_000_000_000
"""No robot makes a full turn in this time, but a heading in degrees changes by more than 2π in it."""
PAUSE_NS: Final = 2 * TURN_NS
"""After this long without a pose, a robot may have made further turns."""
WHOLE_DEGREES_MIN: Final = 15
"""The least whole number that is taken for degrees, and the first round angle beyond two turns."""
COURSE_M: Final = 0.5
COURSE_RAD: Final = 0.2
"""The way over which a course is measured, and its error if positions are good to 0.1 m."""


class HeadingCheck:
    """Judges the successive headings of one source."""

    def __init__(self) -> None:
        self._recent_rad: float | None = None
        self._due_ns = 0
        """When the recent heading is replaced."""
        self._pause_ns = math.inf
        """When the source counts as new, unless another pose comes. A refused source never does."""
        self._course_start: Pose | None = None
        """None unless the heading began beyond two turns, and no course has confirmed it yet."""
        self._drives_by_degrees = False

    def problem(self, pose: Pose, at_ns: int) -> str:
        """Note a pose, and return why its heading is not in radians, as the end of a sentence; empty if it may be."""
        heading, problem = pose[2], heading_problem(pose[2])
        if at_ns > self._pause_ns:
            self._recent_rad = None
        self._pause_ns = math.inf
        if not problem:
            self._course_start, self._drives_by_degrees = None, False
        elif not math.isfinite(heading) or self._is_in_degrees(pose):
            return problem
        if self._recent_rad is None or at_ns >= self._due_ns:
            self._recent_rad, self._due_ns = heading, at_ns + TURN_NS
        self._pause_ns = at_ns + PAUSE_NS
        return ""

    def _is_in_degrees(self, pose: Pose) -> bool:
        (x, y, heading), start = pose, self._course_start
        if self._recent_rad is None:
            self._course_start = pose
            return heading.is_integer() and abs(heading) >= WHOLE_DEGREES_MIN
        if abs(heading - self._recent_rad) > math.tau:
            return True
        if start is not None and math.dist(start[:2], (x, y)) >= COURSE_M:
            course, mean = math.atan2(y - start[1], x - start[0]), start[2] / 2 + heading / 2
            # A robot may reverse, so only the axis counts.
            fits_radians, fits_degrees = (
                abs(math.remainder(course - heading, math.pi)) <= COURSE_RAD
                for heading in (mean, math.radians(mean))
            )
            self._drives_by_degrees = fits_degrees and not fits_radians
            self._course_start = None if fits_radians and not fits_degrees else pose
        return self._drives_by_degrees
