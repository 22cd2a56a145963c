"""Reads the size that a JPEG or PNG file declares, and writes PNG files, without OpenCV."""

import struct
import zlib
from typing import Final

FRAME_MARKERS: Final = frozenset(range(0xC0, 0xD0)) - {0xC4, 0xC8, 0xCC}
"""The JPEG segments that state the size (ITU-T T.81, table B.1)."""
PNG_SIGNATURE: Final = b"\x89PNG\r\n\x1a\n"
PNG_GREY, PNG_RGB = 0, 2
"""The colour types of PNG."""


def declared_pixels(data: bytes) -> int:
    """Return the number of pixels that a file declares. Even a small one may declare enough to fill the memory.

    Raises as `declared_size` does.
    """
    width, height = declared_size(data)
    return width * height


def declared_size(data: bytes) -> tuple[int, int]:
    """Return the width and the height that a file declares.

    Raises:
        ValueError: It is no JPEG or PNG file.
        struct.error: It is cut off.
    """
    if data.startswith(b"\x89PNG"):
        width, height = struct.unpack_from(">II", data, 16)
        return width, height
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
            return width, height
        else:
            at += 2 + length


def png_size(data: bytes) -> tuple[int, int] | None:
    """Return the width and the height that a PNG file declares; None if it is cut off before them."""
    return struct.unpack_from(">II", data, 16) if len(data) >= 24 else None


def png_file(width: int, height: int, colour_type: int, compressed_rows: bytes) -> bytes:
    """Return a PNG file with 8 bits a colour. Its rows are compressed by zlib, and each begins with its filter."""
    header = struct.pack(">IIBBBBB", width, height, 8, colour_type, 0, 0, 0)
    chunks = b"IHDR" + header, b"IDAT" + compressed_rows, b"IEND"
    return PNG_SIGNATURE + b"".join(
        (len(chunk) - 4).to_bytes(4) + chunk + zlib.crc32(chunk).to_bytes(4) for chunk in chunks
    )
