"""Places pictures in the input of a detection model, and finds its boxes in them again. Pure."""

from __future__ import annotations

from math import floor
from typing import TYPE_CHECKING, Final

import numpy as np

from flockmq_agent.inference.engine.tensors.detection_outputs import BOX
from flockmq_agent.sensors.camera.detection.formats import Placing
from flockmq_agent.sensors.camera.geometry.polygons import inside

if TYPE_CHECKING:
    from collections.abc import Sequence

    import numpy.typing as npt

    from flockmq_agent.core.interfaces.backend import FloatArray
    from flockmq_agent.sensors.camera.geometry.polygons import Point

    Picture = npt.NDArray[np.uint8]
    Size = tuple[int, int]

__all__ = ["Masks", "fitted", "place", "resized", "take_back"]

GREY: Final = 114
"""Fills what a picture leaves free. The YOLOs were trained with it."""
ALMOST_WHOLE: Final = 1e-6
"""Keeps a length that computes to 415.9999999 from losing a pixel."""


def fitted(size: Size, room: Size, placing: Placing) -> Size:
    """Return height and width of a placed picture.

    Args:
        size: Height and width before.
        placing: How it fills the model's picture.
        room: Height and width of the model's picture.
    """
    if placing.distorts:
        return room
    ratio = min(room[0] / size[0], room[1] / size[1])
    exact = (size[0] * ratio, size[1] * ratio)
    if placing is Placing.TOP_LEFT:  # YOLOX drops fractions, the others round
        height, width = (floor(length + ALMOST_WHOLE) for length in exact)
    else:
        height, width = (round(length) for length in exact)
    return min(max(1, height), room[0]), min(max(1, width), room[1])


def resized(picture: Picture, size: Size) -> Picture:
    """Return a picture of another size. Sources deliver the right one, unless two models differ in it."""
    if picture.shape[:2] == size:
        return picture
    height, width = size
    rows = np.arange(height) * picture.shape[0] // height
    columns = np.arange(width) * picture.shape[1] // width
    return picture[np.ix_(rows, columns)]


def place(picture: Picture, placing: Placing, into: Picture) -> None:
    """Write a picture into a model's, both of shape (height, width, 3), as its format wants it."""
    room = (into.shape[0], into.shape[1])
    if placing.distorts:
        into[...] = resized(picture, room)
        return
    top, left, height, width = _where((picture.shape[0], picture.shape[1]), placing, room)
    covered = into[top : top + height, left : left + width]
    if covered.shape != into.shape:
        into[...] = GREY
    covered[...] = resized(picture, (height, width))


def take_back(rows: FloatArray, size: Size, aspect: float, placing: Placing, room: Size) -> None:
    """Convert the boxes of rows from shares of the model's picture to shares of the placed one.

    Args:
        rows: As `agent.infer.detection` describes them; changed in place.
        size: Height and width of the placed picture.
        aspect: Its width as a share of its height before it was resized.
        placing: How it was placed.
        room: Height and width of the model's picture.
    """
    if not placing.distorts:
        top, left, height, width = _where(size, placing, room)
        covered: tuple[float, float] = (height, width)
        if placing is Placing.TOP_LEFT:  # the fractions that YOLOX dropped count in its boxes
            covered = (min(room[0], room[1] / aspect), min(room[1], room[0] * aspect))
        boxes = rows[:, BOX]
        boxes *= np.array((*room, *room), np.float32)
        boxes -= np.array((top, left, top, left), np.float32)
        boxes /= np.array((*covered, *covered), np.float32)


def _where(size: Size, placing: Placing, room: Size) -> tuple[int, int, int, int]:
    """Return top, left, height and width of a placed picture."""
    height, width = fitted(size, room, placing)
    if placing is Placing.TOP_LEFT:
        return 0, 0, height, width
    return (room[0] - height) // 2, (room[1] - width) // 2, height, width


class Masks:
    """Makes parts of pictures black.

    Args:
        polygons: The parts, in shares of the picture.
    """

    def __init__(self, polygons: Sequence[Sequence[Point]]) -> None:
        self._polygons = polygons
        self._kept: Picture = np.ones((0, 0, 3), np.uint8)
        """1 for each value that is shown, of pictures of the last size."""

    def apply(self, picture: Picture) -> Picture:
        """Return a picture, of shape (height, width, 3), with these parts black."""
        if not self._polygons:
            return picture
        if self._kept.shape[:2] != picture.shape[:2]:
            hidden = [inside(each, *picture.shape[:2]) for each in self._polygons]
            shown = (~np.logical_or.reduce(hidden)).astype(np.uint8)
            self._kept = np.repeat(shown[..., None], 3, axis=2)
        return picture * self._kept
