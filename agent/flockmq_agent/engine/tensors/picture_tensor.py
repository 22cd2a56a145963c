"""Gives an RGB picture the layout, the channel order and the scaling that a model's package describes."""

from __future__ import annotations

from collections.abc import Callable
from functools import lru_cache
from typing import TYPE_CHECKING, Final, NamedTuple, TypeAlias

import numpy as np

from flockmq_agent.core.interfaces.backend import Array
from flockmq_agent.engine.tensors.image_input import picture_layout

if TYPE_CHECKING:
    from flockmq_agent.core.interfaces.backend import TensorInfo

PictureAtSize: TypeAlias = Callable[[tuple[int, int]], Array]
"""Returns one picture as RGB, stretched to any height and width. It may take milliseconds, so call it in a thread."""

LUMA: Final = np.array([[0.299], [0.587], [0.114]], np.float32)
"""The fractions of red, green and blue in grey (ITU-R BT.601), as in Pillow and OpenCV."""
SCALINGS_MAX: Final = 8
"""Maximum cached scalings, of a few KB each. A device runs few versions at once."""


class Original(NamedTuple):
    """The camera frame or file that a model's picture was made from, kept to be resized for other models."""

    at_size: PictureAtSize
    size_bytes: int
    """The memory that the frame or file occupies while its reading is queued."""


def says_how_to_scale(tensor: TensorInfo) -> bool:
    """Return whether an input's pixel scaling is known: its package states it, or the input takes raw uint8."""
    return bool(tensor.pixels) or tensor.dtype == "uint8"


def resized(picture: Array, size: tuple[int, int]) -> Array:
    """Stretch a picture to a height and a width, by nearest neighbours, which needs no OpenCV."""
    if picture.shape[:2] == size:
        return picture
    rows, columns = (np.arange(size[axis]) * picture.shape[axis] // size[axis] for axis in (0, 1))
    stretched: Array = picture[np.ix_(rows, columns)]
    return stretched


@lru_cache(maxsize=SCALINGS_MAX)
def _scaling_of_row(
    pixels: tuple[tuple[float, ...], ...], width: int, channels: int
) -> list[Array]:
    """Return the mean and the deviation for a whole row. With three values each, numpy would be ten times slower."""
    return [np.full((width, channels), values, np.float32) for values in pixels]


def picture_as_input(picture: Array, tensor: TensorInfo) -> Array:
    """Return an RGB picture as the values of an input that takes pictures."""
    layout = picture_layout(tensor)
    assert layout is not None, "the caller has checked it"
    height, width, channels, channels_first = layout
    picture = resized(picture, (height, width))  # it may have been made for another version
    if channels == 1:
        picture = np.rint(picture @ LUMA).astype(np.uint8)
    elif tensor.is_bgr:
        picture = np.take(picture, (2, 1, 0), axis=2)
    if tensor.pixels:
        mean, deviation = _scaling_of_row(tensor.pixels, width, channels)
        picture = picture.astype(np.float32)
        picture -= mean
        picture /= deviation
    return (picture.transpose(2, 0, 1) if channels_first else picture).reshape(tensor.shape)
