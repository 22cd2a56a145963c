"""Encodes the packets that `client5.py` does not."""

from flockmq_broker.mqtt import packets, properties
from flockmq_broker.mqtt.properties import encode_variable
from tests.broker.server.clients.client5 import publish5

SESSION_STAYS = [(properties.SESSION_EXPIRY, 1000)]


def field(data: bytes) -> bytes:
    return len(data).to_bytes(2, "big") + data


def packet(first: int, *parts: bytes) -> bytes:
    """Encode a packet from its first byte and the parts of its body."""
    body = b"".join(parts)
    return bytes((first,)) + encode_variable(len(body)) + body


def connect_parts(flags: int, *parts: bytes, block: bytes = b"\0", level: int = 5) -> bytes:
    """Encode a CONNECT from its flags, its encoded properties and the parts of its payload."""
    return packet(0x10, field(b"MQTT"), bytes((level, flags, 0, 0)), block, *parts)


def unsubscribe5(packet_id: int, *filters: str) -> bytes:
    names = b"".join(map(packets.string_field, filters))
    return packet(0xA2, packet_id.to_bytes(2, "big"), b"\0", names)


def disconnect5(code: int, values=()) -> bytes:
    return packet(0xE0, bytes((code,)), properties.encode_properties(values))


def released5(
    topic: str, payload: bytes = b"x", qos: int = 2, *, packet_id: int = 1, **options
) -> bytes:
    """Encode a PUBLISH, and at QoS 2 its PUBREL too, since some brokers forward the message only then."""
    release = packets.encode_ack(packets.PUBREL, packet_id) if qos == 2 else b""
    return publish5(topic, payload, qos, packet_id=packet_id, **options) + release
