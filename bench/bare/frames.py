"""Frames between two bare programs: numbered, so that none is handled twice, and with a checksum."""

from __future__ import annotations

import asyncio
import sys
from struct import Struct
from typing import TYPE_CHECKING, Final
from zlib import crc32

if TYPE_CHECKING:
    from collections.abc import Callable

__all__ = ["FrameReader", "encode_frame"]

_HEAD: Final = Struct(">IIQ")
"""Length and checksum of the body, and the number of the frame."""


def encode_frame(number: int, body: bytes) -> bytes:
    """Encode a frame."""
    return _HEAD.pack(len(body), crc32(body), number) + body


class FrameReader(asyncio.Protocol):
    """Reads frames from a connection. Calls `handle` with the number, body and bytes of each new frame."""

    def __init__(self, handle: Callable[[int, bytes, bytes], None]) -> None:
        self._handle = handle
        self._rest = b""
        self._last = 0

    def data_received(self, data: bytes) -> None:
        """Handle complete frames."""
        data = self._rest + data
        at, head = 0, _HEAD.size
        while len(data) >= at + head:
            length, checksum, number = _HEAD.unpack_from(data, at)
            end = at + head + length
            if len(data) < end:
                break
            body = data[at + head : end]
            if crc32(body) != checksum:
                sys.exit("a damaged frame")
            if number > self._last:
                self._last = number
                self._handle(number, body, data[at:end])
            at = end
        self._rest = data[at:]
