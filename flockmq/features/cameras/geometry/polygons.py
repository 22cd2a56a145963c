"""Polygon geometry for zones, lines and masks, in fractions of the image as in device.toml.

A point is (x, y) from the top left corner. This module does no I/O.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import numpy as np

from flockmq_agent.world.floor.geometry import flaw_of, sides_of

if TYPE_CHECKING:
    from collections.abc import Sequence

    import numpy.typing as npt

    Point = tuple[float, float]

POINTS_MAX: Final = 32
"""Maximum points of a polygon or line. Frigate's editor produces up to about twenty. An estimate."""


def image_flaw_of(points: Sequence[Point], *, is_line: bool) -> str:
    """Return what is wrong with a zone, mask or line, and the remedy; empty if nothing."""
    for point in points:
        if not all(0 <= fraction <= 1 for fraction in point):
            return f"has the point {list(point)} outside the image; give fractions from 0 to 1, from the top left"
    return flaw_of(points, POINTS_MAX, is_line=is_line)


def pixels_inside(polygon: Sequence[Point], height: int, width: int) -> npt.NDArray[np.bool_]:
    """Return which pixels of an image have their centre in a polygon, shape (height, width)."""
    y = (np.arange(height)[:, None] + 0.5) / height
    x = (np.arange(width)[None, :] + 0.5) / width
    mask = np.zeros((height, width), np.bool_)
    for (x1, y1), (x2, y2) in sides_of(polygon):
        if y1 != y2:
            mask ^= ((y1 > y) != (y2 > y)) & (x < x1 + (y - y1) / (y2 - y1) * (x2 - x1))
    return mask
