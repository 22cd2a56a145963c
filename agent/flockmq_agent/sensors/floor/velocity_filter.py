"""`VelocityFilter`: a robot's velocity from its positions. This module does no I/O.

It is a Kalman filter with constant velocity, which measures the noise of the positions itself. Its result is exactly
zero until the robot has covered several legs in a row in one direction, each longer than the noise. A glitch or a
correction of the localisation makes only one such leg.

Positions and velocities are complex numbers, x + yj.
"""

from __future__ import annotations

import math
from collections import deque
from itertools import pairwise
from typing import Final

from flockmq_agent.world.floor.own_pose import RARE_S

STEP_S: Final = 0.06
"""The shortest step, which ten poses a second keep despite their jitter. More frequent poses are skipped."""
ACCELERATION_DENSITY: Final = 0.5
"""The process noise in m²/s³: the velocity may change by about 0.7 m/s in a second (an estimate)."""
GRIP_MPS2: Final = 10.0
"""The most that wheels can accelerate a robot, about 1 g. A greater change is a jump of the localisation."""
CHANGE_MPS_MAX: Final = 1.8
"""The most that the velocity is believed to change between two poses, however rare they are (an estimate)."""
NOISE_STEPS: Final = 20
"""The number of steps over which the noise is averaged."""
NOISE_M_MAX: Final = 0.2
"""The most that one step counts as noise, so that a large jump is soon forgotten."""
SIGMAS: Final = 4.0
"""How many standard deviations of the noise a distance must exceed to be believed."""
LEG_STEPS: Final = 1, 2, 4, 8
"""The numbers of steps in a leg. Longer legs average more noise away, and so show slower motion."""
WANDER: Final = 8.0
WANDER_M_MAX: Final = 0.1
"""A smoothed position wanders further than its steps show. So a leg must also exceed `WANDER` times the noise, or this
distance (estimates)."""
RARE_LEG_M: Final = 0.15
"""Motion takes three legs. If poses are more than `RARE_S` apart, two legs of this length are enough."""
QUIET_STEPS: Final = 4
"""A robot has stopped after this many steps without clear motion. One that changes direction takes fewer."""
CREEP_MPS: Final = 0.02
"""A robot that is slower than this counts as standing."""


class VelocityFilter:
    """Follows the positions of one robot, from a first one on.

    Attributes:
        velocity_mps: The velocity at the last step.
        error_mps: Roughly the standard deviation that noise gives that velocity, along each axis.
        noise_m: The standard deviation of a position, along each axis.
        has_jumped: Whether the robot cannot have driven the last step.
    """

    def __init__(self, at_s: float, position: complex) -> None:
        self.velocity_mps, self.error_mps, self.noise_m, self.has_jumped = 0j, 0.0, 0.0, False
        self._times_s = deque([at_s], maxlen=4 * LEG_STEPS[-1])
        self._positions = deque([position], maxlen=4 * LEG_STEPS[-1])
        self._steps_mps: deque[complex] = deque(maxlen=3)
        self._noise_steps, self._quiet_steps = 0, QUIET_STEPS
        self._position, self._velocity = position, 0j
        self._period_s = self._unevenness = self._jitter = 0.0
        self._covariance = 0.0, 0.0, 0.0
        """The variance of the position, its covariance with the velocity, and the variance of the velocity."""

    def update(self, at_s: float, position: complex) -> bool:
        """Take a position. Return whether it has made a step; it is skipped if it follows the last one too soon."""
        if (step_s := at_s - self._times_s[-1]) < STEP_S:
            return False
        step_s = self._without_jitter(step_s, position - self._positions[-1])
        self._steps_mps.append((position - self._positions[-1]) / step_s)
        self._times_s.append(at_s)
        self._positions.append(position)
        self._measure_noise(step_s)
        self._estimate(step_s, position)
        self.error_mps = min(math.sqrt(2) * self.noise_m / step_s, math.sqrt(self._covariance[2]))
        speed_mps = abs(self._velocity)
        keeps_moving = (
            self._quiet_steps < QUIET_STEPS and speed_mps > CREEP_MPS + 3 * self.error_mps
        )
        is_moving = keeps_moving or (speed_mps > CREEP_MPS and self._shows_motion(step_s))
        self._quiet_steps = 0 if is_moving else self._quiet_steps + 1
        is_standing = self._quiet_steps >= QUIET_STEPS or speed_mps <= CREEP_MPS
        self.velocity_mps = 0j if is_standing else self._velocity
        return True

    def _without_jitter(self, step_s: float, moved: complex) -> float:
        """Return the time in which the robot has made a step.

        Poses that are measured at a steady rate may arrive unevenly. A regression finds the share of the steps'
        unevenness that their lengths do not follow.
        """
        uneven_s = step_s - self._period_s
        if abs(uneven_s) > self._period_s / 2:  # a pose is missing, or the rate has changed
            self._period_s += uneven_s / 4 if self._period_s else uneven_s
            return step_s
        self._period_s += uneven_s / NOISE_STEPS
        uneven = self._velocity * uneven_s
        missing = self._velocity * step_s - moved
        self._unevenness += (abs(uneven) ** 2 - self._unevenness) / NOISE_STEPS
        self._jitter += ((missing * uneven.conjugate()).real - self._jitter) / NOISE_STEPS
        share = self._jitter / self._unevenness if self._unevenness else 0
        return step_s - uneven_s * min(max(share, 0), 1)

    def _measure_noise(self, step_s: float) -> None:
        """Average the third differences of the positions, which a steady acceleration leaves at zero."""
        if len(self._steps_mps) < 3:
            return
        first, second, third = self._steps_mps
        # The difference has 20 times the variance of a position, along each of two axes.
        noise_m = min(abs(first - 2 * second + third) * step_s / math.sqrt(40), NOISE_M_MAX)
        self._noise_steps = min(self._noise_steps + 1, NOISE_STEPS)
        variance = self.noise_m**2
        self.noise_m = math.sqrt(variance + (noise_m**2 - variance) / self._noise_steps)

    def _estimate(self, step_s: float, position: complex) -> None:
        """Run the filter for one step. It skips a jump, and restarts if two steps agree with each other only."""
        steps, noise = self._steps_mps, self.noise_m**2
        surprise = position - self._position - self._velocity * step_s
        possible_m = min(GRIP_MPS2 * step_s, CHANGE_MPS_MAX) * step_s + SIGMAS * self.noise_m
        is_impossible = abs(surprise) > possible_m
        is_steady = len(steps) == 1 or abs(steps[-1] - steps[-2]) * step_s <= possible_m
        must_restart = len(steps) == 1 or (is_impossible and is_steady and self.has_jumped)
        self.has_jumped = is_impossible and not must_restart
        if must_restart:
            self._position, self._velocity = position, steps[-1]
            self._covariance = noise, noise / step_s, 2 * noise / step_s**2
        elif self.has_jumped:
            self._position = position
        else:
            pp, pv, vv = self._covariance
            gained = ACCELERATION_DENSITY * step_s
            pp += (2 * pv + (vv + gained / 3) * step_s) * step_s
            pv += (vv + gained / 2) * step_s
            total = pp + noise
            self._position = position - surprise * noise / total
            self._velocity += surprise * pv / total
            self._covariance = pp * noise / total, pv * noise / total, vv + gained - pv**2 / total

    def _shows_motion(self, step_s: float) -> bool:
        """Return whether the last legs of some length all lead along the filter's velocity, beyond the noise."""
        legs, positions = 2 if step_s > RARE_S else 3, list(self._positions)[::-1]
        wander_m = RARE_LEG_M if step_s > RARE_S else min(WANDER * self.noise_m, WANDER_M_MAX)
        for steps in LEG_STEPS:
            if len(positions) < (legs + 1) * steps:
                break
            ends = [sum(positions[n * steps : (n + 1) * steps]) / steps for n in range(legs + 1)]
            noise_m = max(SIGMAS * self.noise_m / math.sqrt(steps), wander_m)
            creep_m = CREEP_MPS * step_s * steps
            if all(
                _along(end - start, self._velocity) > max(noise_m, creep_m)
                for end, start in pairwise(ends)
            ):
                return True
            if noise_m < creep_m:  # longer legs would only show motion that has ended
                break
        return False


def _along(vector: complex, direction: complex) -> float:
    """Return a vector's component along a direction; 0 if there is no direction."""
    return (vector * direction.conjugate()).real / abs(direction) if direction else 0.0
