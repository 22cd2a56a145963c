"""Decodes a JPEG or PNG file from a topic. Its size is checked first, since a small file may declare a huge picture."""

from __future__ import annotations

import struct
from typing import TYPE_CHECKING, Final, cast

import cv2
import numpy as np

from flockmq_agent.sensors.camera.capture.opencv import prepared
from flockmq_agent.sensors.camera.detection.formats import ImageFit

if TYPE_CHECKING:
    from flockmq_agent.sensors.camera.capture.reader import Picture

__all__ = ["decode_picture"]

PIXELS_MAX: Final = 16_000_000
"""Maximum size of a picture: a phone's photo, which takes 48 MB when decoded."""
FRAME_MARKERS: Final = frozenset(range(0xC0, 0xD0)) - {0xC4, 0xC8, 0xCC}
"""The JPEG segments that state the size (ITU-T T.81, table B.1)."""


def decode_picture(data: bytes, size: tuple[int, int]) -> Picture:
    """Return a file's picture as RGB, stretched to a height and a width. Raises ValueError with the reason."""
    try:
        if (pixels := _pixels_in(data)) > PIXELS_MAX:
            raise ValueError(f"has {pixels:,} pixels; send at most {PIXELS_MAX:,}")
        picture = cv2.imdecode(np.frombuffer(data, np.uint8), cv2.IMREAD_COLOR)
    except (struct.error, cv2.error):
        picture = None
    if picture is None:
        raise ValueError("is a damaged picture")
    return prepared(cast("Picture", picture), size, ImageFit.STRETCHED)


def _pixels_in(data: bytes) -> int:
    """Return the number of pixels that a file declares. Raises ValueError, and struct.error if it is cut off."""
    if data.startswith(b"\x89PNG"):
        width, height = struct.unpack_from(">II", data, 16)
        return int(width * height)
    if not data.startswith(b"\xff\xd8"):
        raise ValueError("is no JPEG or PNG file; publish the file's bytes, without JSON or base64")
    at = 2
    while True:
        mark, marker, length, _, height, width = struct.unpack_from(">BBHBHH", data, at)
        if mark != 0xFF or marker < 0xC0 or 0xD0 <= marker <= 0xD9 or marker == 0xFF:
            at += 1  # padding, or a marker without a segment
        elif marker in FRAME_MARKERS:
            return int(width * height)
        else:
            at += 2 + length
