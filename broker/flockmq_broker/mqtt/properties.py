"""Encodes and parses the properties of MQTT 5 packets.

The properties that a PUBLISH or a will passes on to subscribers stay encoded from end to end: they are checked once,
when a client sends them, and then copied. The message expiry interval is put first, so that the time that a message has
waited can be subtracted in place.

On failure: `MalformedPacket` with the reason code of section 4.13. Source: MQTT 5.0 (OASIS), section 2.2.2.
"""

from collections.abc import Container, Iterable
from functools import lru_cache
from typing import Final, NamedTuple

from flockmq_broker.base.errors import MalformedPacket
from flockmq_broker.mqtt.reason_codes import PROTOCOL_ERROR, TOPIC_ALIAS_INVALID

PAYLOAD_FORMAT: Final = 0x01
MESSAGE_EXPIRY: Final = 0x02
CONTENT_TYPE: Final = 0x03
RESPONSE_TOPIC: Final = 0x08
CORRELATION_DATA: Final = 0x09
SUBSCRIPTION_ID: Final = 0x0B
SESSION_EXPIRY: Final = 0x11
ASSIGNED_CLIENT_ID: Final = 0x12
SERVER_KEEP_ALIVE: Final = 0x13
AUTHENTICATION_METHOD: Final = 0x15
AUTHENTICATION_DATA: Final = 0x16
REQUEST_PROBLEM_INFORMATION: Final = 0x17
WILL_DELAY: Final = 0x18
REQUEST_RESPONSE_INFORMATION: Final = 0x19
RESPONSE_INFORMATION: Final = 0x1A
SERVER_REFERENCE: Final = 0x1C
REASON_STRING: Final = 0x1F
RECEIVE_MAXIMUM: Final = 0x21
TOPIC_ALIAS_MAXIMUM: Final = 0x22
TOPIC_ALIAS: Final = 0x23
MAXIMUM_QOS: Final = 0x24
RETAIN_AVAILABLE: Final = 0x25
USER_PROPERTY: Final = 0x26
MAXIMUM_PACKET_SIZE: Final = 0x27
WILDCARD_SUBSCRIPTION_AVAILABLE: Final = 0x28
SUBSCRIPTION_ID_AVAILABLE: Final = 0x29
SHARED_SUBSCRIPTION_AVAILABLE: Final = 0x2A

_VARIABLE: Final = 0
_STRING: Final = -1
_BINARY: Final = -2
_PAIR: Final = -3
_TYPES: Final = {
    PAYLOAD_FORMAT: 1,
    MESSAGE_EXPIRY: 4,
    CONTENT_TYPE: _STRING,
    RESPONSE_TOPIC: _STRING,
    CORRELATION_DATA: _BINARY,
    SUBSCRIPTION_ID: _VARIABLE,
    SESSION_EXPIRY: 4,
    ASSIGNED_CLIENT_ID: _STRING,
    SERVER_KEEP_ALIVE: 2,
    AUTHENTICATION_METHOD: _STRING,
    AUTHENTICATION_DATA: _BINARY,
    REQUEST_PROBLEM_INFORMATION: 1,
    WILL_DELAY: 4,
    REQUEST_RESPONSE_INFORMATION: 1,
    RESPONSE_INFORMATION: _STRING,
    SERVER_REFERENCE: _STRING,
    REASON_STRING: _STRING,
    RECEIVE_MAXIMUM: 2,
    TOPIC_ALIAS_MAXIMUM: 2,
    TOPIC_ALIAS: 2,
    MAXIMUM_QOS: 1,
    RETAIN_AVAILABLE: 1,
    USER_PROPERTY: _PAIR,
    MAXIMUM_PACKET_SIZE: 4,
    WILDCARD_SUBSCRIPTION_AVAILABLE: 1,
    SUBSCRIPTION_ID_AVAILABLE: 1,
    SHARED_SUBSCRIPTION_AVAILABLE: 1,
}
"""The type of each property: a number of this many bytes, or one of the types above."""

_BOOLEANS: Final = {PAYLOAD_FORMAT, REQUEST_PROBLEM_INFORMATION, REQUEST_RESPONSE_INFORMATION}
_NOT_ZERO: Final = {SUBSCRIPTION_ID, RECEIVE_MAXIMUM, MAXIMUM_PACKET_SIZE}

OF_MESSAGE: Final = frozenset(
    {PAYLOAD_FORMAT, MESSAGE_EXPIRY, CONTENT_TYPE, RESPONSE_TOPIC, CORRELATION_DATA, USER_PROPERTY}
)
"""The properties of a message that are forwarded to subscribers."""

_CACHED_BYTES_MAX: Final = 256
"""The longest property block that is cached. Longer ones are parsed each time."""

Value = int | str | bytes


class _CachedBlock(NamedTuple):
    """A validated property block, with masks that recognise blocks which differ only in user property texts."""

    block: bytes
    texts: int
    """An integer with 1 in each byte that belongs to the text of a user property, and 0 in the other bytes."""
    mask: int
    """The highest bit of each text byte, and all bits of the other bytes."""
    masked: int
    """The block without its texts, for comparison."""


_block_cache: Final[dict[int, _CachedBlock]] = {}
"""The last validated block of each length. A publisher's messages mostly differ only in texts such as a trace id."""


@lru_cache(maxsize=1024)
def encode_variable(count: int) -> bytes:
    """Encode a variable byte integer, 0 to 268,435,455, in one to four bytes."""
    if count < 128:
        return bytes((count,))
    if count < 16_384:
        return bytes((count & 127 | 128, count >> 7))
    if count < 2_097_152:
        return bytes((count & 127 | 128, count >> 7 & 127 | 128, count >> 14))
    return bytes((count & 127 | 128, count >> 7 & 127 | 128, count >> 14 & 127 | 128, count >> 21))


def decode_variable(data: bytes, at: int) -> tuple[int, int]:
    """Decode a variable byte integer. Returns it, and where it ends.

    Raises:
        MalformedPacket: It is incomplete, too long, or longer than necessary.
    """
    number = 0
    for index in range(4):
        if at + index >= len(data):
            raise MalformedPacket("an incomplete number")
        byte = data[at + index]
        number |= (byte & 127) << 7 * index
        if byte < 128:
            if not byte and index:
                raise MalformedPacket("a number that is longer than necessary")
            return number, at + index + 1
    raise MalformedPacket("a number of more than four bytes")


def take_block(data: bytes, at: int) -> tuple[bytes, int]:
    """Return the properties that start at `at`, without their length, and where they end.

    Raises:
        MalformedPacket: They are longer than the packet.
    """
    if at < len(data) and not data[at]:  # none, as in most packets
        return b"", at + 1
    length, at = decode_variable(data, at)
    if at + length > len(data):
        raise MalformedPacket("properties that are longer than their packet")
    return data[at : at + length], at + length


def with_length(block: bytes) -> bytes:
    """Prefix encoded properties with their length."""
    return encode_variable(len(block)) + block


def encode_properties(values: Iterable[tuple[int, Value]]) -> bytes:
    """Encode properties, with their length."""
    parts = bytearray()
    for identifier, value in values:
        parts.append(identifier)
        kind = _TYPES[identifier]
        if isinstance(value, int):
            parts += value.to_bytes(kind, "big") if kind else encode_variable(value)
        else:
            data = value.encode() if isinstance(value, str) else value
            parts += len(data).to_bytes(2, "big") + data
    return with_length(bytes(parts))


def parse_properties(block: bytes, allowed: Container[int]) -> dict[int, Value]:
    """Parse the properties of a packet other than PUBLISH. User properties are checked and left out.

    Raises:
        MalformedPacket: A property is not allowed in this packet, invalid, or duplicated.
    """
    properties: dict[int, Value] = {}
    at = 0
    while at < len(block):
        identifier = block[at]
        value, at = _read_value(block, at)
        if identifier == USER_PROPERTY:
            continue
        if identifier not in allowed:
            raise MalformedPacket(f"property {identifier:#04x} in a packet that cannot have it")
        if identifier in properties:
            raise MalformedPacket(f"property {identifier:#04x} twice", PROTOCOL_ERROR)
        properties[identifier] = value
    return properties


def split_properties(block: bytes) -> list[bytes]:
    """Return valid properties one by one, as they are encoded."""
    properties, at = [], 0
    while at < len(block):
        start, (_, at) = at, _read_value(block, at)
        properties.append(block[start:at])
    return properties


def number_of(properties: dict[int, Value], identifier: int, default: int) -> int:
    """Return a property whose type is a number."""
    value = properties.get(identifier, default)
    assert isinstance(value, int), "its type is a number"
    return value


def parse_message_properties(block: bytes) -> tuple[bytes, int]:
    """Parse the properties of a PUBLISH from a client.

    Returns the properties for subscribers, with the message expiry interval first, and the topic alias, or 0.

    Raises:
        MalformedPacket: A property is not allowed in a PUBLISH, invalid, or duplicated.
    """
    cached = _block_cache.get(len(block))
    if cached is not None:
        last, texts, mask, masked = cached
        # ASCII is valid UTF-8, and subtracting 1 from a NUL sets its highest bit.
        if block == last or (
            block.isascii() and int.from_bytes(block, "big") - texts & mask == masked
        ):
            return block, 0
    parsed = _parse_message_properties(block)
    if len(block) <= _CACHED_BYTES_MAX and parsed == (block, 0):
        _block_cache[len(block)] = _cache_entry(block)
    return parsed


def find_topic_alias(block: bytes) -> int:
    """Return the topic alias from the truncated start of oversized properties; 0 if it is not there."""
    at = 0
    try:
        while at < len(block):
            start = at
            value, at = _read_value(block, at)
            if block[start] == TOPIC_ALIAS and isinstance(value, int):
                return value
    except MalformedPacket:  # the last property is truncated
        pass
    return 0


def _cache_entry(block: bytes) -> _CachedBlock:
    """Build the cache entry for valid properties, by locating the texts of their user properties."""
    text_marks, at = bytearray(len(block)), 0
    while at < len(block):
        start, (_, at) = at, _read_value(block, at)
        if block[start] == USER_PROPERTY:
            key = start + 3
            value = key + int.from_bytes(block[start + 1 : key], "big") + 2
            text_marks[key : value - 2] = b"\1" * (value - 2 - key)
            text_marks[value:at] = b"\1" * (at - value)
    texts = int.from_bytes(text_marks, "big")
    mask = (1 << 8 * len(block)) - 1 - 0x7F * texts
    return _CachedBlock(block, texts, mask, int.from_bytes(block, "big") - texts & mask)


def parse_will_properties(block: bytes) -> tuple[bytes, int]:
    """Parse the properties of a will. Returns those that subscribers get, and the will delay in seconds.

    Raises:
        MalformedPacket: A property is not allowed in a will, invalid, or duplicated.
    """
    delay_s, at, message = 0, 0, bytearray()
    while at < len(block):
        start = at
        value, at = _read_value(block, at)
        if block[start] != WILL_DELAY:
            message += block[start:at]
        elif delay_s or not isinstance(value, int):
            raise MalformedPacket("a will delay twice", PROTOCOL_ERROR)
        else:
            delay_s = value
    forwarded_properties, alias = parse_message_properties(bytes(message))
    if alias:
        raise MalformedPacket("a topic alias in a will", PROTOCOL_ERROR)
    return forwarded_properties, delay_s


def _parse_message_properties(block: bytes) -> tuple[bytes, int]:
    expiry, alias, others = b"", 0, bytearray()
    seen = 0  # a bit for each identifier
    at, end_of_block = 0, len(block)
    while at < end_of_block:
        start, identifier = at, block[at]
        if identifier == USER_PROPERTY:
            at = _skip_user_properties(block, at)
            others += block[start:at]
            continue
        value, at = _read_value(block, at)
        if seen >> identifier & 1:
            raise MalformedPacket(f"property {identifier:#04x} twice", PROTOCOL_ERROR)
        seen |= 1 << identifier
        if identifier == TOPIC_ALIAS and isinstance(value, int):
            alias = value
        elif identifier == MESSAGE_EXPIRY:
            expiry = block[start:at]
        elif identifier not in OF_MESSAGE:
            raise MalformedPacket(f"property {identifier:#04x} in a PUBLISH", PROTOCOL_ERROR)
        elif identifier == RESPONSE_TOPIC and not _is_topic(value):
            raise MalformedPacket("a response topic that is not a valid topic name", PROTOCOL_ERROR)
        else:
            others += block[start:at]
    return bytes(expiry + others), alias


def _is_topic(value: Value) -> bool:
    return isinstance(value, str) and value != "" and "+" not in value and "#" not in value


def _skip_user_properties(block: bytes, at: int) -> int:
    """Check the user properties that start at `at`. Returns where they end."""
    start, texts, long = at, 0, 0
    try:
        while at < len(block) and block[at] == USER_PROPERTY:
            high = block[at + 1]
            at += 3 + (high << 8 | block[at + 2])
            long |= high | block[at]
            at += 2 + (block[at] << 8 | block[at + 1])
            texts += 2
    except IndexError:
        at = len(block) + 1
    if at > len(block):
        raise MalformedPacket("an incomplete property")
    # Fast path: ASCII is valid UTF-8. The length of a text below 256 bytes has one zero byte, so any further zero is a
    # NUL in a text.
    run = block[start:at]
    if long or not run.isascii() or run.count(0) != texts:
        _check_user_properties(run)
    return at


def _check_user_properties(run: bytes) -> None:
    """Check user properties one by one."""
    at = 0
    while at < len(run):
        _, at = _read_text(run, at + 1)
        _, at = _read_text(run, at)


def _read_value(block: bytes, at: int) -> tuple[Value, int]:
    """Read the property that starts at `at`. Return its value (for a user property, its text) and where it ends."""
    kind = _TYPES.get(block[at])
    if kind is None:
        raise MalformedPacket(f"unknown property {block[at]:#04x}")
    if kind == _PAIR:
        _, at = _read_text(block, at + 1)
        return _read_text(block, at)
    if kind == _STRING:
        return _read_text(block, at + 1)
    if kind == _BINARY:
        end = at + 3 + int.from_bytes(block[at + 1 : at + 3], "big")
        if end > len(block):
            raise MalformedPacket("an incomplete property")
        return block[at + 3 : end], end
    if kind == _VARIABLE:
        number, end = decode_variable(block, at + 1)
    else:
        end = at + 1 + kind
        number = int.from_bytes(block[at + 1 : end], "big")
    if end > len(block):
        raise MalformedPacket("an incomplete property")
    identifier = block[at]
    if (number > 1 and identifier in _BOOLEANS) or (not number and identifier in _NOT_ZERO):
        raise MalformedPacket(f"property {identifier:#04x} with value {number}", PROTOCOL_ERROR)
    if identifier == TOPIC_ALIAS and not number:
        raise MalformedPacket("topic alias 0", TOPIC_ALIAS_INVALID)
    return number, end


def _read_text(block: bytes, at: int) -> tuple[str, int]:
    end = at + 2 + int.from_bytes(block[at : at + 2], "big")
    if at + 2 > len(block) or end > len(block):
        raise MalformedPacket("an incomplete property")
    try:
        text = block[at + 2 : end].decode()
    except UnicodeDecodeError as error:
        raise MalformedPacket("a property that is not UTF-8") from error
    if "\0" in text:
        raise MalformedPacket("a property with NUL in it")
    return text, end
