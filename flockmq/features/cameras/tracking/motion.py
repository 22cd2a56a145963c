"""Predicts where a bounding box moves, and says how well a detection fits that. This module does no I/O.

One Kalman filter follows the box's centre. Another follows the logarithms of its width and height, so that sizes stay
positive. All errors are relative to the box's size, so the same constants fit near and far objects.

Source: SORT (Bewley et al. 2016), with noise that scales with the box as in Deep SORT (Wojke et al. 2017).
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Final

from flockmq.features.tracking.kalman import ConstantVelocityFilter, mahalanobis

if TYPE_CHECKING:
    from flockmq.features.cameras.geometry.overlaps import Box
    from flockmq.features.tracking.kalman import Covariance

X_ERROR: Final = 0.14
"""Standard deviation of a detection's centre, as a fraction of its width. This and the next two errors are those of
small detection models against boxes that were drawn by hand."""
Y_ERROR: Final = 0.07
"""Standard deviation of a detection's centre in the vertical, as a fraction of its height."""
SIZE_ERROR: Final = 0.15
"""Relative standard deviation of a detection's width and height."""
FIRST_SPEED: Final = 1.0
"""Standard deviation of a new object's velocity, in box sizes per second: about that of a walker."""
SPEED_CHANGE: Final = 0.3
"""Standard deviation of the change of velocity within a second, in box sizes per second. An estimate."""
GROWTH_CHANGE: Final = 0.1
"""Standard deviation of the change of a box's relative growth rate (per second) within a second. An estimate."""
HORIZON_S: Final = 2.0
"""How far beyond the last detection a box is predicted. By then its error is about its own size."""
SIDE_MIN: Final = 1e-4
"""The least width and height, less than a pixel, since an empty box has no logarithm."""

_SIZE_COVARIANCE: Final = (SIZE_ERROR**2, 0.0, SIZE_ERROR**2)


class BoxMotion:
    """The estimated motion of one object's box.

    Args:
        box: The first detection.
        now_ns: Its time.
    """

    def __init__(self, box: Box, now_ns: int) -> None:
        x, y, log_width, log_height = _measurement_of(box)
        self._size = ConstantVelocityFilter(log_width, log_height, _SIZE_COVARIANCE, 0.0, 0.0, 0.0)
        self._centre = ConstantVelocityFilter(
            x, y, self._centre_error(), 0.0, 0.0, FIRST_SPEED**2 * math.prod(self._sides())
        )
        self._now_ns = now_ns
        self._horizon_s = HORIZON_S
        """How much further the box may be predicted without a detection."""

    @property
    def box(self) -> Box:
        """The estimated box."""
        (width, height), x, y = self._sides(), self._centre.x, self._centre.y
        return y - height / 2, x - width / 2, y + height / 2, x + width / 2

    @property
    def velocity(self) -> tuple[float, float]:
        """The velocity of the centre to the right and downwards, in fractions of the image per second."""
        return self._centre.vx, self._centre.vy

    def predict(self, now_ns: int) -> None:
        """Advance the estimate to the time of a frame."""
        seconds = min(max(now_ns - self._now_ns, 0) / 1e9, self._horizon_s)
        self._now_ns = now_ns
        self._horizon_s -= seconds
        self._centre.predict(seconds, SPEED_CHANGE**2 * math.prod(self._sides()))
        self._size.predict(seconds, GROWTH_CHANGE**2)

    def cost(self, box: Box) -> float:
        """Return how unlikely it is that a detection is this object; 0 for an exact hit of a certain estimate."""
        x, y, log_width, log_height = _measurement_of(box)
        return _cost(self._centre, x, y, self._centre_error()) + _cost(
            self._size, log_width, log_height, _SIZE_COVARIANCE
        )

    def update(self, box: Box) -> None:
        """Correct the estimate with a detection."""
        x, y, log_width, log_height = _measurement_of(box)
        self._centre.update(x, y, self._centre_error())
        self._size.update(log_width, log_height, _SIZE_COVARIANCE)
        self._horizon_s = HORIZON_S

    def _sides(self) -> tuple[float, float]:
        return math.exp(self._size.x), math.exp(self._size.y)

    def _centre_error(self) -> Covariance:
        width, height = self._sides()
        return (X_ERROR * width) ** 2, 0.0, (Y_ERROR * height) ** 2


def _measurement_of(box: Box) -> tuple[float, float, float, float]:
    """Return x and y of a box's centre, and the logarithms of its width and height."""
    top, left, bottom, right = box
    width, height = max(right - left, SIDE_MIN), max(bottom - top, SIDE_MIN)
    return (left + right) / 2, (top + bottom) / 2, math.log(width), math.log(height)


def _cost(estimate: ConstantVelocityFilter, x: float, y: float, error: Covariance) -> float:
    """Return twice the negative log-likelihood of a measurement. Both axes are independent.

    The logarithm keeps an uncertain estimate, which is few deviations from everything, from taking the detections of
    others.
    """
    xx, yy = estimate.covariance[0] + error[0], estimate.covariance[2] + error[2]
    distance = mahalanobis(x - estimate.x, y - estimate.y, (xx, 0.0, yy))
    return distance + math.log(xx / error[0] * yy / error[2])
