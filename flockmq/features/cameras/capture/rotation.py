"""Turns the frames of a camera that is mounted on its side or upside down."""

from __future__ import annotations

from typing import TYPE_CHECKING

import numpy as np

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq.features.cameras.capture.reader import Opened
    from flockmq.features.cameras.frames import FrameSize, Picture
    from flockmq_agent.core.config.tables.inputs import Crop


def rotated(picture: Picture, degrees: int) -> Picture:
    """Return a view of an image that is turned clockwise by a multiple of 90 degrees."""
    return np.rot90(picture, -degrees // 90)


def crop_before_rotation(crop: Crop, degrees: int) -> Crop:
    """Return where a region of the turned image lies in the camera's own. A square in the centre stays in place."""
    if not isinstance(crop, tuple):
        return crop
    left, top, right, bottom = crop
    for _ in range(degrees // 90):
        left, top, right, bottom = top, 1 - right, bottom, 1 - left
    return left, top, right, bottom


class RotatedSource:
    """An open source with turned frames; see `Opened`. Frames are turned after they have shrunk, which costs less.

    Args:
        open_source: Opens the source, given the width and height of the frames to deliver.
        degrees: The clockwise angle, a multiple of 90.
        width: Width of the turned frames.
        height: Height of the turned frames.

    Raises:
        SourceLost: The source cannot be opened.
    """

    def __init__(
        self, open_source: Callable[[int, int], Opened], degrees: int, width: int, height: int
    ) -> None:
        self._degrees = degrees
        self._is_sideways = degrees % 180 != 0
        self._source = open_source(*((height, width) if self._is_sideways else (width, height)))
        self.period_s = self._source.period_s
        self.aspect = 1.0
        self.whole: Picture | None = None
        self.stamp_ns: int | None = None

    def grab(self) -> bool:
        """See `Opened.grab`."""
        has_frame = self._source.grab()
        self.stamp_ns = self._source.stamp_ns
        return has_frame

    def picture(self) -> Picture | None:
        """See `Opened.picture`."""
        source = self._source
        picture = source.picture()
        if picture is None:
            return None
        self.aspect = 1 / source.aspect if self._is_sideways else source.aspect
        self.whole = None if source.whole is None else rotated(source.whole, self._degrees)
        return np.ascontiguousarray(rotated(picture, self._degrees))

    def resize(self, size: FrameSize) -> None:
        """See `Opened.resize`."""
        turned = size._replace(width=size.height, height=size.width)
        self._source.resize(turned if self._is_sideways else size)

    def close(self) -> None:
        """See `Opened.close`."""
        self._source.close()
