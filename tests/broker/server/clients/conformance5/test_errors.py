"""Sections 1.5, 2.1 and 4.13: malformed packets, protocol errors, and the reason codes that clients get."""

import pytest

from flockmq_broker.mqtt import packets
from flockmq_broker.mqtt import properties as p
from flockmq_broker.mqtt.reason_codes import MALFORMED_PACKET, PROTOCOL_ERROR, TOPIC_ALIAS_INVALID
from tests.broker.server.clients.client5 import ack, client5, connect5, publish5, subscribe5
from tests.broker.server.clients.conformance.broker import serving
from tests.broker.server.clients.conformance5.frames import (
    connect_parts,
    field,
    packet,
    unsubscribe5,
)
from tests.broker.server.clients.harness import socket_to

INVALID = {
    "a byte that starts nothing": b"a\xff",
    "a surrogate": b"a\xed\xa0\x80",
    "an overlong slash": b"a\xc0\xaf",
    "NUL": b"a\0b",
}
IN_CONNECT = {
    "client id": lambda text: connect_parts(2, field(text)),
    "will topic": lambda text: connect_parts(6, field(b"c"), b"\0", field(text), field(b"")),
    "content type of a will": lambda text: connect_parts(
        6, field(b"c"), packet(0, b"\3", field(text))[1:], field(b"t"), field(b"")
    ),
    "user name": lambda text: connect_parts(0x82, field(b"c"), field(text)),
    "user property": lambda text: connect_parts(
        2, field(b"c"), block=packet(0, b"\x26", field(b"k"), field(text))[1:]
    ),
}
LATER = {
    "topic": lambda text: packet(0x30, field(text), b"\0"),
    "content type": lambda text: publish5("t", block=packet(0, b"\3", field(text))[1:]),
    "response topic": lambda text: publish5("t", block=packet(0, b"\x08", field(text))[1:]),
    "name of a user property": lambda text: publish5(
        "t", block=packet(0, b"\x26", field(text), field(b"v"))[1:]
    ),
    "value of a user property": lambda text: publish5(
        "t", block=packet(0, b"\x26", field(b"k"), field(text))[1:]
    ),
    "filter": lambda text: packet(0x82, b"\0\1\0", field(text), b"\0"),
    "filter to leave": lambda text: packet(0xA2, b"\0\1\0", field(text)),
}


@pytest.mark.parametrize("name", INVALID)
async def test_invalid_string_closes(name: str) -> None:
    async with serving() as node:
        for make in IN_CONNECT.values():
            async with socket_to(node) as raw:
                raw.send(make(INVALID[name]))
                assert all(
                    kind == packets.CONNACK and body[1] >= 0x80
                    for kind, _, body in await raw.closed()
                )
        for make in LATER.values():
            async with client5(node) as raw:
                raw.send(make(INVALID[name]))
                assert await raw.disconnected() == MALFORMED_PACKET


LONG_NUMBERS = {
    "length of the properties of a PUBLISH": packet(0x30, field(b"t"), b"\x80\0"),
    "length of the properties of a SUBSCRIBE": packet(0x82, b"\0\1\x80\0", field(b"t"), b"\0"),
    "subscription identifier": packet(0x82, b"\0\1\3\x0b\x81\0", field(b"t"), b"\0"),
}


@pytest.mark.parametrize("name", LONG_NUMBERS)
async def test_number_of_more_bytes_than_necessary_closes(name: str) -> None:
    async with serving() as node, client5(node) as raw:
        raw.send(LONG_NUMBERS[name])
        assert await raw.disconnected() == MALFORMED_PACKET


@pytest.mark.parametrize("size", [0, 1, 124, 125, 126, 16_380, 16_381])
async def test_lengths_are_sent_in_the_fewest_bytes(size: int) -> None:
    async with serving() as node, client5(node) as raw:
        await raw.subscribe(("t", 0))
        block = p.encode_properties([(p.CORRELATION_DATA, bytes(size))])
        raw.send(publish5("t", b"", block=block))
        kind, _, body = await raw.packet()
        assert (kind, body) == (packets.PUBLISH, field(b"t") + block)


FLAGS = {
    "PUBACK": ack(packets.PUBACK, 1),
    "PUBREC": ack(packets.PUBREC, 1),
    "PUBREL": ack(packets.PUBREL, 1),
    "PUBCOMP": ack(packets.PUBCOMP, 1),
    "SUBSCRIBE": subscribe5(("t", 0)),
    "UNSUBSCRIBE": unsubscribe5(1, "t"),
    "PINGREQ": packets.PINGREQ_PACKET,
    "DISCONNECT": packets.DISCONNECT_PACKET,
    "AUTH": b"\xf0\0",
}


@pytest.mark.parametrize("name", FLAGS)
async def test_reserved_flags_close(name: str) -> None:
    right = FLAGS[name]
    async with serving() as node:
        for flags in range(16):
            if flags != right[0] & 15:
                async with client5(node) as raw:
                    raw.send(bytes((right[0] & 0xF0 | flags,)) + right[1:])
                    assert await raw.disconnected() == MALFORMED_PACKET


WITHOUT_ID = {
    "PUBLISH at QoS 1": publish5("t", qos=1, packet_id=0),
    "PUBLISH at QoS 2": publish5("t", qos=2, packet_id=0),
    "SUBSCRIBE": subscribe5(("t", 0), packet_id=0),
    "UNSUBSCRIBE": unsubscribe5(0, "t"),
}


@pytest.mark.parametrize("name", WITHOUT_ID)
async def test_packet_id_zero_closes(name: str) -> None:
    async with serving() as node, client5(node) as raw:
        raw.send(WITHOUT_ID[name])
        assert await raw.disconnected() in {MALFORMED_PACKET, PROTOCOL_ERROR}


ERRORS = {
    "a second CONNECT": (connect5(), PROTOCOL_ERROR),
    "AUTH without a method": (b"\xf0\0", PROTOCOL_ERROR),
    "a packet that only brokers send": (packets.PINGRESP_PACKET, PROTOCOL_ERROR),
    "packet type 0": (b"\0\0", MALFORMED_PACKET),
    "QoS 3": (publish5("t", qos=3, packet_id=1), MALFORMED_PACKET),
    "DUP at QoS 0": (b"\x38" + publish5("t")[1:], MALFORMED_PACKET),
    "a PUBLISH without properties": (packet(0x30, field(b"t")), MALFORMED_PACKET),
    "properties beyond the packet": (packet(0x30, field(b"t"), b"\2\1"), MALFORMED_PACKET),
    "an unknown property": (publish5("t", block=b"\2\x7f\0"), MALFORMED_PACKET),
    "SUBSCRIBE without a filter": (packet(0x82, b"\0\1\0"), PROTOCOL_ERROR),
    "UNSUBSCRIBE without a filter": (packet(0xA2, b"\0\1\0"), PROTOCOL_ERROR),
    "topic alias 0": (publish5("t", values=[(p.TOPIC_ALIAS, 0)]), TOPIC_ALIAS_INVALID),
    "a response topic with a wildcard": (
        publish5("t", values=[(p.RESPONSE_TOPIC, "a/#")]),
        PROTOCOL_ERROR,
    ),
    "a subscription identifier in PUBLISH": (
        publish5("t", values=[(p.SUBSCRIPTION_ID, 1)]),
        PROTOCOL_ERROR,
    ),
    "a property twice": (publish5("t", block=b"\4\1\0\1\0"), PROTOCOL_ERROR),
}


@pytest.mark.parametrize("name", ERRORS)
async def test_error_closes_with_its_reason_code(name: str) -> None:
    data, code = ERRORS[name]
    async with serving() as node, client5(node, "good") as good, client5(node, "bad") as bad:
        await good.subscribe(("#", 0))
        bad.send(data, publish5("later"))
        assert await bad.disconnected() == code
        assert await good.messages() == []
