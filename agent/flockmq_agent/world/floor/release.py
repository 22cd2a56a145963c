"""The area that an operator checks before letting a stopped robot go on. Only lost objects in it are forgotten."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq_agent.world.floor.cautious import detected_place
from flockmq_agent.world.floor.coverage import is_within
from flockmq_agent.world.floor.walking import DETOUR_M_MAX, way_m

if TYPE_CHECKING:
    from collections.abc import Iterable

    from flockmq_agent.contract.payloads.floor import Point
    from flockmq_agent.world.floor.hall import Hall
    from flockmq_agent.world.floor.lost import LostTrack
    from flockmq_agent.world.floor.observing import Observing

CHECKED_M: Final = 5.0
"""The radius that an operator checks before letting a robot go on, unless the robot's inputs reach further. It is a
little more than the recommended range of inputs."""


def checked_range_m(ranges_m: Iterable[float]) -> float:
    """Return the walking distance that an operator must check: CHECKED_M or the longest input range, up to a limit."""
    return min(max(filter(math.isfinite, (CHECKED_M, *ranges_m))), DETOUR_M_MAX)


class Checked(NamedTuple):
    """The ground within a walking distance of a robot. This excludes the next aisle, which an operator cannot see."""

    frame: str
    hall: Hall
    centre: Point
    range_m: float

    def has(self, lost: LostTrack) -> bool:
        """Return whether a lost object's last position is within the area that the operator has checked."""
        place = detected_place(lost.track)
        return (
            lost.frame == self.frame
            and way_m(self.hall, self.centre, place, self.range_m) <= self.range_m
        )

    def touches(self, failed: Observing) -> bool:
        """Return whether a failed observer used to cover any point within the range that the operator has checked."""
        frame, covers = failed.report.frame, failed.report.covers
        return (
            frame == self.frame
            and covers is not None
            and is_within(covers, self.centre, self.range_m)
        )
