"""A simulated camera, which shares no code with the product's model."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Final, NamedTuple

import numpy as np

if TYPE_CHECKING:
    import numpy.typing as npt

__all__ = ["ASPECT", "Optics"]

ASPECT: Final = 16 / 9


class Optics(NamedTuple):
    """A camera above the origin that looks along x. A bent lens is equidistant, as one of 2.8 mm nearly is."""

    height_m: float = 3.0
    tilt_deg: float = 30.0
    is_bent: bool = False
    view_deg: float = 102.0

    def points(self, places: npt.ArrayLike) -> npt.NDArray[np.float64]:
        """Return where rows of x, y and z are in the image, in shares."""
        sin, cos = math.sin(math.radians(self.tilt_deg)), math.cos(math.radians(self.tilt_deg))
        rays = (np.array(places, float) - (0, 0, self.height_m)) @ np.array(
            [(0, -1, 0), (-sin, 0, -cos), (cos, 0, -sin)]
        ).T
        flat, half = rays[:, :2] / np.maximum(rays[:, 2:], 1e-3), math.radians(self.view_deg / 2)
        radius = np.hypot(*flat.T)[:, None] + 1e-9
        flat *= np.arctan(radius) / radius / half if self.is_bent else 1 / math.tan(half)
        return np.asarray(0.5 + flat * (0.5, 0.5 * ASPECT))

    def ground(self) -> npt.NDArray[np.float64]:
        """Return point pairs for the ground in view within 10 m, half a metre apart."""
        steps = np.arange(-10, 10, 0.5)
        places = np.array([(x, y, 0) for x in steps for y in steps if math.hypot(x, y) <= 10])
        pairs = np.hstack([self.points(places), places[:, :2]])
        return np.asarray(pairs[abs(pairs[:, :2] - 0.5).max(axis=1) < 0.48])

    def pairs(self, count: int, first: int = 0) -> npt.NDArray[np.float64]:
        """Return point pairs that are far apart in the image."""
        ground, chosen = self.ground(), [first]
        while len(chosen) < count:
            chosen.append(
                int(
                    np.linalg.norm(ground[:, None, :2] - ground[chosen, :2], axis=-1)
                    .min(axis=1)
                    .argmax()
                )
            )
        return ground[chosen]

    def box(
        self, x: float, y: float, posture: str = "upright", facing: float = 0.0
    ) -> tuple[float, float, float, float]:
        """Return top, left, bottom and right of a body, cut to the image."""
        around = np.linspace(0, math.tau, 16, endpoint=False)
        outline = []
        for z, depth, width in _BODIES[posture]:
            ring = (
                complex(x, y)
                + (depth * np.cos(around) + 1j * width * np.sin(around)) * np.exp(1j * facing) / 2
            )
            outline += [(each.real, each.imag, z) for each in ring]
        points = self.points(outline).clip(0, 1)
        (left, top), (right, bottom) = points.min(axis=0).tolist(), points.max(axis=0).tolist()
        return top, left, bottom, right


_BODIES: Final = {
    "upright": ((0, 0.35, 0.28), (0.9, 0.28, 0.5), (1.45, 0.26, 0.48), (1.75, 0.16, 0.14)),
    "short": ((0, 0.26, 0.2), (1.05, 0.2, 0.36), (1.3, 0.15, 0.13)),
    "crouching": ((0, 0.5, 0.45), (0.6, 0.65, 0.55), (1.0, 0.2, 0.2)),
    "lying": ((0, 1.75, 0.55), (0.28, 1.6, 0.45)),
    "hidden": ((0.9, 0.28, 0.5), (1.45, 0.26, 0.48), (1.75, 0.16, 0.14)),
    "robot": ((0, 0.7, 0.6), (0.5, 0.7, 0.6)),
}
"""By posture: the height, depth and width of elliptic sections, in metres."""
