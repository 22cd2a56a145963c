"""Bundles: the messages that an origin published in one turn on one lane, encoded once.

A relay reads the header and forwards the same bytes. Only a device that delivers the messages decodes the body. An
expired bundle is sent as its header alone, which still fills its place in the sequence. The integrity tag at the end of
the header therefore covers header and body separately (`tags.py`).

Input is untrusted: every length is checked before it is used, and any error raises `InvalidBundleError`.

Layout of the header, big-endian:

    u8  flags       bit 0: closes an earlier incarnation; bit 1: the earlier one is lost; bit 2: unicast;
                    bit 3: the body is compressed; others must be 0
    u8  lane        priority * 2 + reliable
    u16 messages    number of messages in the body
    u32 incarnation
    u64 sequence    from 1; in unicast bundles a number per destination
    u64 clock       newest hybrid clock in the body
    u32 lifetime_ms longest lifetime in the body; 0: does not expire
    u32 body_bytes
    u8  length, origin in UTF-8
    [u32 incarnation, u64 sequence]   with bit 0: the stream's last position before this incarnation
    [u8 length, destination in UTF-8] with bit 2; a unicast bundle belongs to no stream and has a reliable lane
    u16 n, n * u64  hashes of the topics on best-effort lanes; n = 0 on reliable ones
    u8  kind, u16 length, tag         integrity tag; kind 0 has length 0

The body is a msgpack array of messages, each an array of clock, flags, lifetime_ms, rank, topic and payload, and if the
message has any, MQTT 5 properties (`message.py`). It may be compressed (`compression.py`).
"""

from __future__ import annotations

import re
import struct
from typing import Final, NamedTuple

from flockmq_broker.mesh.limits import (
    BODY_BYTES_MAX,
    BUNDLE_MESSAGES_MAX,
    CLOCK_MAX,
    COMPRESS_BYTES_MIN,
    ORIGIN_BYTES_MAX,
    PACKED_BODY_BYTES_MAX,
    TAG_BYTES_MAX,
)
from flockmq_broker.mesh.wire.compression import DecompressionError, compress, decompress
from flockmq_broker.mesh.wire.message import (
    FLAG_RETAINED,
    INTEGER_MAX,
    QOS_SHIFT,
    VIA_SHIFT,
    Message,
    MessageWithProperties,
    decode_messages,
    encode_messages,
)
from flockmq_broker.mesh.wire.topic_cache import remember

__all__ = [
    "BULK_PRIORITY",
    "CONTROL_PRIORITY",
    "FLAG_RETAINED",
    "INTEGER_MAX",
    "NORMAL_PRIORITY",
    "PRIORITIES",
    "QOS_SHIFT",
    "RELIABLE",
    "START",
    "TELEMETRY_PRIORITY",
    "URGENT_PRIORITY",
    "VIA_SHIFT",
    "Header",
    "InvalidBundleError",
    "Message",
    "MessageWithProperties",
    "Position",
    "Span",
    "Stream",
    "UnicastId",
    "bundles_between",
    "decode_body",
    "decode_header",
    "encode_body",
    "encode_header",
    "estimate_body_bytes",
    "is_compressed",
    "is_device_id",
    "is_packable",
    "is_private",
    "is_unicast",
    "lane_of",
    "message_of",
    "read_body_bytes",
]

Stream = tuple[str, int]
"""(origin, lane): bundles are numbered and ordered within a stream."""

Position = tuple[int, int]
"""(incarnation, sequence): a place in a stream."""

Span = tuple[Position, Position]
"""(after, up to and including): a range of a stream."""

UnicastId = tuple[str, int, str, int]
"""(origin, incarnation, destination, number): identifies a unicast bundle."""

START: Final[Position] = (0, 0)
"""The position before the first bundle."""

CONTROL_PRIORITY: Final = 0
URGENT_PRIORITY: Final = 1
NORMAL_PRIORITY: Final = 2
TELEMETRY_PRIORITY: Final = 3
BULK_PRIORITY: Final = 4
PRIORITIES: Final = 5
"""The number of priorities. Lower ones go first, and the topic contract gives one to each class of topics."""
RELIABLE: Final = 1
"""The bit that marks a reliable lane, whose bundles are logged, repaired and delivered exactly once. Lanes
without it are best-effort."""

_FIXED: Final = struct.Struct(">BBHIQQII")
_CLOSES: Final = struct.Struct(">IQ")
_CLOSES_BIT: Final = 0x01
_LOST_BIT: Final = 0x02
_UNICAST_BIT: Final = 0x04
_COMPRESSED_BIT: Final = 0x08
TAG_HEAD: Final = struct.Struct(">BH")
"""The layout of the kind and length fields that precede a header's integrity tag."""
_BARE_END: Final = bytes(2 + 3)
"""The end of a header without topics and tag, which is the usual case in a fleet without identities."""
_DEVICE: Final = re.compile(rf"[a-z0-9-]{{1,{ORIGIN_BYTES_MAX}}}")
_PRIVATE: Final = re.compile("\0(?:\\$|(?:local|mesh)[/\0])")
"""Finds topics that never leave a device, in a string of topics with a NUL around each."""
MESSAGE_OVERHEAD_BYTES: Final = 36
"""Msgpack overhead of a message: an array and five numbers or lengths of the largest size, rounded up."""


class InvalidBundleError(ValueError):
    """Raised when bytes do not hold a valid bundle. The text says what is wrong."""


class Header(NamedTuple):
    """The header of a bundle: all that a relay needs."""

    origin: str
    lane: int
    incarnation: int
    sequence: int
    messages: int
    clock: int
    lifetime_ms: int
    body_bytes: int
    closes: Position | None = None
    """The stream's last position before this incarnation; only on sequence 1."""
    closes_lost: bool = False
    """The origin lost its stored state and does not know how its earlier incarnation ended."""
    topics: tuple[int, ...] = ()
    tag_kind: int = 0
    tag: bytes = b""
    to: str = ""
    """The destination of a unicast bundle; empty for broadcast."""
    compressed: bool = False
    """Whether the body is compressed."""

    @property
    def position(self) -> Position:
        """Return the bundle's position in its stream."""
        return (self.incarnation, self.sequence)

    @property
    def previous(self) -> Position:
        """Return the position that this bundle directly follows in its stream."""
        if self.sequence > 1:
            return (self.incarnation, self.sequence - 1)
        return self.closes or START

    @property
    def stream(self) -> Stream:
        """Return the stream the bundle belongs to."""
        return (self.origin, self.lane)

    @property
    def unicast_id(self) -> UnicastId:
        """Return the identity of a unicast bundle."""
        return (self.origin, self.incarnation, self.to, self.sequence)


def lane_of(priority: int, *, reliable: bool) -> int:
    """Return the lane of a priority (0 control to 4 bulk), reliable (QoS 1 and 2) or best-effort (QoS 0)."""
    return priority * 2 + reliable


def bundles_between(after: Position, upto: Position) -> int:
    """Return a lower bound of the number of bundles in (after, upto]. Earlier incarnations cannot be counted."""
    return max(1, upto[1] - after[1] if after[0] == upto[0] else upto[1])


def is_device_id(name: str) -> bool:
    """Return whether this is a valid device id. Ids end up in logs and tables, so no others are accepted."""
    return _DEVICE.fullmatch(name) is not None


_is_private: Final[dict[str, bool]] = {}


def is_private(topic: str) -> bool:
    """Return whether a topic never leaves its device: `local`, `mesh`, those below them, and `$` topics."""
    cached_answer = _is_private.get(topic)
    if cached_answer is not None:
        return cached_answer
    return remember(_is_private, topic, _PRIVATE.match(f"\0{topic}\0") is not None)


def message_of(
    clock: int,
    flags: int,
    lifetime_ms: int,
    rank: int,
    topic: str,
    payload: bytes,
    properties: bytes,
) -> Message:
    """Create a `MessageWithProperties`, or the smaller `Message` if there are no MQTT properties."""
    if not properties:
        return Message(clock, flags, lifetime_ms, rank, topic, payload)
    return MessageWithProperties(clock, flags, lifetime_ms, rank, topic, payload, properties)


def is_packable(body: bytes) -> bool:
    """Return whether a body is better compressed with the per-link dictionary (`packing.py`) than with plain LZ4."""
    return len(body) <= PACKED_BODY_BYTES_MAX and b"flock/v1/" in body


def estimate_body_bytes(topic: str, payload: bytes, properties: bytes) -> int:
    """Return an upper bound of the bytes that a message adds to a body."""
    topic_bytes = len(topic) if topic.isascii() else 4 * len(topic)
    return topic_bytes + len(payload) + len(properties) + MESSAGE_OVERHEAD_BYTES


def encode_body(messages: list[Message]) -> tuple[bytes, bool]:
    """Encode a bundle's body. Returns the bytes to send, and whether they are compressed."""
    body = encode_messages(messages)
    compressed = (
        compress(body) if len(body) >= COMPRESS_BYTES_MIN and not is_packable(body) else None
    )
    return (body, False) if compressed is None else (compressed, True)


def decode_body(header: Header, body: bytes) -> list[Message]:
    """Decode the messages of a bundle.

    Raises:
        InvalidBundleError: The body is damaged or contradicts the header.
    """
    try:
        messages = decode_messages(decompress(body) if header.compressed else body)
    except DecompressionError as error:
        raise InvalidBundleError(str(error)) from None
    except (ValueError, RecursionError) as error:  # includes msgspec's errors and bad UTF-8
        raise InvalidBundleError(f"body does not decode: {error}") from None
    if len(messages) != header.messages:
        raise InvalidBundleError(
            f"body has {len(messages)} messages, but its header states {header.messages}"
        )
    clock, lifetime_ms = header.clock, header.lifetime_ms
    qos_bits = 3 << QOS_SHIFT
    qos = (1 << QOS_SHIFT, 2 << QOS_SHIFT) if header.lane & RELIABLE else (0,)
    names = [""]
    for message in messages:  # in one pass: every delivered message comes through here
        names.append(message.topic)
        if (
            message.clock > clock
            or message.lifetime_ms > lifetime_ms
            or message.flags & qos_bits not in qos
        ):
            raise InvalidBundleError(
                "a message with another QoS or a later clock than its bundle, or one that outlives it"
            )
    names.append("")
    topics = "\0".join(names)
    if topics.count("\0") != len(messages) + 1 or "+" in topics or "#" in topics:
        raise InvalidBundleError("a message whose topic is a filter or contains NUL")
    # Plain searches, because regular expressions are slow in long texts.
    private = "\0$" in topics or "\0local" in topics or "\0mesh" in topics
    if private and _PRIVATE.search(topics):
        raise InvalidBundleError("a message on a topic that must not leave its device")
    return messages


def encode_header(header: Header) -> bytes:
    """Encode a header."""
    origin = header.origin.encode()
    flags = (
        (_CLOSES_BIT if header.closes else 0)
        | (_LOST_BIT if header.closes_lost else 0)
        | (_UNICAST_BIT if header.to else 0)
        | (_COMPRESSED_BIT if header.compressed else 0)
    )
    parts = [
        _FIXED.pack(
            flags,
            header.lane,
            header.messages,
            header.incarnation,
            header.sequence,
            header.clock,
            header.lifetime_ms,
            header.body_bytes,
        ),
        bytes((len(origin),)),
        origin,
    ]
    if header.closes:
        parts.append(_CLOSES.pack(*header.closes))
    if header.to:
        to = header.to.encode()
        parts += (bytes((len(to),)), to)
    if not (header.topics or header.tag_kind):
        parts.append(_BARE_END)
    else:
        parts.append(struct.pack(f">H{len(header.topics)}Q", len(header.topics), *header.topics))
        parts += (TAG_HEAD.pack(header.tag_kind, len(header.tag)), header.tag)
    return b"".join(parts)


def decode_header(data: bytes) -> Header:
    """Decode a header that fills `data` exactly.

    Raises:
        InvalidBundleError: The length is wrong, or a field is out of range.
    """
    try:
        flags, lane, messages, incarnation, sequence, clock, lifetime_ms, body_bytes = (
            _FIXED.unpack_from(data)
        )
        at = _FIXED.size
        length = data[at]
        origin = data[at + 1 : at + 1 + length].decode()
        at += 1 + length
        closes: Position | None = None
        if flags & _CLOSES_BIT:
            closes = _CLOSES.unpack_from(data, at)
            at += _CLOSES.size
        to = ""
        if flags & _UNICAST_BIT:
            to = data[at + 1 : at + 1 + data[at]].decode()
            at += 1 + data[at]
            _check_unicast(flags, lane, to)
        topics: tuple[int, ...] = ()
        tag_kind, tag = 0, b""
        if data[at:] != _BARE_END:
            (count,) = struct.unpack_from(">H", data, at)
            topics = struct.unpack_from(f">{count}Q", data, at + 2)
            at += 2 + 8 * count
            tag_kind, tag_length = TAG_HEAD.unpack_from(data, at)
            tag = data[at + TAG_HEAD.size :]
            if len(tag) != tag_length:
                raise InvalidBundleError("header length does not match its fields")
    except (struct.error, IndexError, UnicodeDecodeError):
        raise InvalidBundleError("header truncated or not UTF-8") from None
    if flags & ~(_CLOSES_BIT | _LOST_BIT | _UNICAST_BIT | _COMPRESSED_BIT):
        raise InvalidBundleError("unknown flags")
    if lane >= PRIORITIES * 2:
        raise InvalidBundleError(f"no lane {lane}")
    if not 0 < messages <= BUNDLE_MESSAGES_MAX or not incarnation or not sequence:
        raise InvalidBundleError("message count, incarnation or sequence out of range")
    if body_bytes > BODY_BYTES_MAX:
        raise InvalidBundleError(f"body of {body_bytes} bytes is over the limit")
    if (flags & (_CLOSES_BIT | _LOST_BIT) and sequence != 1) or (
        closes and closes[0] >= incarnation
    ):
        raise InvalidBundleError("closes an earlier incarnation at an invalid position")
    if not 0 < clock < CLOCK_MAX or sequence >= INTEGER_MAX:
        raise InvalidBundleError("clock or sequence out of range")
    if not is_device_id(origin) or len(tag) > TAG_BYTES_MAX or (topics and lane & 1):
        raise InvalidBundleError("origin, tag or topic hashes outside their limits")
    return Header(
        origin,
        lane,
        incarnation,
        sequence,
        messages,
        clock,
        lifetime_ms,
        body_bytes,
        closes,
        bool(flags & _LOST_BIT),
        topics,
        tag_kind,
        tag,
        to,
        bool(flags & _COMPRESSED_BIT),
    )


def is_compressed(head: bytes) -> bool:
    """Return whether a valid header says that the body is compressed, without decoding the rest."""
    return head[0] & _COMPRESSED_BIT != 0


def read_body_bytes(head: bytes) -> int:
    """Return the body length from a valid header, without decoding the rest."""
    body_bytes: int = _FIXED.unpack_from(head)[-1]
    return body_bytes


def is_unicast(head: bytes) -> bool:
    """Return whether a valid header belongs to a unicast bundle."""
    return bool(head[0] & _UNICAST_BIT)


def _check_unicast(flags: int, lane: int, to: str) -> None:
    if flags & ~_COMPRESSED_BIT != _UNICAST_BIT or not lane & RELIABLE:
        raise InvalidBundleError("unicast that closes an incarnation or is not on a kept lane")
    if not is_device_id(to):
        raise InvalidBundleError("destination outside its limits")
