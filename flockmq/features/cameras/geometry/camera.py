"""The camera model: a lens with radial distortion, at a place above a flat floor.

An image point at `x`, `y` focal lengths from the optical axis shows the ray `(x, y, 1 + b1 r² + b2 r⁴ + ...)`. Without
`bend` that is a pinhole, and with `b1 = -1/3` nearly an equidistant fisheye. Image points are fractions of the image,
so a stream may be scaled or squeezed. This module does no I/O. Sources: Fitzgibbon 2001; Scaramuzza et al. 2006.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Final, NamedTuple, TypeAlias

import numpy as np
import numpy.typing as npt

if TYPE_CHECKING:
    from flockmq_agent.contract.payloads.floor import Pose
    from flockmq_agent.core.interfaces.images import Intrinsics

Array: TypeAlias = npt.NDArray[np.float64]

NEWTON_STEPS: Final = 5
"""The steps that invert a lens with several terms. They start at the exact solution for its first term."""


class Camera(NamedTuple):
    """A calibrated camera. Its methods take arrays of any shape, with the coordinates last."""

    lens: Intrinsics
    position: Array
    """x, y and height in metres."""
    axes: Array
    """Turns a direction on the floor into the camera's right, down and ahead."""
    height_error: float = 0.0
    """The error of the height as a fraction of it. Points on the floor say little about it in a view straight down."""

    @property
    def pose(self) -> Pose:
        """x, y and heading. A camera that looks straight down is headed towards the top of its image."""
        _, down, ahead = self.axes
        x, y, _ = ahead if math.hypot(*ahead[:2]) > 0.1 else -down
        return float(self.position[0]), float(self.position[1]), math.atan2(y, x)

    def project(self, places: Array, height_m: float | Array = 0.0) -> Array:
        """Return the image points of places at a height. What the lens cannot see lands far outside the image."""
        rays = (places - self.position[:2]) @ self.axes[:, :2].T
        rays = rays + np.multiply.outer(height_m - self.position[2], self.axes[:, 2])
        off_axis, ahead, bend = rays[..., 0] ** 2 + rays[..., 1] ** 2, rays[..., 2], self.lens.bend
        root = np.sqrt(np.maximum(ahead * ahead - 4 * sum(bend[:1]) * off_axis, 0))
        scale = 2 / np.maximum(ahead + root, 1e-3)
        if len(bend) > 1:
            for _ in range(NEWTON_STEPS):
                terms = [b * (scale * scale * off_axis) ** n for n, b in enumerate(bend, 1)]
                excess = scale * ahead - 1 - sum(terms)
                slope = scale * ahead - sum(2 * n * term for n, term in enumerate(terms, 1))
                scale = scale * (1 - np.clip(excess / np.maximum(slope, 0.1), -0.5, 0.5))
            scale = np.where(abs(excess) < 0.01, scale, 1e3)
        points: Array = rays[..., :2] * scale[..., None] * self.lens.focal + self.lens.centre
        return points

    def rays(self, points: Array) -> Array:
        """Return the directions that image points show, as x, y and up."""
        rays: Array = rays_of(self.lens, points) @ np.linalg.inv(self.axes).T
        return rays

    def on_floor(self, points: Array) -> Array:
        """Return the places that image points show. Those above the horizon are kilometres away."""
        rays = self.rays(points)
        places: Array = rays[..., :2] * self.position[2] / np.maximum(-rays[..., 2:], 1e-4)
        return places + self.position[:2]

    def shows(self, places: Array) -> npt.NDArray[np.bool_]:
        """Return which places on the floor are in the image."""
        return np.asarray((abs(self.project(places) - 0.5) <= 0.5).all(axis=-1))


def rays_of(lens: Intrinsics, points: Array) -> Array:
    """Return the directions that image points show, as right, down and ahead."""
    flat = (points - lens.centre) / lens.focal
    squares = (flat * flat).sum(axis=-1, keepdims=True)
    ahead = sum((b * squares**n for n, b in enumerate(lens.bend, 1)), np.ones_like(squares))
    return np.concatenate([flat, ahead], axis=-1)


def axes_of(heading: float, tilt: float, roll: float) -> Array:
    """Return `Camera.axes` for angles in radians. A positive tilt looks down."""
    (ch, sh), (ct, st), (cr, sr) = ((math.cos(a), math.sin(a)) for a in (heading, tilt, roll))
    level = np.array([[sh, -ch, 0], [-st * ch, -st * sh, -ct], [ct * ch, ct * sh, -st]])
    axes: Array = np.array([[cr, sr, 0], [-sr, cr, 0], [0, 0, 1]]) @ level
    return axes


def turned(axes: Array, angles: Array) -> Array:
    """Return axes after small turns about each of them, in radians. Unlike `axes_of`, this has no gimbal lock."""
    result: Array = axes_of(*angles) @ _LEVEL.T @ axes
    return result


_LEVEL: Final = axes_of(0, 0, 0)
