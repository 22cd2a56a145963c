"""Reads a few frames from all over a film, in a time that does not depend on its length. Needs OpenCV."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, cast

import cv2

from flockmq.features.cameras.capture.opencv import open_capture
from flockmq.features.cameras.capture.reader import SourceLost
from flockmq.features.cameras.capture.source import Source, SourceKind

if TYPE_CHECKING:
    from collections.abc import Generator
    from pathlib import Path

    from flockmq.features.cameras.frames import Picture

PARTS: Final = (8, 2, 13, 5, 10, 0, 15, 6, 11, 3, 9, 1, 14, 4, 12, 7)
"""The sixteenths of a film, in an order in which the first few already cover it."""


def spread_frames(film: Path) -> Generator[Picture, None, None]:
    """Yield up to 16 frames as BGR; the first ones if the film does not state its length, as with raw H.264.

    Raises:
        SourceLost: The film cannot be opened, or has no frame.
    """
    capture = open_capture(Source(SourceKind.FILE, str(film.absolute()), str(film)), threads=1)
    try:
        count = capture.get(cv2.CAP_PROP_FRAME_COUNT)
        positions = dict.fromkeys(int((part + 0.5) * count / len(PARTS)) for part in PARTS)
        has_frame = False
        for position in positions if count >= 1 else (None for _ in PARTS):
            if position is not None:
                capture.set(cv2.CAP_PROP_POS_FRAMES, position)
            is_whole, picture = capture.retrieve() if capture.grab() else (False, None)
            if is_whole:
                has_frame = True
                yield cast("Picture", picture)
        if not has_frame:
            raise SourceLost("it delivers no frames")
    finally:
        capture.release()
