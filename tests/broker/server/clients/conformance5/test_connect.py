"""Sections 3.1 and 3.2: CONNECT and CONNACK."""

import asyncio

import pytest

from flockmq_broker.mqtt import packets
from flockmq_broker.mqtt import properties as p
from flockmq_broker.mqtt.reason_codes import SESSION_TAKEN_OVER
from tests.broker.server.clients.client5 import ack, client5, connect5, publish5
from tests.broker.server.clients.conformance.broker import serving
from tests.broker.server.clients.conformance5.frames import SESSION_STAYS, connect_parts, field
from tests.broker.server.clients.harness import socket_to

C, T = field(b"c"), field(b"t")
MALFORMED = {
    "the reserved flag": connect_parts(0x03, C),
    "will QoS without will": connect_parts(0x0A, C),
    "will QoS 3": connect_parts(0x1E, C, b"\0", T, T),
    "will RETAIN without will": connect_parts(0x22, C),
    "a will without its fields": connect_parts(0x06, C),
    "a will without properties": connect_parts(0x06, C, T, T),
    "a will without a payload": connect_parts(0x06, C, b"\0", T),
    "a will on a wildcard": connect_parts(0x06, C, b"\0", field(b"a/#"), T),
    "a will that is not announced": connect_parts(0x02, C, b"\0", T, T),
    "a user name that is missing": connect_parts(0x82, C),
    "a user name that is not announced": connect_parts(0x02, C, T),
    "a password that is missing": connect_parts(0x42, C),
    "a password that is not announced": connect_parts(0x82, C, T, T),
    "no client id": connect_parts(0x02),
    "no properties": connect_parts(0x02, C, block=b""),
    "receive maximum 0": connect_parts(0x02, C, block=b"\3\x21\0\0"),
    "maximum packet size 0": connect_parts(0x02, C, block=b"\5\x27\0\0\0\0"),
    "the session expiry interval twice": connect_parts(
        0x02, C, block=b"\x0a\x11\0\0\0\1\x11\0\0\0\1"
    ),
    "a property of PUBLISH": connect_parts(0x02, C, block=b"\2\1\0"),
    "authentication data without a method": connect_parts(0x02, C, block=b"\3\x16\0\0"),
}


@pytest.mark.parametrize("name", MALFORMED)
async def test_malformed_connect_is_refused(name: str) -> None:
    async with serving() as node, socket_to(node) as raw:
        raw.send(MALFORMED[name])
        for kind, _, body in await raw.closed():  # a CONNACK with the reason is optional
            assert (kind, body[0]) == (packets.CONNACK, 0)
            assert body[1] >= 0x80


async def test_connect_fields_are_read_in_order() -> None:
    async with serving() as node, client5(node, "watcher") as watcher:
        await watcher.subscribe(("topic", 2))
        will = ("topic", b"message", 1, False)
        options = {"will": will, "will_values": [(p.CONTENT_TYPE, "text")]}
        async with client5(node, "client", login=("user", b"\xff\0"), **options):
            pass
        flags, topic, payload, _, values = await watcher.publish()
        assert (flags, topic, payload) == (2, "topic", b"message")
        assert values == [(p.CONTENT_TYPE, "text")]


async def test_password_needs_no_user_name() -> None:
    async with serving() as node, socket_to(node) as raw:
        raw.send(connect_parts(0x42, C, field(b"secret")))
        assert (await raw.expect(packets.CONNACK))[:2] == b"\0\0"


async def test_connack_is_the_first_packet_and_the_only_one() -> None:
    async with serving() as node:
        async with client5(node, "s", values=SESSION_STAYS) as sub:
            await sub.subscribe(("t", 1))
        async with client5(node, "pub") as pub:
            pub.send(publish5("t", qos=1, packet_id=1))
            await pub.expect(packets.PUBACK)
        async with socket_to(node) as raw:
            raw.send(connect5("s", clean=False, values=SESSION_STAYS), packets.PINGREQ_PACKET)
            kinds = [(await raw.packet())[0] for _ in range(3)]
            assert kinds[0] == packets.CONNACK
            assert set(kinds[1:]) == {packets.PUBLISH, packets.PINGRESP}


async def test_empty_client_id_gets_a_new_one_that_its_session_keeps() -> None:
    async with serving() as node:
        async with client5(node, "", values=SESSION_STAYS) as one, client5(node, "") as other:
            assigned = one.connack[2][p.ASSIGNED_CLIENT_ID]
            assert assigned != other.connack[2][p.ASSIGNED_CLIENT_ID]
            await one.subscribe(("t", 1))
        async with client5(node, assigned, clean=False) as again:
            assert again.connack[0]
            assert p.ASSIGNED_CLIENT_ID not in again.connack[2]


async def test_refused_client_is_closed_and_its_packets_are_ignored() -> None:
    method = [(p.AUTHENTICATION_METHOD, "unknown")]
    async with serving() as node, client5(node, "watcher") as watcher:
        await watcher.subscribe(("#", 0))
        async with socket_to(node) as raw:
            raw.send(connect5(values=method), publish5("t"))
            present, code = (await raw.expect(packets.CONNACK))[:2]
            assert (present, code) in {(0, 0x8C), (0, 0x87)}
            assert await raw.closed() == []
        assert await watcher.messages() == []


async def test_client_without_authentication_method_gets_no_auth() -> None:
    async with serving() as node, client5(node) as raw:
        assert p.AUTHENTICATION_METHOD not in raw.connack[2]
        assert await raw.rest() == []


@pytest.mark.parametrize("clean", [True, False])
async def test_takeover_disconnects_the_older_connection_with_the_reason(clean) -> None:
    async with (
        serving() as node,
        client5(node, "same", clean=clean) as old,
        client5(node, "same", clean=clean) as new,
    ):
        assert await old.disconnected() == SESSION_TAKEN_OVER
        await new.quiet()


async def test_silence_of_one_and_a_half_keep_alives_disconnects_and_publishes_the_will() -> None:
    loop = asyncio.get_running_loop()
    async with serving() as node, client5(node, "watcher") as watcher:
        await watcher.subscribe(("gone", 0))
        started_s = loop.time()
        async with client5(node, keep_alive_s=1, will=("gone", b"w", 0, False)) as raw:
            assert p.SERVER_KEEP_ALIVE not in raw.connack[2]
            await raw.closed()
            assert loop.time() - started_s >= 1.5
        assert (await watcher.publish())[2] == b"w"


async def test_response_information_is_sent_only_on_request() -> None:
    async with serving() as node:
        for values in ([], [(p.REQUEST_RESPONSE_INFORMATION, 0)]):
            async with client5(node, values=values) as raw:
                assert p.RESPONSE_INFORMATION not in raw.connack[2]


async def test_client_can_do_without_problem_information() -> None:
    without = [(p.REQUEST_PROBLEM_INFORMATION, 0)]
    async with serving() as node, client5(node, values=without) as raw:
        raw.send(publish5("$SYS/x", qos=1, packet_id=1), publish5("t", qos=2, packet_id=2))
        raw.send(ack(packets.PUBREL, 2), ack(packets.PUBREL, 99))
        for _ in range(4):
            _, _, body = await raw.packet()
            assert body[3:] in {b"", b"\0"}  # no property


@pytest.mark.parametrize("size_bytes", [8, 30])
async def test_connack_is_no_longer_than_the_client_accepts(size_bytes: int) -> None:
    values = [(p.MAXIMUM_PACKET_SIZE, size_bytes)]
    async with serving() as node:
        for refused in ([], [(p.AUTHENTICATION_METHOD, "unknown")]):
            async with socket_to(node) as raw:
                raw.send(connect5(values=[*values, *refused]), packets.DISCONNECT_PACKET)
                for _, _, body in await raw.closed():
                    assert 2 + len(body) <= size_bytes
