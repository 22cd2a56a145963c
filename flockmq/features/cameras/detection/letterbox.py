"""Letterboxing and masking: fits images into a detector's input, and maps its boxes back. Does no I/O."""

from __future__ import annotations

from math import floor
from typing import TYPE_CHECKING, Final

import numpy as np

from flockmq.features.cameras.frames import ImageFit
from flockmq.features.cameras.geometry.polygons import pixels_inside
from flockmq_agent.engine.detection_outputs import BOX
from flockmq_agent.engine.tensors.picture_tensor import resized

if TYPE_CHECKING:
    from collections.abc import Sequence

    import numpy.typing as npt

    from flockmq.features.cameras.frames import Frame, FrameSize
    from flockmq.features.cameras.geometry.polygons import Point
    from flockmq_agent.core.interfaces.backend import FloatArray

    Picture = npt.NDArray[np.uint8]
    Size = tuple[int, int]

GREY: Final = 114
"""The padding value, with which the YOLOs were trained."""
ALMOST_WHOLE: Final = 1e-6
"""Added before rounding down, so that a length that computes to 415.9999999 does not lose a pixel."""


def fitted(size: Size, input_size: Size, placing: ImageFit) -> Size:
    """Return the height and width of an image after it has been fitted into a model's input.

    Args:
        size: The image's original height and width.
        placing: How the image is fitted.
        input_size: Height and width of the model's input.
    """
    if placing.distorts:
        return input_size
    ratio = min(input_size[0] / size[0], input_size[1] / size[1])
    exact = (size[0] * ratio, size[1] * ratio)
    if placing is ImageFit.TOP_LEFT:  # YOLOX truncates, the others round
        height, width = (floor(length + ALMOST_WHOLE) for length in exact)
    else:
        height, width = (round(length) for length in exact)
    return min(max(1, height), input_size[0]), min(max(1, width), input_size[1])


def refitted(frame: Frame, size: FrameSize | None) -> Frame:
    """Return a frame with the proportions that a model wants, if it was taken for another version of the model."""
    if size is None or size == frame.size:
        return frame
    original = (size.height, round(size.height * frame.aspect))
    sides = fitted(original, (size.height, size.width), size.placing)
    return frame._replace(picture=resized(frame.picture, sides))


def place(picture: Picture, placing: ImageFit, into: Picture) -> None:
    """Fit an image into a model's input buffer, both of shape (height, width, 3), padding it if needed."""
    input_size = (into.shape[0], into.shape[1])
    if placing.distorts:
        into[...] = resized(picture, input_size)
        return
    top, left, height, width = _placement((picture.shape[0], picture.shape[1]), placing, input_size)
    covered = into[top : top + height, left : left + width]
    if covered.shape != into.shape:
        into[...] = GREY
    covered[...] = resized(picture, (height, width))


def unpad_boxes(
    rows: FloatArray, size: Size, aspect: float, placing: ImageFit, input_size: Size
) -> None:
    """Convert the boxes in `rows` from fractions of the model's input to fractions of the image, without padding.

    Args:
        rows: As `detection_outputs.py` describes them; changed in place.
        size: Height and width of the image that was placed.
        aspect: The image's aspect ratio (width / height) before it was resized.
        placing: How the image was fitted.
        input_size: Height and width of the model's input.
    """
    if not placing.distorts:
        top, left, height, width = _placement(size, placing, input_size)
        covered: tuple[float, float] = (height, width)
        if placing is ImageFit.TOP_LEFT:  # YOLOX's boxes refer to the size before truncation
            covered = (
                min(input_size[0], input_size[1] / aspect),
                min(input_size[1], input_size[0] * aspect),
            )
        boxes = rows[:, BOX]
        boxes *= np.array((*input_size, *input_size), np.float32)
        boxes -= np.array((top, left, top, left), np.float32)
        boxes /= np.array((*covered, *covered), np.float32)


def _placement(size: Size, placing: ImageFit, input_size: Size) -> tuple[int, int, int, int]:
    """Return top, left, height and width of an image within the model's input."""
    height, width = fitted(size, input_size, placing)
    if placing is ImageFit.TOP_LEFT:
        return 0, 0, height, width
    return (input_size[0] - height) // 2, (input_size[1] - width) // 2, height, width


class Masks:
    """Blacks out regions of images.

    Args:
        polygons: The regions, in fractions of the image.
    """

    def __init__(self, polygons: Sequence[Sequence[Point]]) -> None:
        self._polygons = polygons
        self._mask: Picture = np.ones((0, 0, 3), np.uint8)
        """The cached mask for the most recent image size: 1 for each visible value."""

    def apply(self, picture: Picture) -> Picture:
        """Return an image, of shape (height, width, 3), with the masked regions black."""
        if not self._polygons:
            return picture
        if self._mask.shape[:2] != picture.shape[:2]:
            hidden = [pixels_inside(polygon, *picture.shape[:2]) for polygon in self._polygons]
            shown = (~np.logical_or.reduce(hidden)).astype(np.uint8)
            self._mask = np.repeat(shown[..., None], 3, axis=2)
        return picture * self._mask
