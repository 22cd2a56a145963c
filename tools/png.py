"""Encodes the demos' floor plans, so that the tools need no image library."""

from __future__ import annotations

import struct
import zlib
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    import numpy as np
    import numpy.typing as npt

__all__ = ["encode_png"]

_COLOUR_TYPES: Final = {2: 4, 3: 2}
"""PNG's colour types, by the number of channels: grey with opacity, and RGB."""


def encode_png(pixels: npt.NDArray[np.uint8]) -> bytes:
    """Return the PNG file of rows of pixels. The first row is the southernmost."""
    height, width, channels = pixels.shape
    lines = b"".join(b"\0" + line.tobytes() for line in pixels[::-1])
    header = struct.pack(">IIBBBBB", width, height, 8, _COLOUR_TYPES[channels], 0, 0, 0)
    chunks = (b"IHDR" + header, b"IDAT" + zlib.compress(lines, 9), b"IEND")
    return b"\x89PNG\r\n\x1a\n" + b"".join(
        struct.pack(">I", len(chunk) - 4) + chunk + struct.pack(">I", zlib.crc32(chunk))
        for chunk in chunks
    )
