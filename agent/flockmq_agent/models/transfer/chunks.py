"""Encodes and decodes the messages of a transfer: queries and replies in JSON, chunks in binary.

A device queries the service `chunks` of a neighbour. The chunks arrive on `chunk/{to}/{from}/{id}`; the id is the first
32 digits of the file's digest. Each message includes the sender's chunks as a bitmap: a bit for each chunk, the first
one in the lowest bit of the first byte. A chunk message is

    1 byte    version, 1
    2 bytes   index of the chunk, big-endian
    2 bytes   length of the bitmap
    n bytes   bitmap
    the rest  the chunk; empty if only the bitmap is sent

Malformed messages raise `ChunkInvalid`.
"""

from __future__ import annotations

import struct
from typing import Annotated, Final

import msgspec
from msgspec import Meta

from flockmq_agent.models.limits import ASK_CHUNKS_MAX, CHUNK_BYTES_MAX, CHUNKS_MAX

SERVICE: Final = "chunks"
VERSION: Final = 1
_HEAD: Final = struct.Struct(">BHH")
_BITS_BYTES_MAX: Final = (CHUNKS_MAX + 7) // 8
_Bits = Annotated[str, Meta(pattern=r"^([0-9a-f]{2})*\Z", max_length=2 * _BITS_BYTES_MAX)]
_Index = Annotated[int, Meta(ge=0, lt=CHUNKS_MAX)]
_Indices = Annotated[tuple[_Index, ...], Meta(max_length=ASK_CHUNKS_MAX)]


class ChunkInvalid(ValueError):
    """A neighbour's message is malformed."""


class ChunkQuery(msgspec.Struct, frozen=True):
    """Asks which chunks a neighbour has, and requests some."""

    sha256: Annotated[str, Meta(pattern=r"^[0-9a-f]{64}\Z")]
    """Digest of the file."""
    chunk_bytes: Annotated[int, Meta(ge=1, le=CHUNK_BYTES_MAX)]
    """Chunk size of the sender."""
    have: _Bits
    """The sender's chunks: the bitmap in hex."""
    want: _Indices = ()


class ChunkReply(msgspec.Struct, frozen=True):
    """Lists which chunks a neighbour has, and which requested ones follow."""

    have: _Bits | None = None
    """The bitmap in hex; null if this device does not know the file."""
    coming: _Indices = ()


class Chunk(msgspec.Struct, frozen=True, gc=False):
    """A chunk message."""

    index: int
    have: int
    """The sender's chunks, as a bitmap."""
    data: bytes


_decode_query: Final = msgspec.json.Decoder(ChunkQuery).decode
_decode_reply: Final = msgspec.json.Decoder(ChunkReply).decode


def transfer_id(sha256: str) -> str:
    """Return the id of a file in the topics of its chunks."""
    return sha256[:32]


def encode_bitmap(have: int, count: int) -> str:
    """Encode a bitmap of `count` chunks for JSON."""
    return have.to_bytes((count + 7) // 8, "little").hex()


def decode_bitmap(text: str, count: int) -> int:
    """Decode a bitmap from JSON. Ignore bits beyond the last chunk."""
    return int.from_bytes(bytes.fromhex(text), "little") & ((1 << count) - 1)


def decode_query(payload: bytes) -> ChunkQuery:
    """Decode a query.

    Raises:
        ChunkInvalid: The message is malformed.
    """
    try:
        return _decode_query(payload)
    except (ValueError, RecursionError) as error:
        raise ChunkInvalid(f"malformed query for chunks: {error}") from None


def decode_reply(payload: bytes) -> ChunkReply:
    """Decode a reply.

    Raises:
        ChunkInvalid: The message is malformed.
    """
    try:
        return _decode_reply(payload)
    except (ValueError, RecursionError) as error:
        raise ChunkInvalid(f"malformed reply about chunks: {error}") from None


def encode_chunk(index: int, have: int, count: int, data: bytes) -> bytes:
    """Encode a chunk message. With empty `data`, the message only announces this device's bitmap."""
    bits = have.to_bytes((count + 7) // 8, "little")
    return _HEAD.pack(VERSION, index, len(bits)) + bits + data


def decode_chunk(payload: bytes, count: int) -> Chunk:
    """Decode a chunk message for a file of `count` chunks.

    Raises:
        ChunkInvalid: The message is malformed.
    """
    if len(payload) < _HEAD.size:
        raise ChunkInvalid(f"{len(payload)} bytes are too few for a chunk")
    version, index, length = _HEAD.unpack_from(payload)
    if version != VERSION or index >= count or length != (count + 7) // 8:
        raise ChunkInvalid(f"version {version}, chunk {index} of {count}, bitmap of {length} bytes")
    end = _HEAD.size + length
    bits = payload[_HEAD.size : end]
    if len(bits) != length:
        raise ChunkInvalid("the bitmap is cut off")
    have = int.from_bytes(bits, "little") & ((1 << count) - 1)
    return Chunk(index, have, payload[end:])
