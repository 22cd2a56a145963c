"""`VelocityEstimate`: a robot's velocity from its poses, for a robot that states none. This module does no I/O.

No single rule suits all robots: a short baseline follows a small rover's acceleration, but amplifies the noise of its
poses. So three estimates compete, and the one that has lately predicted the robot's way best is used.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Final

from flockmq_agent.world.floor.own_pose import RATE_NOISE

if TYPE_CHECKING:
    from flockmq_agent.contract.payloads.floor import Point
    from flockmq_agent.world.floor.own_pose import OwnPose

STEP_NS: Final = 100_000_000
"""The shortest baseline. Over less, the jitter of the poses' times would outweigh the gain."""
GRIP_MPS2: Final = 10.0
"""The most that wheels can accelerate a robot, about 1 g. A greater change is a jump of the localisation."""
CHANGE_MPS_MAX: Final = 1.5
"""The most that the velocity is believed to change between two poses, however rare they are (an estimate)."""
MEMORY: Final = 0.9
"""The weight that an estimate's past errors keep at each step, so that about the last ten steps count."""


class VelocityEstimate:
    """Follows the poses of one robot."""

    def __init__(self) -> None:
        self._errors = [0.0, 0.0, 0.0]
        """The decaying sum of each estimate's squared errors."""
        self._predicted: tuple[int, tuple[Point, ...]] = 0, ()
        """The estimates that are judged next, and their time."""

    def update(self, own: OwnPose) -> Point:
        """Return the velocity along the floor's x and y at the newest pose."""
        steady = own.steady_velocity_mps
        step_ns = max(own.at_ns - own.earlier[-1][0], STEP_NS) if own.earlier else STEP_NS
        if not own.earlier or own.earlier[0][0] > own.at_ns - step_ns:
            self._predicted = 0, ()
            return steady
        last, before = (_mean(own, own.at_ns - back_ns, step_ns) for back_ns in (0, step_ns))
        if math.dist(last, before) > RATE_NOISE + min(GRIP_MPS2 * step_ns / 1e9, CHANGE_MPS_MAX):
            self._predicted = 0, ()
            return steady
        estimates = _accelerated(last, before), last, steady
        predicted_ns, predicted = self._predicted
        if own.at_ns - predicted_ns >= STEP_NS * 0.8:  # also at ten poses a second with jitter
            for index, velocity in enumerate(predicted):
                self._errors[index] = MEMORY * self._errors[index] + math.dist(velocity, last) ** 2
            self._predicted = own.at_ns, estimates
        return estimates[self._errors.index(min(self._errors))]


def _mean(own: OwnPose, end_ns: int, step_ns: int) -> Point:
    """Return the mean velocity during a step. One that begins before the first pose is moved to begin there."""
    start_ns = max(end_ns - step_ns, own.earlier[0][0])
    start, end = own.at(start_ns), own.at(start_ns + step_ns)
    return (end[0] - start[0]) * 1e9 / step_ns, (end[1] - start[1]) * 1e9 / step_ns


def _accelerated(last: Point, before: Point) -> Point:
    """Return the velocity at the end of the last step, if the acceleration has lasted. Braking ends at a standstill."""
    vx, vy = 1.5 * last[0] - 0.5 * before[0], 1.5 * last[1] - 0.5 * before[1]
    return (vx, vy) if vx * last[0] + vy * last[1] > 0 else (0.0, 0.0)
