"""Plays a JPEG or PNG file as a film of one frame.

FFmpeg could read it too, but ignores the EXIF tag by which a phone says how its photo is to be turned.
"""

from __future__ import annotations

import struct
from typing import TYPE_CHECKING, Final, cast

import cv2
import numpy as np

from flockmq.features.cameras.capture.reader import SourceLost
from flockmq_agent.engine.tensors.picture_files import declared_pixels

if TYPE_CHECKING:
    from pathlib import Path

    from flockmq.features.cameras.frames import Picture

PHOTO_BYTES_MAX: Final = 64 * 1024 * 1024
"""Maximum size of a photo: more than any camera's JPEG."""
JPEG, PNG = b"\xff\xd8\xff", b"\x89PNG"
HEIC: Final = (b"ftypheic", b"ftypheix", b"ftypmif1")
"""Follows the first four bytes of an iPhone's photo. FFmpeg would give only one of its tiles."""
REDUCTIONS: Final[dict[int, int]] = {
    1: cv2.IMREAD_COLOR,
    2: cv2.IMREAD_REDUCED_COLOR_2,
    4: cv2.IMREAD_REDUCED_COLOR_4,
    8: cv2.IMREAD_REDUCED_COLOR_8,
}
"""The flags with which OpenCV divides both sides. A JPEG then needs no memory for its full size."""
PNG_REDUCTION_MAX: Final = 2
"""A PNG file is decoded whole before it shrinks. Four times 4K takes 100 MB."""


class PhotoCapture:
    """A photo, with those methods of `cv2.VideoCapture` that read and rewind a film."""

    def __init__(self, picture: Picture) -> None:
        self._picture = picture
        self._is_at_start = True

    def grab(self) -> bool:
        """Return whether the one frame is still to come."""
        has_frame, self._is_at_start = self._is_at_start, False
        return has_frame

    def retrieve(self, image: Picture | None = None) -> tuple[bool, Picture]:
        """Return True and a copy of the photo, in the memory of an earlier copy if that is given."""
        if image is None:
            return True, self._picture.copy()
        np.copyto(image, self._picture)
        return True, image

    def get(self, name: int) -> float:
        """Return 0, which means that a property is unknown."""
        del name
        return 0.0

    def set(self, name: int, value: float) -> bool:
        """Go back to the frame, and return whether that was asked for."""
        self._is_at_start = (name, value) == (cv2.CAP_PROP_POS_FRAMES, 0)
        return self._is_at_start

    def release(self) -> None:
        """Do nothing, since no file is open."""


def open_photo(path: Path, pixels_max: int) -> PhotoCapture | None:
    """Open a photo upright, and shrunk to at most so many pixels. Return None if the file is no photo.

    Raises:
        SourceLost: The photo is damaged, too large, or in a format that OpenCV lacks.
        OSError: The file cannot be read.
    """
    with path.open("rb") as file:
        data = file.read(12)
        if data[4:] in HEIC:
            raise SourceLost("it is a HEIC photo, which OpenCV cannot read; export it as JPEG")
        if not data.startswith((JPEG, PNG)):
            return None
        data += file.read(PHOTO_BYTES_MAX)
    if _is_animated(data):
        return None
    try:
        flag = _reduction(declared_pixels(data), pixels_max, is_png=data.startswith(PNG))
        picture = cv2.imdecode(np.frombuffer(data, np.uint8), flag)
    except (struct.error, cv2.error):
        picture = None
    if picture is None:
        raise SourceLost("it is an incomplete or damaged photo")
    return PhotoCapture(cast("Picture", picture))


def _is_animated(data: bytes) -> bool:
    """Return whether a file is an animated PNG, or MJPEG, in which one JPEG follows another."""
    if data.startswith(PNG):
        return b"acTL" in data.partition(b"IDAT")[0]
    # A phone appends further JPEGs too, such as the gain map of HDR, but lists them in a segment of CIPA DC-007.
    first, end, _ = data.partition(b"\xff\xd9" + JPEG)
    return bool(end) and b"MPF\0" not in first


def _reduction(pixels: int, pixels_max: int, *, is_png: bool) -> int:
    """Return the flag with which a photo is decoded to at most `pixels_max`. Raises SourceLost."""
    limit = pixels_max * (PNG_REDUCTION_MAX if is_png else max(REDUCTIONS)) ** 2
    if pixels > limit:
        raise SourceLost(f"it has {pixels} pixels; the limit is {limit}")
    return next(flag for factor, flag in REDUCTIONS.items() if pixels <= pixels_max * factor**2)
