"""A Kalman filter for a point that moves in a plane with nearly constant velocity.

The state is position and velocity. Its 4x4 covariance is kept as three 2x2 blocks of plain floats, so the error of a
measurement may be an ellipse in any direction. Time is in seconds; the unit of length is the caller's.

Source: the continuous white noise acceleration model (Bar-Shalom, Li and Kirubarajan 2001, section 6.2).
"""

from __future__ import annotations

Covariance = tuple[float, float, float]
"""A symmetric, positive definite 2x2 matrix as (xx, xy, yy)."""


def mahalanobis(dx: float, dy: float, covariance: Covariance) -> float:
    """Return the squared Mahalanobis distance of an offset: its squared length in standard deviations."""
    xx, xy, yy = covariance
    return (dx * dx * yy - 2 * dx * dy * xy + dy * dy * xx) / (xx * yy - xy * xy)


class ConstantVelocityFilter:
    """Estimates the position and velocity of a point from measurements of its position.

    Args:
        x: The first position.
        y: See `x`.
        covariance: The error of the first position.
        vx: The assumed velocity, per second.
        vy: See `vx`.
        velocity_variance: The variance of that velocity along each axis.
    """

    __slots__ = ("_cross", "_velocity_covariance", "covariance", "vx", "vy", "x", "y")

    def __init__(
        self,
        x: float,
        y: float,
        covariance: Covariance,
        vx: float,
        vy: float,
        velocity_variance: float,
    ) -> None:
        self.x, self.y, self.vx, self.vy = x, y, vx, vy
        self.covariance = covariance
        """The covariance of the position."""
        self._cross = (0.0, 0.0, 0.0, 0.0)
        """The covariances of x with vx, x with vy, y with vx, and y with vy."""
        self._velocity_covariance: Covariance = (velocity_variance, 0.0, velocity_variance)

    @property
    def velocity_variance(self) -> float:
        """The variance of the velocity, as the mean of both axes."""
        xx, _, yy = self._velocity_covariance
        return (xx + yy) / 2

    def predict(self, seconds: float, process_noise: float) -> None:
        """Advance the estimate in time.

        Args:
            seconds: The time that has passed; not negative.
            process_noise: By how much the variance of the velocity grows in a second, along each axis.
        """
        pxx, pxy, pyy = self.covariance
        cxx, cxy, cyx, cyy = self._cross
        vxx, vxy, vyy = self._velocity_covariance
        noise = process_noise * seconds
        self.x += seconds * self.vx
        self.y += seconds * self.vy
        self.covariance = (
            pxx + seconds * (2 * cxx + seconds * (vxx + noise / 3)),
            pxy + seconds * (cxy + cyx + seconds * vxy),
            pyy + seconds * (2 * cyy + seconds * (vyy + noise / 3)),
        )
        self._cross = (
            cxx + seconds * (vxx + noise / 2),
            cxy + seconds * vxy,
            cyx + seconds * vxy,
            cyy + seconds * (vyy + noise / 2),
        )
        self._velocity_covariance = (vxx + noise, vxy, vyy + noise)

    def update(self, x: float, y: float, covariance: Covariance) -> None:
        """Correct the estimate with a measured position, whose error is `covariance`."""
        pxx, pxy, pyy = self.covariance
        cxx, cxy, cyx, cyy = self._cross
        vxx, vxy, vyy = self._velocity_covariance
        # The innovation's covariance (s) and its inverse (i) give the gains of position (k) and velocity (g).
        sxx, sxy, syy = pxx + covariance[0], pxy + covariance[1], pyy + covariance[2]
        determinant = sxx * syy - sxy * sxy
        ixx, ixy, iyy = syy / determinant, -sxy / determinant, sxx / determinant
        kxx, kxy = pxx * ixx + pxy * ixy, pxx * ixy + pxy * iyy
        kyx, kyy = pxy * ixx + pyy * ixy, pxy * ixy + pyy * iyy
        gxx, gxy = cxx * ixx + cyx * ixy, cxx * ixy + cyx * iyy
        gyx, gyy = cxy * ixx + cyy * ixy, cxy * ixy + cyy * iyy
        dx, dy = x - self.x, y - self.y
        self.x += kxx * dx + kxy * dy
        self.y += kyx * dx + kyy * dy
        self.vx += gxx * dx + gxy * dy
        self.vy += gyx * dx + gyy * dy
        self.covariance = (
            pxx - kxx * pxx - kxy * pxy,
            pxy - kxx * pxy - kxy * pyy,
            pyy - kyx * pxy - kyy * pyy,
        )
        self._cross = (
            cxx - kxx * cxx - kxy * cyx,
            cxy - kxx * cxy - kxy * cyy,
            cyx - kyx * cxx - kyy * cyx,
            cyy - kyx * cxy - kyy * cyy,
        )
        self._velocity_covariance = (
            vxx - gxx * cxx - gxy * cyx,
            vxy - gxx * cxy - gxy * cyy,
            vyy - gyx * cxy - gyy * cyy,
        )
