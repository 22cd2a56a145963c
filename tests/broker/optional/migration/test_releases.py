"""A session moves through a device of a release without migration, and to and from those of later releases."""

import asyncio
from contextlib import AsyncExitStack, suppress

import pytest

from flockmq.testing import until
from flockmq_broker.mqtt import packets
from flockmq_broker.node.node import BrokerNode
from flockmq_broker.optional.migration.transfer import search
from flockmq_broker.server.links.link import Neighbour
from flockmq_broker.storage.store.state_store import Store
from tests.broker.server.clients.harness import RawClient, connect_packet
from tests.support.releases import environment, old_broker
from tests.support.waiting import DEADLINE_S


async def connected(port, name, address="127.0.0.2"):
    """Return a client with a persistent session, whether that was present, and CONNACK's code."""
    streams = await asyncio.open_connection("127.0.0.1", port, local_addr=(address, 0))
    client = RawClient(*streams)
    client.send(connect_packet(name, clean=False))
    return client, *await client.expect(packets.CONNACK)


async def publish(client, topic, payload):
    field = packets.string_field(topic)
    client.send(packets.publish_frame(2, field, payload, 1))
    await client.expect(packets.PUBACK)


async def move(a, old, b):
    local_a, *_ = await connected(a, "local", "127.0.0.1")
    local_b, *_ = await connected(b, "local", "127.0.0.1")
    # Messages that arrive show that all three are linked, and that earlier ones have arrived.
    await local_b.subscribe("ready", 1)
    async with asyncio.timeout(DEADLINE_S):
        while not await local_b.messages():
            await publish(local_a, "ready", b"")
            await asyncio.sleep(0.1)
    client, *_ = await connected(a, "c")
    await client.subscribe("t", 1)
    client.send(b"\xe0\0")
    await client.closed()
    await publish(local_a, "t", b"waits")
    await publish(local_a, "ready", b"listed")
    while (await local_b.publish())[2] != b"listed":
        pass
    async with asyncio.timeout(DEADLINE_S):
        while (moved := await connected(b, "c"))[2]:
            moved[0].writer.close()
    assert moved[1] == 1
    assert await moved[0].take(1) == [b"waits"]
    at_old, is_present, _ = await connected(old, "c")
    assert not is_present
    for each in (local_a, local_b, client, moved[0], at_old):
        each.writer.close()
        with suppress(ConnectionError):
            await each.writer.wait_closed()


@pytest.mark.slow
@pytest.mark.parametrize("release", ["0.1.0", "0.3.0"])
async def test_session_moves_through_an_earlier_release_but_not_to_it(
    tmp_path, monkeypatch, release
):
    async def story(old):
        async with AsyncExitStack() as stack:
            ports = []
            for name in "ab":
                neighbours = [Neighbour("old", "127.0.0.1", old)]
                node = BrokerNode(name, Store(tmp_path / name), port=0, neighbours=neighbours)
                await node.start()
                stack.push_async_callback(node.stop)
                ports.append(node.port)
            await move(ports[0], old, ports[1])

    monkeypatch.setattr(search, "LAST_ANSWER_S", DEADLINE_S)  # for a busy machine
    with old_broker(environment(release, tmp_path / release), tmp_path / "old") as (_, port):
        await story(port)


async def resumed(port):
    """Return a client that has got its session at a device, after as many attempts as that takes."""
    async with asyncio.timeout(DEADLINE_S):
        while (attempt := await connected(port, "c"))[2]:
            attempt[0].writer.close()
    assert attempt[1] == 1
    return attempt[0]


async def leave(client):
    await client.messages()  # the device has read the acknowledgements
    client.send(b"\xe0\0")
    await client.closed()
    client.writer.close()


@pytest.mark.slow
@pytest.mark.parametrize("release", ["0.4.0", "0.5.0"])
async def test_session_moves_to_and_from_a_release_and_outlasts_it(tmp_path, release):
    with old_broker(environment(release, tmp_path / release), tmp_path / "old") as (process, old):
        node = BrokerNode(
            "a", Store(tmp_path / "a"), port=0, neighbours=[Neighbour("old", "127.0.0.1", old)]
        )
        await node.start()
        try:
            await until(node.has_neighbours, "the link")
            client, *_ = await connected(node.port, "c")
            await client.subscribe("t", 1)
            for number, port in enumerate((old, node.port, old)):
                await until(lambda: is_copied(node), "a replica on the other device")
                await leave(client)
                await node.publish("t", b"%d" % number, qos=1)
                client = await resumed(port)
                assert await client.take(1) == [b"%d" % number]
                is_here = port == node.port
                await until(lambda here=is_here: ("c" in node.clients.sessions) == here, "the move")
            await until(lambda: is_copied(node), "a replica here")
            await leave(client)
            process.kill()
            await node.publish("t", b"last", qos=1)
            client = await resumed(node.port)
            while await client.take(1) != [b"last"]:
                pass
            await leave(client)
        finally:
            await node.stop()


def is_copied(node):
    sessions = node.statistics().broker.log.movable
    return sessions.copied or sessions.copies
