"""Reads the size that a JPEG or PNG file declares. A small file may declare a picture that fills the memory."""

import struct
from typing import Final

FRAME_MARKERS: Final = frozenset(range(0xC0, 0xD0)) - {0xC4, 0xC8, 0xCC}
"""The JPEG segments that state the size (ITU-T T.81, table B.1)."""


def declared_pixels(data: bytes) -> int:
    """Return the number of pixels that a file declares. Raises ValueError, and struct.error if it is cut off."""
    if data.startswith(b"\x89PNG"):
        width, height = struct.unpack_from(">II", data, 16)
        return int(width * height)
    if not data.startswith(b"\xff\xd8"):
        raise ValueError(
            "is not a JPEG or PNG file; publish the file's bytes, without JSON or base64"
        )
    at = 2
    while True:
        mark, marker, length, _, height, width = struct.unpack_from(">BBHBHH", data, at)
        if mark != 0xFF or marker < 0xC0 or 0xD0 <= marker <= 0xD9 or marker == 0xFF:
            at += 1  # padding, or a marker without a segment
        elif marker in FRAME_MARKERS:
            return int(width * height)
        else:
            at += 2 + length
