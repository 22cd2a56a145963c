"""Fragmentation of large messages: cuts them into pieces, and joins the pieces again.

A piece is an already expired message in a bundle that has not expired (`tables/origin.py`). So a piece is forwarded,
but never delivered. docs/developers/protocol/large-messages.md has the format.
"""

from __future__ import annotations

import struct
from hashlib import blake2b
from typing import TYPE_CHECKING, Final, NamedTuple

import msgspec

from flockmq_broker.mesh.limits import (
    CLOCK_MAX,
    LARGE_MESSAGE_BYTES_MAX,
    MESSAGE_BYTES_MAX,
    PIECE_BYTES,
)
from flockmq_broker.mesh.wire.bundle import (
    FLAG_RETAINED,
    QOS_SHIFT,
    InvalidBundleError,
    Message,
    MessageWithProperties,
    is_compressed,
    is_private,
)
from flockmq_broker.mesh.wire.compression import decompress

if TYPE_CHECKING:
    from collections.abc import Sequence

PIECES_TOPIC: Final = "flock/v1/pieces"
REQUESTS_TOPIC: Final = "flock/v1/piece-requests"
_PIECES_TOPIC: Final = PIECES_TOPIC.encode()
_TOPIC_END: Final = 64
"""How many bytes of a body are searched for its first topic, which starts within 30 bytes, or 38 if compressed."""
_HEAD: Final = struct.Struct(">HH")
PIECES_MAX: Final = 1 - (-LARGE_MESSAGE_BYTES_MAX // PIECE_BYTES)


class Piece(NamedTuple):
    """One fragment of a message that is too large for a bundle."""

    number: int
    """The piece's index, from 0. Piece 0 holds the message without its payload."""
    total: int
    data: memoryview


class _Placeholder(MessageWithProperties, array_like=True, gc=False, frozen=True):
    """The deletion that stands in for a large retained value on devices that lack the value."""

    digest: bytes = b""
    """The digest of the value, so that the bundle's signature proves the value."""


class _RequestedValue(MessageWithProperties, array_like=True, gc=False, frozen=True):
    """A large retained value that is sent on request."""

    left_ms: int | None = None
    """Its remaining lifetime; 0 if it has expired or never does."""


class _Carrier(msgspec.Struct, array_like=True, gc=False):
    """The message that carries a piece, decoded without copying its payload."""

    clock: int
    flags: int
    lifetime_ms: int
    rank: int
    topic: str
    payload: memoryview


_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(MessageWithProperties).decode
_decode_requested: Final = msgspec.msgpack.Decoder(_RequestedValue).decode
_decode_carriers: Final = msgspec.msgpack.Decoder(list[_Carrier]).decode
_decode_placeholders: Final = msgspec.msgpack.Decoder(list[_Placeholder]).decode


def is_large(payload: bytes) -> bool:
    """Return whether a payload is too long for one bundle."""
    return len(payload) > MESSAGE_BYTES_MAX


def is_hidden(message: Message) -> bool:
    """Return whether a message is mesh-internal and never delivered. MQTT clients cannot set its 1 ms lifetime."""
    return message.lifetime_ms == 1 and message.topic in (PIECES_TOPIC, REQUESTS_TOPIC)


def seems_piece(body: bytes) -> bool:
    """Return whether a body seems to hold a large message's piece, without decoding: its topic survives compression."""
    return _PIECES_TOPIC in body[:_TOPIC_END]


def pieces_of(message: Message) -> int:
    """Return into how many pieces a message is cut."""
    return 1 - (-len(message.payload) // PIECE_BYTES)


def cut_piece(message: Message, number: int) -> bytes:
    """Return the payload of one piece: index 0 holds the message's other fields, later ones slices of its payload."""
    head = _HEAD.pack(number, pieces_of(message))
    if not number:
        return head + _encode(msgspec.structs.replace(message, payload=b""))
    end = number * PIECE_BYTES
    return b"".join([head, memoryview(message.payload)[end - PIECE_BYTES : end]])


def cut(message: Message) -> list[bytes]:
    """Return the payloads of all pieces of a message."""
    return [cut_piece(message, number) for number in range(pieces_of(message))]


def read_piece(payload: bytes | memoryview) -> Piece:
    """Read the payload of a piece.

    Raises:
        InvalidBundleError: The payload is not a valid piece.
    """
    if len(payload) <= _HEAD.size:
        raise InvalidBundleError("piece without content")
    number, total = _HEAD.unpack_from(payload)
    if not number < total <= PIECES_MAX:
        raise InvalidBundleError("piece with an invalid place or total")
    return Piece(number, total, memoryview(payload)[_HEAD.size :])


def read_pieces(bundles: Sequence[tuple[bytes, bytes]]) -> list[Piece]:
    """Read the pieces in valid bundles, given as header and body. The result refers to these bodies.

    Raises:
        InvalidBundleError: A bundle does not hold a piece.
    """
    bodies = [decompress(body) if is_compressed(head) else body for head, body in bundles]
    return [read_piece(_decode_carriers(body)[0].payload) for body in bodies]


def join(pieces: Sequence[Piece]) -> Message:
    """Return the message that was cut into these pieces.

    Raises:
        InvalidBundleError: They are not all pieces of one message, or it is invalid.
    """
    total = len(pieces)
    if [(number, of) for number, of, _ in pieces] != [(number, total) for number in range(total)]:
        raise InvalidBundleError("pieces of different messages")
    payload = b"".join([piece.data for piece in pieces[1:]])
    if not MESSAGE_BYTES_MAX < len(payload) <= LARGE_MESSAGE_BYTES_MAX:
        raise InvalidBundleError(f"large message of {len(payload)} bytes")
    try:
        rest = _decode(pieces[0].data)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise InvalidBundleError(f"large message does not decode: {error}") from None
    if any(character in rest.topic for character in "\0+#") or is_private(rest.topic):
        raise InvalidBundleError("large message on an invalid topic")
    if rest.qos > 2 or rest.clock >= CLOCK_MAX:
        raise InvalidBundleError("large message with an invalid QoS or clock")
    return msgspec.structs.replace(rest, payload=payload)


def with_left_ms(value: Message, left_ms: int) -> Message:
    """Return a large retained value whose first piece will state its remaining lifetime."""
    clock, flags, rank, topic = value.clock, value.flags, value.rank, value.topic
    return _RequestedValue(clock, flags, 0, rank, topic, value.payload, value.properties, left_ms)


def read_left_ms(first: Piece) -> int | None:
    """Return the remaining lifetime in the first piece of a valid message; None if it states no valid one."""
    try:
        left_ms = _decode_requested(first.data).left_ms
    except msgspec.DecodeError:
        return None
    return None if left_ms is None or left_ms < 0 else left_ms


def start_digest(properties: bytes) -> blake2b:
    """Start the digest of a large value. The caller adds the payload."""
    return blake2b(len(properties).to_bytes(4, "big") + properties, digest_size=32)


def digest_of(payload: bytes, properties: bytes = b"") -> bytes:
    """Return the digest of a large value."""
    digest = start_digest(properties)
    digest.update(payload)
    return digest.digest()


def placeholder(message: Message, digest: bytes) -> Message:
    """Return the placeholder for a large retained message; `digest` is empty where values need no proof."""
    clock, rank, topic = message.clock, message.rank, message.topic
    flags = 1 << QOS_SHIFT | FLAG_RETAINED
    if not digest:
        return Message(clock, flags, 0, rank, topic, b"")
    return _Placeholder(clock, flags, 0, rank, topic, b"", b"", digest)


def read_digest(body: bytes, *, compressed: bool) -> bytes:
    """Return the digest in the body of a valid bundle that has a placeholder; empty if there is none."""
    try:
        return _decode_placeholders(decompress(body) if compressed else body)[-1].digest
    except msgspec.DecodeError:  # other devices ignore the digest, so no relay has validated it
        return b""
