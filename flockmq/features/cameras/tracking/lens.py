"""Estimates the direction and distance of an object from its bounding box.

The image is cut into vertical strips of equal width, one for each name in `approaches`; an object is in the strip that
contains the centre of its box. The distance follows from the box's height and the pinhole camera model: an object of
`h` metres that fills the fraction `b` of an image with the vertical angle `view` is `h / (2 tan(view / 2) b)` away.

The camera must look horizontally and show the whole object: an object that is cut off by the edge looks smaller, so it
is nearer than estimated. This module does no I/O.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from flockmq.features.cameras.geometry.overlaps import Box

DISTANCE_M_MAX: Final = 10_000.0
"""Maximum distance: the limit of the topic contract."""
HEIGHT_M: Final = 1.5
"""Default height of an object whose kind has none configured: between a car and a person."""


class Lens:
    """The geometry of one camera.

    Args:
        view_deg: Vertical angle of view.
        heights_m: Height of each kind of object.
        approaches: Names of the strips, from left to right; at least one.
    """

    def __init__(
        self, view_deg: float, heights_m: Mapping[str, float], approaches: Sequence[str]
    ) -> None:
        self._spread = 2 * math.tan(math.radians(view_deg) / 2)
        self._heights_m = heights_m
        self._approaches = approaches

    @property
    def strips(self) -> int:
        """The number of strips."""
        return len(self._approaches)

    def strip(self, box: Box) -> int:
        """Return the number of the strip that a box is in, from the left."""
        _, left, _, right = box
        strips = len(self._approaches)
        return min(int((left + right) / 2 * strips), strips - 1)

    def approach(self, box: Box) -> str:
        """Return the name of the strip that a box is in."""
        return self._approaches[self.strip(box)]

    def distance_m(self, kind: str, box: Box) -> float:
        """Return the estimated distance."""
        top, _, bottom, _ = box
        height_m = self._heights_m.get(kind, HEIGHT_M)
        seen = self._spread * (bottom - top)
        return min(height_m / seen, DISTANCE_M_MAX) if seen > 0 else DISTANCE_M_MAX

    def place_m(self, kind: str, box: Box, aspect: float) -> tuple[float, float]:
        """Return an object's offset to the right of the optical axis and its distance ahead, in metres.

        Args:
            kind: The object's kind.
            box: The object's bounding box.
            aspect: Aspect ratio (width / height) of the camera's frames.
        """
        _, left, _, right = box
        ahead_m = self.distance_m(kind, box)
        return ((left + right) / 2 - 0.5) * aspect * self._spread * ahead_m, ahead_m
