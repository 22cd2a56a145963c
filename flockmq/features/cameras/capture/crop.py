"""Cuts the region that `crop` names out of a picture."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from flockmq.features.cameras.frames import Picture
    from flockmq_agent.core.config.tables.inputs import Crop


def region_of(crop: Crop | None, aspect: float) -> tuple[float, float, float, float]:
    """Return left, top, right and bottom as fractions of a picture with this ratio of width to height."""
    if crop is None:
        return 0.0, 0.0, 1.0, 1.0
    if isinstance(crop, tuple):
        return crop
    width, height = crop / max(aspect, 1), crop * min(aspect, 1)
    return (1 - width) / 2, (1 - height) / 2, (1 + width) / 2, (1 + height) / 2


def cropped(picture: Picture, crop: Crop | None, aspect: float = 0.0) -> Picture:
    """Return a view of a region, with at least one pixel. A stretched picture needs its original `aspect`."""
    height, width = picture.shape[:2]
    left, top, right, bottom = region_of(crop, aspect or width / height)
    return picture[_pixels(top, bottom, height), _pixels(left, right, width)]


def _pixels(start: float, end: float, length: int) -> slice:
    first = min(round(start * length), length - 1)
    return slice(first, max(first + 1, round(end * length)))
