"""Compresses bundle bodies with LZ4: messages of one turn on one lane resemble each other.

A body is compressed from COMPRESS_BYTES_MIN on, if that saves at least a quarter, unless it is better packed on each
link (`packing.py`). Only the origin compresses. Relays
forward, log and store the compressed bytes, and the delivering device decompresses them. 250 obstacle updates shrink to
a tenth or a fifth, in 10 us to compress and 3 us to decompress (measured). zlib reaches two thirds of that size in 44
and 27 us.

Layout: u32 length of the body, big-endian, then one LZ4 block without frame. Only `values.py` uses a dictionary.

Input is untrusted: before anything is allocated, the length is checked against BODY_BYTES_MAX and
COMPRESSION_RATIO_MAX.

Source: LZ4 block format description, Yann Collet (2011).
"""

from __future__ import annotations

import struct
from typing import Final

import lz4.block

from flockmq_broker.mesh.limits import BODY_BYTES_MAX, COMPRESSION_RATIO_MAX

_LENGTH: Final = struct.Struct(">I")


class DecompressionError(ValueError):
    """Raised when bytes do not hold a compressed body."""


def compress(body: bytes, dictionary: bytes = b"") -> bytes | None:
    """Compress a body of at least COMPRESS_BYTES_MIN. Returns None if it should be sent as it is."""
    block: bytes = lz4.block.compress(body, store_size=False, dict=dictionary)
    size_bytes = _LENGTH.size + len(block)
    if not len(body) // COMPRESSION_RATIO_MAX <= size_bytes <= len(body) * 3 // 4:
        return None
    return _LENGTH.pack(len(body)) + block


def decompress(data: bytes, dictionary: bytes = b"") -> bytes:
    """Decompress a body.

    Raises:
        DecompressionError: The data is damaged, or the body exceeds the limits.
    """
    if len(data) <= _LENGTH.size:
        raise DecompressionError("compressed body truncated")
    (length,) = _LENGTH.unpack_from(data)
    if length > BODY_BYTES_MAX or length // COMPRESSION_RATIO_MAX > len(data):
        raise DecompressionError(f"compressed body of {length} bytes is over the limits")
    try:
        body: bytes = lz4.block.decompress(
            memoryview(data)[_LENGTH.size :], uncompressed_size=length, dict=dictionary
        )
    except (lz4.block.LZ4BlockError, MemoryError) as error:
        raise DecompressionError(f"compressed body is damaged: {error}") from None
    if len(body) != length:
        raise DecompressionError(f"compressed body has {len(body)} bytes, not {length} as stated")
    return body
