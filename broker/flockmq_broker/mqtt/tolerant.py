"""Parses the packets of MQTT 3 as amqtt's codec does, which tolerates many violations of the standard.

Firmware may rely on that, so amqtt's port keeps those that harm no other client. docs/features/amqtt.md lists them.

On failure: `MalformedPacket`, as in `client_packets.py`.
"""

from collections.abc import Iterator
from typing import Final

from flockmq_broker.base.errors import MalformedPacket
from flockmq_broker.mqtt import packets
from flockmq_broker.mqtt.client_packets import (
    ACCEPTED,
    REFUSED_CREDENTIALS,
    REFUSED_IDENTIFIER,
    Connect,
    Will,
    parse_connect,
)
from flockmq_broker.topics.topic_names import is_publishable

FIRST_BYTES: Final = packets.FIRST_BYTES | {
    first for first in range(0x10, 0xE0) if first >> 4 != packets.PUBLISH
}
"""Reserved flags are ignored, except in PUBLISH and DISCONNECT."""
IGNORED: Final = frozenset({packets.CONNACK, packets.SUBACK, packets.UNSUBACK, packets.PINGRESP})
CONNECT_BYTES_MAX: Final = 10 + 5 * 65_537
"""The longest CONNECT of MQTT 3.1.1: its header and five fields."""
_PROTOCOLS: Final = (b"\0\4MQTT\4", b"\0\4MQTT\x84", b"\0\6MQIsdp\3", b"\0\6MQIsdp\x83")
"""How a CONNECT of MQTT 3.1.1 and of 3.1 begins, from a client and from a bridge."""


def text(data: bytes) -> str:
    """Decode a string. Invalid UTF-8 becomes Python's notation of the bytes."""
    try:
        return data.decode()
    except UnicodeDecodeError:
        return str(data)


def packet_id(body: bytes) -> int:
    """Return the packet id with which a body begins. It may be 0."""
    if len(body) < 2:
        raise MalformedPacket("a packet without its id")
    return body[0] << 8 | body[1]


def _fields(body: bytes, start: int, trailer_bytes: int = 0) -> Iterator[tuple[bytes, bytes]]:
    """Yield length-prefixed fields, each with the bytes that follow it. The last may be cut off."""
    while start + 2 <= len(body):
        end = start + 2 + (body[start] << 8 | body[start + 1])
        yield body[start + 2 : end], body[end : end + trailer_bytes]
        start = end + trailer_bytes


def read_connect(fixed_flags: int, body: bytes) -> Connect:
    """Parse a CONNECT. Those of MQTT 5 must follow the standard."""
    start = next((len(protocol) for protocol in _PROTOCOLS if body.startswith(protocol)), 0)
    if not start or len(body) < start + 3:
        if fixed_flags:
            raise MalformedPacket(f"a CONNECT with flags {fixed_flags}")
        return parse_connect(body)
    flags, fields = body[start], (field for field, _ in _fields(body, start + 3))
    client_id, will, will_problem = text(next(fields, b"")), None, ""
    if flags & 0x01:
        raise MalformedPacket("a CONNECT with its reserved flag")
    if flags & 0x04:
        topic, payload, qos = text(next(fields, b"")), next(fields, None), flags >> 3 & 3
        if payload is None or qos == 3:
            raise MalformedPacket("a will that is incomplete, or has QoS 3")
        if is_publishable(topic):
            will = Will(topic, payload, qos, bool(flags & 0x20))
        else:
            will_problem = f"the invalid topic {topic[:80]!r}"
    name = next(fields, None) if flags & 0x80 else None
    password = next(fields, None) if flags & 0x40 else None
    if (flags & 0xC0 and name is None) or (flags & 0x40 and password is None):
        return Connect(REFUSED_CREDENTIALS)
    clean, keep_alive_s = bool(flags & 0x02), int.from_bytes(body[start + 1 : start + 3], "big")
    if not client_id and not clean:
        return Connect(REFUSED_IDENTIFIER)
    username = None if name is None else text(name)
    return Connect(
        ACCEPTED, client_id, clean, keep_alive_s, will, username, password,
        bridge=bool(body[start - 1] & 0x80), mqtt31=body[start - 1] & 0x7F == 3, will_problem=will_problem,
    )  # fmt: skip


def read_publish(flags: int, body: bytes) -> tuple[str, bytes, int, bytes]:
    """Parse a PUBLISH like `packets.read_publish`, but without limits for its topic and payload."""
    try:
        end, number = (body[0] << 8 | body[1]) + 2, 0
        topic_data = body[2:end]
        if flags & 0x06:
            number, end = body[end] << 8 | body[end + 1], end + 2
        elif end > len(body):
            raise MalformedPacket("an incomplete PUBLISH")
    except IndexError:
        raise MalformedPacket("an incomplete PUBLISH") from None
    try:
        topic = packets.decode_topic(topic_data)
    except packets.OversizedPublishError:
        topic = topic_data.decode()
    return topic, body[end:], number, b""


def read_subscribe(body: bytes) -> Iterator[tuple[str, int]]:
    """Yield the complete filters of a SUBSCRIBE, valid or not, each with its QoS."""
    return ((text(field), min(qos[0], 2)) for field, qos in _fields(body, 2, 1) if qos)


def read_unsubscribe(body: bytes) -> Iterator[str]:
    """Yield the filters of an UNSUBSCRIBE, valid or not."""
    return (text(field) for field, _ in _fields(body, 2))
