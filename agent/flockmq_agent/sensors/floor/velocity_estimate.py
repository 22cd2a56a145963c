"""`VelocityEstimate`: a robot's velocity from its poses, for a robot that states none. This module does no I/O.

No single rule suits all robots. A short filter follows a small rover's acceleration, but amplifies the noise of its
poses. Some robots measure at a fixed rate and publish with jitter, while the uneven times of others are true. So
several estimates compete, and the one that has lately predicted the robot's way best is used.

Places and velocities are complex numbers, x + yj.
"""

from __future__ import annotations

from bisect import bisect_right
from itertools import pairwise
from operator import mul
from typing import TYPE_CHECKING, Final

from flockmq_agent.world.floor.own_pose import RATE_NOISE

if TYPE_CHECKING:
    from collections.abc import Sequence

    from flockmq_agent.contract.payloads.floor import Point
    from flockmq_agent.world.floor.own_pose import OwnPose

STEP_NS: Final = 100_000_000
"""The shortest step. Over less, the noise of the poses would outweigh the gain."""
FILTERS: Final = (1.5, -0.5), (1.1, 0.1, -0.2), (0.8, 0.4, 0.0, -0.2), (0.5, 0.45, 0.25, 0.0, -0.2)
"""The weights of the mean velocities in the last steps, the newest first. The first filter continues the acceleration.
The others are rounded least-squares fits for a simulated rover, with about 0.5, 1 and 2 cm of noise."""
STEPS: Final = len(FILTERS[-1])
POSES: Final = 30
"""How many earlier poses are used. They cover all steps at 50 poses a second, the most that the history keeps."""
JITTER_MAX: Final = 0.4
"""Poses may have a fixed rate if each is within this fraction of a period of its place in that rate."""
GRIP_MPS2: Final = 10.0
"""The most that wheels can accelerate a robot, about 1 g. A greater change is a jump of the localisation."""
CHANGE_MPS_MAX: Final = 1.5
"""The most that the velocity is believed to change between two poses, however rare they are (an estimate)."""
MEMORY: Final = 0.95
"""The weight that an estimate's past errors keep at each step, so that about the last twenty steps count."""


class VelocityEstimate:
    """Follows the poses of one robot."""

    def __init__(self) -> None:
        self._as_timed, self._at_fixed_rate = _Contest(), _Contest()

    def update(self, own: OwnPose) -> Point:
        """Return the velocity along the floor's x and y at the newest pose."""
        samples = (*own.earlier[-POSES:], (own.at_ns, own.pose))
        places = [complex(x, y) for _, (x, y, _) in samples]
        times_ns = [at_ns for at_ns, _ in samples]
        steady = complex(*own.steady_velocity_mps)
        winners = (
            self._as_timed.judge(own.at_ns, _steps(times_ns, places), steady),
            self._at_fixed_rate.judge(own.at_ns, _steps(_evened(times_ns), places), steady),
        )
        _, velocity = min(filter(None, winners), key=lambda each: each[0], default=(0.0, steady))
        return velocity.real, velocity.imag


class _Contest:
    """Compares the filters, and the robot's steady motion, under one assumption about the poses' times."""

    def __init__(self) -> None:
        self._errors = [0.0] * (len(FILTERS) + 1)
        """The decaying sum of each estimate's squared errors."""
        self._predicted: tuple[int, Sequence[complex]] = 0, ()
        """The time of the estimates that are judged next, and their values."""

    def judge(
        self, at_ns: int, steps: Sequence[complex], steady: complex
    ) -> tuple[float, complex] | None:
        """Return the error and the value of the best estimate; None without steps."""
        if not steps:
            self._predicted = 0, ()
            return None
        estimates = [*(_filtered(weights, steps) for weights in FILTERS), steady]
        predicted_ns, predicted = self._predicted
        if at_ns - predicted_ns >= STEP_NS * 0.6:  # also at ten poses a second with jitter
            for index, velocity in enumerate(predicted):
                self._errors[index] = MEMORY * self._errors[index] + abs(velocity - steps[0]) ** 2
            self._predicted = at_ns, estimates
        error = min(self._errors)
        return error, estimates[self._errors.index(error)]


def _evened(times_ns: Sequence[int]) -> list[float]:
    """Return the times at a fixed rate; none if they are too far from one."""
    period_ns = (times_ns[-1] - times_ns[0]) / max(len(times_ns) - 1, 1)
    even_ns = [times_ns[0] + index * period_ns for index in range(len(times_ns))]
    jitter_ns = max(abs(even - real) for even, real in zip(even_ns, times_ns, strict=True))
    return even_ns if jitter_ns <= JITTER_MAX * period_ns else []


def _steps(times_ns: Sequence[float], places: Sequence[complex]) -> list[complex]:
    """Return the mean velocity in each of the last steps, the newest first; none if the robot has just jumped.

    Before the first pose or an earlier jump, the velocity is taken as constant.
    """
    if len(times_ns) < 2:
        return []
    step_ns = max(times_ns[-1] - times_ns[-2], STEP_NS)
    change_mps = RATE_NOISE + min(GRIP_MPS2 * step_ns / 1e9, CHANGE_MPS_MAX)
    ends_ns = (times_ns[-1] - back * step_ns for back in range(STEPS + 1))
    ends = [_place(times_ns, places, at_ns) for at_ns in ends_ns if at_ns >= times_ns[0]]
    steps: list[complex] = []
    for end, start in pairwise(ends):
        velocity = (end - start) * 1e9 / step_ns
        if steps and abs(velocity - steps[-1]) > change_mps:
            if len(steps) == 1:
                return []
            break
        steps.append(velocity)
    return steps + steps[-1:] * (STEPS - len(steps))


def _place(times_ns: Sequence[float], places: Sequence[complex], at_ns: float) -> complex:
    """Return the place at a time between the first pose and the last."""
    after = bisect_right(times_ns, at_ns)
    if after == len(times_ns):
        return places[-1]
    fraction = (at_ns - times_ns[after - 1]) / (times_ns[after] - times_ns[after - 1])
    return places[after - 1] + fraction * (places[after] - places[after - 1])


def _filtered(weights: Sequence[float], steps: Sequence[complex]) -> complex:
    """Return the velocity at the end of the last step. Braking ends at a standstill, and does not reverse."""
    velocity: complex = sum(map(mul, weights, steps))
    return velocity if (velocity * steps[0].conjugate()).real > 0 else 0j
