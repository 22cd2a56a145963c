"""Encodes MQTT packets, splits a stream into them, and parses PUBLISH. MQTT 3.1.1 is version 5 without properties.

Decides: where a packet ends, and whether its fixed header is valid. The bodies of rarer packets are parsed in
`client_packets.py`. Source: MQTT 3.1.1 and 5.0 (OASIS), sections 2 and 3.

Assumes: arguments of encoders are within `limits.py`. On failure: `MalformedPacket`, after all whole packets before the
invalid bytes, however these were split into reads.

Why not amqtt's codec: it awaits each field from a stream, ignores the flags of SUBSCRIBE, and turns invalid UTF-8 into
the text "b'...'".
"""

from collections.abc import Callable, Iterable, Iterator
from functools import lru_cache
from typing import Final

from flockmq_broker.base.errors import MalformedPacket
from flockmq_broker.mesh.wire.topic_cache import remember
from flockmq_broker.mqtt import properties
from flockmq_broker.mqtt.limits import (
    MESSAGE_BYTES_MAX,
    PACKET_BYTES_MAX,
    PROPERTIES_BYTES_MAX,
    REQUEST_PACKET_BYTES_MAX,
    TOPIC_BYTES_MAX,
    TOPIC_LEVELS_MAX,
)
from flockmq_broker.mqtt.properties import encode_variable
from flockmq_broker.mqtt.reason_codes import (
    MALFORMED_PACKET,
    PACKET_TOO_LARGE,
    PROTOCOL_ERROR,
    SUCCESS,
)

OVERSIZED: Final = 0
"""A pseudo packet type for a PUBLISH that was too long to keep. Its body has only the topic and the packet id."""
CONNECT: Final = 1
CONNACK: Final = 2
PUBLISH: Final = 3
PUBACK: Final = 4
PUBREC: Final = 5
PUBREL: Final = 6
PUBCOMP: Final = 7
SUBSCRIBE: Final = 8
SUBACK: Final = 9
UNSUBSCRIBE: Final = 10
UNSUBACK: Final = 11
PINGREQ: Final = 12
PINGRESP: Final = 13
DISCONNECT: Final = 14

FLAG_RETAIN: Final = 0x01
FLAG_DUP: Final = 0x08

PINGREQ_PACKET: Final = b"\xc0\x00"
PINGRESP_PACKET: Final = b"\xd0\x00"
DISCONNECT_PACKET: Final = b"\xe0\x00"

SUBACK_REFUSED: Final = 0x80
UNKNOWN_ALIAS: Final = -1
"""Stands for a topic alias that a PUBLISH may have in the part of its properties that was not read."""
PROPERTIES_PREFIX_BYTES: Final = PROPERTIES_BYTES_MAX + 4
"""The longest properties that are parsed, with their length."""

_REASON_CHARACTERS_MAX: Final = 200
_TLS_HANDSHAKE: Final = b"\x16\x03"
"""Type and major version of the first record that a TLS client sends."""

FIRST_BYTES: Final = frozenset(
    b"\x10\x20\x30\x31\x32\x33\x34\x35\x3a\x3b\x3c\x3d\x40\x50\x62\x70\x82\x90\xa2\xb0\xc0\xd0\xe0"
)
"""Each type with the flags that it may have (table 2.2). PUBLISH has no QoS 3, and DUP only at QoS 1 and 2."""
FIRST_BYTES_31: Final = FIRST_BYTES | frozenset(b"\x6a\x8a\xaa")
"""MQTT 3.1 also sets DUP on PUBREL, SUBSCRIBE and UNSUBSCRIBE when they are repeated."""


class OversizedPublishError(MalformedPacket):
    """A well-formed PUBLISH whose topic, properties or payload exceed this broker's limits."""

    def __init__(self, reason: str, packet_id: int = 0, topic: str = "") -> None:
        super().__init__(reason)
        self.packet_id = packet_id
        """The packet id for the acknowledgement, without which the client would resend the message for ever."""
        self.topic = topic
        """The topic, unless the topic itself is too long."""


@lru_cache(maxsize=1024)
def fixed_header(first: int, length: int) -> bytes:
    """Encode the first byte of a packet and the length of the rest."""
    if length < 128:
        return bytes((first, length))
    if length < 16_384:
        return bytes((first, length & 127 | 128, length >> 7))
    return bytes((first,)) + encode_variable(length)


def string_field(text: str) -> bytes:
    """Encode a UTF-8 string with its two-byte length."""
    data = text.encode()
    return len(data).to_bytes(2, "big") + data


def encode_connect(
    client_id: str,
    keep_alive_s: int,
    *,
    mqtt5: bool = False,
    clean_session: bool = True,
    session_expiry_s: int = 0,
    bridge: bool = False,
    username: str | None = None,
    password: bytes | None = None,
) -> bytes:
    """Encode a CONNECT without a will.

    Args:
        client_id: The client id.
        keep_alive_s: 0 to 65,535; 0 for none.
        mqtt5: Whether to use MQTT 5.
        clean_session: Whether to start a new session.
        session_expiry_s: How long a broker of MQTT 5 keeps the session after the connection; 0xFFFFFFFF for ever.
        bridge: Set the highest bit of the protocol level. Mosquitto then returns nothing of what the client itself
            published, and keeps RETAIN as it was published.
        username: The user name.
        password: Needs a user name in MQTT 3.1.1.
    """
    flags, fields = 0x02 if clean_session else 0x00, string_field(client_id)
    if mqtt5:
        values = [(properties.SESSION_EXPIRY, session_expiry_s)] if session_expiry_s else []
        fields = properties.encode_properties(values) + fields
    if username is not None:
        flags |= 0x80
        fields += string_field(username)
    if password is not None and (mqtt5 or username is not None):
        flags |= 0x40
        fields += len(password).to_bytes(2, "big") + password
    level = (5 if mqtt5 else 4) | bridge << 7
    head = b"\x00\x04MQTT" + bytes((level, flags)) + keep_alive_s.to_bytes(2, "big")
    return _packet(CONNECT << 4, head + fields)


def encode_connack(
    code: int,
    values: Iterable[tuple[int, properties.Value]] | None = None,
    *,
    session_present: bool = False,
) -> bytes:
    """Encode a CONNACK with a reason code and properties; without `values`, one of MQTT 3.1.1 with a return code."""
    block = b"" if values is None else properties.encode_properties(values)
    return _packet(CONNACK << 4, bytes((session_present, code)) + block)


def encode_disconnect(reason_code: int, reason: str) -> bytes:
    """Encode a DISCONNECT of MQTT 5. Paho reads the reason code only if there is a reason string."""
    values = [(properties.REASON_STRING, reason[:_REASON_CHARACTERS_MAX])]
    block = properties.encode_properties(values) if reason else b""
    return _packet(DISCONNECT << 4, bytes((reason_code,)) + block)


def encode_subscribe(
    packet_id: int,
    filters: Iterable[tuple[str, int]],
    *,
    mqtt5: bool = False,
    no_local: bool = False,
    retain_as_published: bool = False,
    identifier: int = 0,
) -> bytes:
    """Encode a SUBSCRIBE.

    Args:
        packet_id: 1 to 65,535.
        filters: (filter, QoS) pairs, at least one.
        mqtt5: Whether the connection uses MQTT 5. The following options are left out otherwise.
        no_local: Whether the broker sends nothing that the client itself has published. Does not apply to shared
            subscriptions, where it is a protocol error (3.8.3-4).
        retain_as_published: Whether it keeps RETAIN as it was published.
        identifier: The subscription identifier; 0: none.
    """
    fields = []
    for name, qos in filters:
        is_local = no_local and not name.startswith("$share/")
        options = is_local << 2 | retain_as_published << 3 if mqtt5 else 0
        fields.append(string_field(name) + bytes((qos | options,)))
    if mqtt5 and identifier:
        block = properties.encode_properties([(properties.SUBSCRIPTION_ID, identifier)])
        return _packet(SUBSCRIBE << 4 | 2, packet_id.to_bytes(2, "big") + block + b"".join(fields))
    return _numbered(SUBSCRIBE << 4 | 2, packet_id, b"".join(fields), mqtt5=mqtt5)


def encode_unsubscribe(packet_id: int, filters: Iterable[str], *, mqtt5: bool = False) -> bytes:
    """Encode an UNSUBSCRIBE of at least one filter."""
    fields = b"".join(map(string_field, filters))
    return _numbered(UNSUBSCRIBE << 4 | 2, packet_id, fields, mqtt5=mqtt5)


def encode_suback(packet_id: int, codes: bytes, *, mqtt5: bool = False, reason: str = "") -> bytes:
    """Encode a SUBACK: for each filter in order the granted QoS, or why it is refused. MQTT 5 can add a text."""
    if mqtt5 and reason:
        block = properties.encode_properties([(properties.REASON_STRING, reason)])
        return _packet(SUBACK << 4, packet_id.to_bytes(2, "big") + block + codes)
    return _numbered(SUBACK << 4, packet_id, codes, mqtt5=mqtt5)


def encode_unsuback(packet_id: int, codes: bytes, *, mqtt5: bool) -> bytes:
    """Encode an UNSUBACK. Only MQTT 5 has a reason code for each filter."""
    return _numbered(UNSUBACK << 4, packet_id, codes if mqtt5 else b"", mqtt5=mqtt5)


def _packet(first: int, body: bytes) -> bytes:
    return fixed_header(first, len(body)) + body


def _numbered(first: int, packet_id: int, rest: bytes, *, mqtt5: bool) -> bytes:
    """Encode a packet that starts with its id, and in MQTT 5 with empty properties."""
    return _packet(first, packet_id.to_bytes(2, "big") + (b"\0" if mqtt5 else b"") + rest)


def encode_ack(
    packet_type: int, packet_id: int, reason_code: int = SUCCESS, reason: str = ""
) -> bytes:
    """Encode one of PUBACK, PUBREC, PUBREL, PUBCOMP, UNSUBACK. Other reason codes than SUCCESS need MQTT 5."""
    header, identifier = _ACK_HEADERS[packet_type], packet_id.to_bytes(2, "big")
    if reason_code == SUCCESS:
        return header + identifier
    block = properties.encode_properties([(properties.REASON_STRING, reason)]) if reason else b""
    return _packet(header[0], identifier + bytes((reason_code,)) + block)


_ACK_HEADERS: Final = {
    PUBACK: b"\x40\x02",
    PUBREC: b"\x50\x02",
    PUBREL: b"\x62\x02",
    PUBCOMP: b"\x70\x02",
    UNSUBACK: b"\xb0\x02",
}


def encode_publish(
    topic: str,
    payload: bytes,
    qos: int = 0,
    *,
    packet_id: int = 0,
    retained: bool = False,
    duplicate: bool = False,
) -> bytes:
    """Encode a PUBLISH. `packet_id` (1 to 65,535) is used only at QoS 1 and 2."""
    flags = qos << 1 | retained | duplicate << 3
    return publish_frame(flags, string_field(topic), payload, packet_id)


def publish_frame(
    flags: int, topic_field: bytes, payload: bytes, packet_id: int = 0, block: bytes = b""
) -> bytes:
    """Encode a PUBLISH from its flag nibble and an encoded topic. MQTT 5 needs `block`: properties and their length."""
    size = len(topic_field) + len(block) + len(payload)
    if flags & 0x06:
        header = fixed_header(0x30 | flags, size + 2)
        return b"".join((header, topic_field, packet_id.to_bytes(2, "big"), block, payload))
    return b"".join((fixed_header(0x30 | flags, size), topic_field, block, payload))


def publish_frames(topic_field: bytes, payloads: Iterable[bytes]) -> bytes:
    """Encode many QoS 0 PUBLISHes on one topic with one copy of each payload, for links."""
    parts: list[bytes] = []
    topic_bytes = len(topic_field)
    for payload in payloads:
        parts += (b"\x30", encode_variable(topic_bytes + len(payload)), topic_field, payload)
    return b"".join(parts)


def split_publish(frame: bytes) -> tuple[int, bytes, int, bytes]:
    """Split a whole PUBLISH into flags, encoded topic, packet id (0 at QoS 0), and what follows."""
    start = 2
    while frame[start - 1] & 0x80:
        start += 1
    end = start + 2 + (frame[start] << 8 | frame[start + 1])
    topic_field, packet_id = frame[start:end], 0
    if frame[0] & 0x06:
        packet_id = frame[end] << 8 | frame[end + 1]
        end += 2
    return frame[0] & 15, topic_field, packet_id, frame[end:]


_decoded_topics: Final[dict[bytes, str]] = {}


def decode_topic(data: bytes) -> str:
    """Decode the topic of a PUBLISH or a will.

    Raises:
        OversizedPublishError: The topic is too long or too deep.
        MalformedPacket: The topic is empty, not UTF-8, or contains NUL or a wildcard.
    """
    return _decoded_topics.get(data) or remember(_decoded_topics, data, _decode_new_topic(data))


def _decode_new_topic(data: bytes) -> str:
    if not data:
        raise MalformedPacket("an empty topic")
    try:
        topic = data.decode()
    except UnicodeDecodeError as error:
        raise MalformedPacket("a topic that is not UTF-8") from error
    if "\0" in topic or "+" in topic or "#" in topic:
        raise MalformedPacket("a topic with NUL, + or # in it")
    if len(data) > TOPIC_BYTES_MAX:
        raise OversizedPublishError(
            f"a topic of {len(data)} bytes, over the limit of {TOPIC_BYTES_MAX}"
        )
    if topic.count("/") >= TOPIC_LEVELS_MAX:
        raise OversizedPublishError(f"a topic of more than {TOPIC_LEVELS_MAX} levels")
    return topic


def read_publish(
    flags: int,
    body: bytes,
    resolve: Callable[[bytes, int], bytes] | None,
    skipped: bool = False,  # noqa: FBT001, FBT002 - by position, for speed
) -> tuple[str, bytes, int, bytes]:
    """Parse a PUBLISH that a `PacketParser` returned.

    Returns topic, payload, packet id (0 at QoS 0), and the properties that subscribers get.

    Args:
        flags: The flags of the fixed header.
        body: The rest of the packet.
        resolve: Returns the topic for topic and alias (`topic_aliases.py`); None for MQTT 3.1.1.
        skipped: Whether the packet was too long, so that `body` ends PROPERTIES_PREFIX_BYTES after its packet id.

    Raises:
        OversizedPublishError: The topic, the properties or the payload are too long.
        MalformedPacket: The packet violates section 3.3.
    """
    packet_id, size, forwarded_properties = 0, 0, b""
    try:
        end = (body[0] << 8 | body[1]) + 2
        topic_data = body[2:end]
        if flags & 0x06:  # QoS 1 or 2
            packet_id = body[end] << 8 | body[end + 1]
            end += 2
            if not packet_id:
                raise MalformedPacket("a PUBLISH at QoS 1 or 2 without a packet id")
        elif end > len(body):  # a slice does not raise IndexError
            raise MalformedPacket("an incomplete PUBLISH")
        if resolve is not None:  # MQTT 5
            size, end = body[end], end + 1  # the length of the properties
            if size >= 128 and 0 < body[end] < 128:  # two bytes: inlined to save a call
                size, end = size & 127 | body[end] << 7, end + 1
            elif size >= 128:
                size, end = properties.decode_variable(body, end - 1)
    except IndexError:
        raise MalformedPacket("an incomplete PUBLISH") from None
    # Aliases come before the limits: a message that is dropped still sets its alias for later ones.
    if resolve is not None and (size or not topic_data):
        start, end, alias = end, end + size, 0
        if end > len(body) and not skipped:
            raise MalformedPacket("properties that are longer than their packet")
        if size > PROPERTIES_BYTES_MAX:  # too long to parse; an alias may hide in the unread part
            alias = properties.find_topic_alias(body[start : start + PROPERTIES_BYTES_MAX])
            if not alias and not resolve(topic_data, UNKNOWN_ALIAS):
                raise OversizedPublishError(_long_properties(size), packet_id)
        elif size:
            forwarded_properties, alias = properties.parse_message_properties(body[start:end])
        if alias or not topic_data:
            topic_data = resolve(topic_data, alias)
    # A refusal names the packet id, to be acknowledged, and the topic, whose retained value is now outdated.
    try:
        topic = _decoded_topics.get(topic_data) or decode_topic(topic_data)  # a hit saves the call
    except OversizedPublishError as oversized:
        raise OversizedPublishError(str(oversized), packet_id) from None
    if size > PROPERTIES_BYTES_MAX:
        raise OversizedPublishError(_long_properties(size), packet_id, topic)
    if len(body) - end > MESSAGE_BYTES_MAX:
        size = len(body) - end
        reason = f"a message of {size} bytes, over the limit of {MESSAGE_BYTES_MAX}"
        raise OversizedPublishError(reason, packet_id, topic)
    return topic, body[end:], packet_id, forwarded_properties


def _long_properties(size: int) -> str:
    return f"properties of {size} bytes, over the limit"


def parse_publish(flags: int, body: bytes) -> tuple[str, bytes, int]:
    """Return topic, payload and packet id of a PUBLISH where only MQTT 3.1.1 is used. Raises as `read_publish`."""
    return read_publish(flags, body, None)[:3]


def parse_packet_id(body: bytes) -> int:
    """Parse the body of PUBACK, PUBREC, PUBREL, PUBCOMP or UNSUBACK.

    Raises:
        MalformedPacket: Not two bytes, or zero.
    """
    packet_id = int.from_bytes(body, "big")
    if len(body) != 2 or not packet_id:
        raise MalformedPacket("an acknowledgement without a packet id")
    return packet_id


class PacketParser:
    """Splits a byte stream into packets. Pass received data to `packets`, or `feed` it for later.

    Iteration may stop at any packet, and continue with a new call of `packets`. Only the end of a packet that spans
    reads is copied twice. If skipping is enabled (see `allow`), only the topic and packet id of an oversized PUBLISH
    are kept.
    """

    __slots__ = (
        "_body_bytes_max",
        "_buffer",
        "_chunks",
        "_chunks_bytes",
        "_first_bytes",
        "_needed_bytes",
        "_oversized",
        "_position",
        "_properties_bytes",
        "_skip_bytes",
        "_skips_oversized",
        "has_rest",
    )

    def __init__(
        self, body_bytes_max: int = PACKET_BYTES_MAX, first_bytes: frozenset[int] = FIRST_BYTES
    ) -> None:
        self._body_bytes_max = body_bytes_max
        self.has_rest = False
        """Whether there is unparsed data beyond the packets that were returned."""
        self._buffer = b""
        self._position = 0  # offset of the next packet in _buffer
        self._chunks: list[bytes] = []  # read, and not yet part of _buffer
        self._chunks_bytes = 0
        self._needed_bytes = 0  # size of the incomplete packet, as far as it is known
        self._first_bytes = first_bytes  # the valid first bytes of a packet
        self._skips_oversized = False
        self._oversized: tuple[int, bytes] | None = None  # flags and head of a skipped PUBLISH
        self._skip_bytes = 0  # bytes of the skipped PUBLISH that have yet to arrive
        self._properties_bytes = 0  # bytes of properties to keep from a skipped PUBLISH

    def allow(
        self,
        body_bytes_max: int,
        *,
        properties_bytes: int = 0,
        first_bytes: frozenset[int] = FIRST_BYTES,
    ) -> None:
        """Set the maximum body size of a PUBLISH, and skip longer ones from now on.

        A skipped PUBLISH also keeps the first `properties_bytes` after its packet id.
        """
        self._body_bytes_max = body_bytes_max
        self._properties_bytes = properties_bytes
        self._skips_oversized = True
        self._first_bytes = first_bytes

    @property
    def buffered_bytes(self) -> int:
        """Bytes that were fed and not returned as packets."""
        return len(self._buffer) - self._position + self._chunks_bytes

    def feed(self, data: bytes) -> None:
        """Add what was read from the stream, for the next call of `packets`."""
        self.has_rest = True
        if self._skip_bytes:
            skipped = min(self._skip_bytes, len(data))
            self._skip_bytes -= skipped
            data = data[skipped:]
        self._chunks.append(data)
        self._chunks_bytes += len(data)

    def packets(self, data: bytes = b"") -> Iterator[tuple[int, int, bytes]]:
        """Yield type, flags and body of each whole packet. The type of a skipped PUBLISH is `OVERSIZED`.

        Raises:
            MalformedPacket: The next bytes cannot start a packet. Nothing follows.
        """
        if data and (self.has_rest or self._oversized is not None):
            self.feed(data)
        elif data:  # nothing is left from the last read, so no copy is needed
            self._buffer, self._position, self.has_rest = data, 0, True
        if self._oversized is not None:  # a skipped PUBLISH is reported when its last byte has come
            if self._skip_bytes:
                return
            yield self._take_oversized()
        if self._needed_bytes:  # join the chunks of a long packet once, not after each read
            if self.buffered_bytes < self._needed_bytes:
                return
            self._needed_bytes = 0
        if self._chunks:
            self._buffer = b"".join((self._buffer[self._position :], *self._chunks))
            self._position = 0
            self._chunks.clear()
            self._chunks_bytes = 0
        buffer = self._buffer
        end_of_buffer = len(buffer)
        # The position is stored before each packet is yielded, since the caller may stop and return later.
        while (start := self._position) < end_of_buffer:
            first = buffer[start]
            if first not in self._first_bytes:
                # MQTT 5 has type 15, AUTH, which no client may send without an authentication method.
                code = PROTOCOL_ERROR if first == 0xF0 else MALFORMED_PACKET
                what = f"packet type {first >> 4} with flags {first & 15}"
                if buffer.startswith(_TLS_HANDSHAKE, start):
                    what = "a TLS handshake, but this port is for plain MQTT"
                raise MalformedPacket(what, code)
            body = start + 2
            if body > end_of_buffer or (length := buffer[start + 1]) & 0x80:
                # A length of two bytes, which most messages have, is decoded here, to save a call.
                if body < end_of_buffer and not (high := buffer[body]) & 0x80:
                    body, length = body + 1, length & 0x7F | high << 7
                else:
                    body, length = self._long_header(buffer, start)
                if not body:  # the header is incomplete
                    self._wait_for(0)
                    return
                if length > self._body_bytes_max and first >> 4 == PUBLISH:
                    if not self._skip_oversized(start, body, length):
                        return
                    yield self._take_oversized()
                    continue
            end = body + length
            if end > end_of_buffer:
                self._wait_for(end - start)
                return
            self._position = end
            self.has_rest = end < end_of_buffer
            yield first >> 4, first & 15, buffer[body:end]
        self._buffer = b""
        self._position = 0
        self.has_rest = False

    def _wait_for(self, needed_bytes: int) -> None:
        """Wait for more data, and free the packets that were returned: `buffered_bytes` does not count them."""
        self._needed_bytes = needed_bytes
        self._buffer, self._position = self._buffer[self._position :], 0

    def _long_header(self, buffer: bytes, start: int) -> tuple[int, int]:
        """Return the start and length of the body, or (0, 0) while the header is incomplete."""
        length = 0
        for index, byte in enumerate(buffer[start + 1 : start + 5]):
            length |= (byte & 0x7F) << 7 * index
            if length > self._body_bytes_max and (
                not self._skips_oversized
                or (buffer[start] >> 4 != PUBLISH and length > REQUEST_PACKET_BYTES_MAX)
            ):
                reason = f"a packet over {self._body_bytes_max} bytes"
                raise MalformedPacket(reason, PACKET_TOO_LARGE)
            if not byte & 0x80:
                return start + 2 + index, length
        if len(buffer) >= start + 5:
            raise MalformedPacket("a remaining length of more than four bytes")
        return 0, 0

    def _skip_oversized(self, start: int, body: int, length: int) -> bool:
        """Keep the topic and packet id of a PUBLISH that is too long, and skip the rest.

        Returns whether the whole packet has arrived.
        """
        buffer = self._buffer
        end_of_head = body + 2
        if end_of_head <= len(buffer):
            topic_bytes = buffer[body] << 8 | buffer[body + 1]
            end_of_head += topic_bytes + 2 + self._properties_bytes  # with a packet id
        if end_of_head > len(buffer):
            self._wait_for(end_of_head - start)
            return False
        self._oversized = buffer[start] & 15, buffer[body:end_of_head]
        self._position = min(body + length, len(buffer))
        self._skip_bytes = body + length - self._position
        if self._skip_bytes:
            self._wait_for(0)
        return not self._skip_bytes

    def _take_oversized(self) -> tuple[int, int, bytes]:
        assert self._oversized is not None, "a PUBLISH was skipped"
        (flags, head), self._oversized = self._oversized, None
        return OVERSIZED, flags, head
