"""What the checks allow for, and why. The figures are those of the manual or of physics, and none is imported."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from flockmq_agent.apps.hall.layout import Point
    from sim.former_loop.ledger import Detection, ScanLog

TICK_S: Final = 0.2
"""The longest pause between two reports of an observer that sees no change."""
TIMER_S: Final = 0.005
"""Timers, leases and the ages in reports are each rounded to a millisecond."""
MISSED_S: Final = 1.0
"""How long a place must be seen empty until its object no longer counts."""
SMOOTHING_M: Final = 0.3
"""A filtered position may be 0.25 m from its detection, and an observer does not report a change of 0.05 m."""
GAP_M: Final = 0.3
"""The width of a gap in the coverage in which nobody can hide."""
VELOCITY_S: Final = 2.0
"""How long a filter may believe in a velocity after the object has stopped or turned."""
PREDICTED_S: Final = 0.5
"""How long a prediction may replace its detection. A walker can stop in that time."""
_DIRECTIONS: Final = [(math.cos(n * math.pi / 4), math.sin(n * math.pi / 4)) for n in range(8)]


def position_error_m(log: ScanLog, seen: Detection, at_s: float) -> float:
    """Return how far from a detection a correct device may believe the object to be.

    A device may move the object on at its true speed, plus the speed that noise feigns between two scans. After
    `PREDICTED_S` it must also use the place of the last reported detection.
    """
    speed_mps = seen.thing.top_speed_mps(seen.at_s - VELOCITY_S, seen.at_s) if seen.thing else 0.0
    age_s = at_s - seen.at_s
    if age_s > PREDICTED_S + TIMER_S:
        age_s = TICK_S
    elif observer := log.observer:
        period_s = max(observer.period_s, TICK_S)
        speed_mps += 2 * (observer.noise_m + seen.error_m) / period_s
    return SMOOTHING_M + seen.error_m + speed_mps * age_s


def around(point: Point, radius_m: float) -> list[Point]:
    """Return a point, and eight points on a circle around it."""
    return [point, *((point[0] + radius_m * x, point[1] + radius_m * y) for x, y in _DIRECTIONS)]
