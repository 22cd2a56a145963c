"""Sections 3.1.2.5 to 3.1.2.7 and 3.1.3.2: the will, its properties and its delay."""

import asyncio

import pytest

from flockmq_broker.mqtt import packets
from flockmq_broker.mqtt import properties as p
from tests.broker.server.clients.client5 import client5
from tests.broker.server.clients.conformance.broker import serving
from tests.broker.server.clients.conformance5.frames import (
    SESSION_STAYS,
    connect_parts,
    disconnect5,
    field,
)
from tests.broker.server.clients.harness import socket_to

WILL = ("gone", b"will", 1, False)
DELAYED = [(p.WILL_DELAY, 1000)]
PROPERTIES = [
    (p.PAYLOAD_FORMAT, 1),
    (p.CONTENT_TYPE, "text/plain"),
    (p.RESPONSE_TOPIC, "answers"),
    (p.CORRELATION_DATA, b"\0\xff"),
]


@pytest.mark.parametrize("qos", [0, 1, 2])
@pytest.mark.parametrize("retained", [False, True])
async def test_will_is_published_with_its_qos_retain_and_properties(qos, retained) -> None:
    async with serving() as node, client5(node, "watcher") as watcher:
        await watcher.subscribe(("gone", 2))
        will = ("gone", b"will", qos, retained)
        async with client5(node, will=will, will_values=PROPERTIES):
            pass
        flags, _, payload, _, values = await watcher.publish()
        assert (flags, payload, sorted(values)) == (qos << 1, b"will", sorted(PROPERTIES))
        async with client5(node, "late") as late:
            await late.subscribe(("gone", 2))
            assert [flags for flags, *_ in await late.messages()] == [qos << 1 | 1] * retained


async def test_will_is_published_once() -> None:
    async with serving() as node, client5(node, "watcher") as watcher:
        await watcher.subscribe(("gone", 1))
        async with client5(node, will=WILL, values=SESSION_STAYS):
            pass
        assert (await watcher.publish())[2] == b"will"
        for _ in range(2):
            async with client5(node, clean=False, values=SESSION_STAYS) as raw:
                await raw.rest()
        assert await watcher.messages() == []


async def test_disconnect_removes_the_will_unless_it_asks_for_it() -> None:
    async with serving() as node, client5(node, "watcher") as watcher:
        await watcher.subscribe(("gone", 1))
        for packet, count in (
            (packets.DISCONNECT_PACKET, 0),
            (disconnect5(0), 0),
            (disconnect5(4), 1),
            (disconnect5(0x80), 1),
        ):
            async with client5(node, will=WILL) as raw:
                raw.send(packet)
                assert await raw.closed() == []
            assert len(await watcher.messages()) == count, packet


async def test_will_waits_for_its_delay() -> None:
    loop = asyncio.get_running_loop()
    async with serving() as node, client5(node, "watcher") as watcher:
        await watcher.subscribe(("gone", 1))
        async with client5(node, will=WILL, will_values=[(p.WILL_DELAY, 1)], values=SESSION_STAYS):
            lost_s = loop.time()
        assert (await watcher.publish())[2] == b"will"
        assert loop.time() - lost_s >= 1  # however busy the machine: never sooner


async def test_will_is_not_published_if_the_client_resumes_its_session_within_the_delay() -> None:
    async with serving() as node, client5(node, "watcher") as watcher:
        await watcher.subscribe(("gone", 1))
        async with client5(node, will=WILL, will_values=DELAYED, values=SESSION_STAYS):
            pass
        async with client5(node, clean=False) as raw:
            await raw.rest()
            raw.send(packets.DISCONNECT_PACKET)
            await raw.closed()
        assert await watcher.messages() == []


async def test_delayed_will_is_published_when_the_session_ends() -> None:
    async with serving() as node, client5(node, "watcher") as watcher:
        await watcher.subscribe(("gone", 1))
        async with client5(node, will=WILL, will_values=DELAYED):  # its session ends at once
            pass
        assert (await watcher.publish())[2] == b"will"
        async with client5(node, will=WILL, will_values=DELAYED, values=SESSION_STAYS):
            pass
        async with client5(node, clean=True):
            assert (await watcher.publish())[2] == b"will"


async def test_will_keeps_the_order_of_its_user_properties() -> None:
    block = p.with_length(b"".join(b"\x26" + field(b"k") + field(value) for value in (b"2", b"1")))
    async with serving() as node, client5(node, "watcher") as watcher:
        await watcher.subscribe(("gone", 0))
        async with socket_to(node) as raw:
            raw.send(connect_parts(6, field(b"c"), block, field(b"gone"), field(b"")))
            await raw.expect(packets.CONNACK)
        assert await watcher.packet() == (packets.PUBLISH, 0, field(b"gone") + block)
