"""The *footprint* of an observer: a rectangle around all that its reports say something about. It does no I/O."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq_agent.world.floor.observing import POSE_REPORT

if TYPE_CHECKING:
    from collections.abc import Iterable

    from flockmq_agent.contract.payloads.floor import Point
    from flockmq_agent.world.floor.observing import Observing

FIXED_SLACK_M: Final = 1.0
"""How far a fixed observer's footprint may grow between two samples: it detects a little beyond its coverage."""
MOVING_SLACK_M: Final = 4.0
"""The same for an observer on a robot, which drives this far between two samples at 2 m/s."""


class Box(NamedTuple):
    """A rectangle along the axes of a frame."""

    left: float
    bottom: float
    right: float
    top: float

    @classmethod
    def around(cls, points: Iterable[Point]) -> Box:
        """Return the bounds of at least one point."""
        xs, ys = zip(*points, strict=True)
        return cls(min(xs), min(ys), max(xs), max(ys))

    def widened(self, by_m: float) -> Box:
        """Return the box with a margin."""
        return Box(self.left - by_m, self.bottom - by_m, self.right + by_m, self.top + by_m)

    def holds(self, other: Box) -> bool:
        """Return whether another box lies within this one."""
        return (
            self.left <= other.left
            and self.bottom <= other.bottom
            and other.right <= self.right
            and other.top <= self.top
        )

    def gap_m(self, other: Box) -> float:
        """Return the distance to another box; 0 if they touch."""
        return math.hypot(
            max(self.left - other.right, other.left - self.right, 0),
            max(self.bottom - other.top, other.bottom - self.top, 0),
        )


EVERYWHERE: Final = Box(-math.inf, -math.inf, math.inf, math.inf)


def footprint_of(observer: Observing) -> Box | None:
    """Return the footprint of one report; None if it is about no ground, like that of a blind observer."""
    report = observer.report
    points = [
        place for track in report.tracks for place in (track.position, track.detected_at) if place
    ]
    if report.covers is not None:
        points += report.covers.outline
    elif observer.sensor == POSE_REPORT:
        points += [report.pose[:2]] if report.pose else []
    elif not observer.is_blind:
        return EVERYWHERE
    return Box.around(points) if points else None


def kinds_of(observer: Observing) -> frozenset[str]:
    """Return the kinds of the tracks in one report."""
    return frozenset([track.kind for track in observer.report.tracks])


def slack_m(*, is_robot: bool) -> float:
    """Return how far a report may reach beyond the footprint of the last sample. A greater step causes a sample."""
    return MOVING_SLACK_M if is_robot else FIXED_SLACK_M
