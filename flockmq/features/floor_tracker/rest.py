"""`Rest`: tells whether an object of a class in `remember` lies still, or is being carried. This module does no I/O.

A filter that expects motion takes noise for a velocity, and its track then drifts onto a neighbour. One that expects
none loses a pallet on a forklift. So a track expects next to none, until its detections keep falling on one side of it.
Source: the variable dimension filter (Bar-Shalom, Li and Kirubarajan 2001, section 11.5).
"""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from flockmq.features.tracking.kalman import ConstantVelocityFilter, mahalanobis

if TYPE_CHECKING:
    from flockmq.features.tracking.kalman import Covariance
    from flockmq_agent.contract.payloads.floor import Point

REST_ACCELERATION_MPS2: Final = 0.02
"""The acceleration that is assumed at rest. It lets a track follow the drift of its observer's pose."""
FADING: Final = 0.6
"""The weight of the earlier detections in the mean offset, whose variance is then a quarter of that of one."""
OFFSET_GATE: Final = 4.0
"""The squared Mahalanobis distance of the mean offset that shows motion: four of its own standard deviations."""
JUMP_GATE: Final = 16.0
"""The same for a single detection."""
ROUNDING_M: Final = 0.3
"""The most by which the error of a distant detection is widened: 5 % of 6 m."""
START_MPS: Final = 0.5
"""The standard deviation of the speed of an object that has just been picked up."""
STANDING_MPS: Final = 0.2
"""The speed below which an object stands."""


@dataclass(slots=True)
class Rest:
    """The state of motion of one track."""

    began_at: Point
    """Where the first detection was."""
    is_carried: bool = False
    _dx: float = 0.0
    _dy: float = 0.0
    """The mean offset of the recent detections from the filter."""

    def updated(
        self, own: ConstantVelocityFilter, x: float, y: float, covariance: Covariance
    ) -> ConstantVelocityFilter:
        """Return a filter after a detection."""
        self._dx = FADING * self._dx + (1 - FADING) * (x - own.x)
        self._dy = FADING * self._dy + (1 - FADING) * (y - own.y)
        is_off = mahalanobis(self._dx, self._dy, covariance) > OFFSET_GATE
        is_off |= mahalanobis(x - own.x, y - own.y, covariance) > JUMP_GATE
        if is_off and not self.is_carried:
            own = ConstantVelocityFilter(x, y, covariance, own.vx, own.vy, START_MPS**2)
        else:
            own.update(x, y, covariance)
        self.is_carried = is_off or (self.is_carried and not _stands(own))
        return own


def rounder(covariance: Covariance) -> Covariance:
    """Return an error with a rounder ellipse, so that a poor bearing does not look like motion."""
    xx, xy, yy = covariance
    extra = min(math.hypot(xx - yy, 2 * xy), ROUNDING_M**2)
    return xx + extra, xy, yy + extra


def _stands(own: ConstantVelocityFilter) -> bool:
    """Return whether a filter is sure that its object has stopped."""
    return max(math.hypot(own.vx, own.vy), math.sqrt(own.velocity_variance)) < STANDING_MPS
