"""A large message takes several turns, and is acknowledged once all of it is stored."""

import asyncio
import shutil
from random import Random
from types import SimpleNamespace

import pytest

from flockmq_broker.mesh.limits import LARGE_MESSAGE_BYTES_MAX
from flockmq_broker.mesh.wire.pieces import PIECES_MAX, seems_piece
from flockmq_broker.mqtt import packets
from flockmq_broker.mqtt.client_packets import NO_LOCAL
from flockmq_broker.storage.store.commits import Durability
from flockmq_broker.storage.store.state_store import Store
from tests.broker.node.clients import session
from tests.broker.node.fleet import Listener, start
from tests.broker.server.clients.client5 import client5, publish5
from tests.support.waiting import until

LARGE = Random(0).randbytes(LARGE_MESSAGE_BYTES_MAX)


def after_kill(folder, tmp_path):
    """Return what a device would restore if it was killed now."""
    copy = tmp_path / "copy"
    shutil.copytree(folder, copy)
    store = Store(copy)
    try:
        return store.boot()
    finally:
        store.close()


@pytest.mark.slow_cases
@pytest.mark.parametrize("durability", list(Durability))
@pytest.mark.parametrize("retained", [False, True])
async def test_programs_and_clients_wait_until_all_pieces_are_stored(
    tmp_path, durability, retained
):
    node = await start("a", tmp_path, durability=durability)
    here = Listener(node)
    async with session(node, present=False) as client:
        client.send(packets.encode_publish("t", LARGE, 1, packet_id=1, retained=retained))
        client.send(packets.encode_publish("t", b"next", 1, packet_id=2, retained=retained))
        await client.expect(packets.PUBACK, b"\0\1")
        restored = after_kill(tmp_path / "a", tmp_path)
        await client.expect(packets.PUBACK, b"\0\2")
    assert sum(seems_piece(own.body) for own in restored.own) == PIECES_MAX
    assert here.payloads("t") == [LARGE, b"next"]
    first = asyncio.create_task(node.publish("u", LARGE, retained=retained))
    await asyncio.sleep(0)
    await node.publish("v", b"beside it")
    assert first.done()
    assert not node._commits.unfinished_turn
    await node.stop()


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_node_that_stops_stores_all_of_it(tmp_path):
    node = await start("a", tmp_path)
    node.publish_nowait("t", LARGE, qos=1, retained=True)
    await node.stop()
    node = await start("a", tmp_path)
    assert node.retained_value("t") == LARGE
    other = await start("b", tmp_path, [node])
    there = Listener(other)
    await until(lambda: there.payloads("t") == [LARGE], "the message")
    await other.stop()
    await node.stop()


async def test_client_gets_nothing_back_of_its_own_large_message_and_those_behind_it(tmp_path):
    node = await start("a", tmp_path)
    served = SimpleNamespace(broker=node)
    async with client5(served, "a") as a, client5(served, "b") as b:
        await a.subscribe(("t", 1 | NO_LOCAL))
        await b.subscribe(("t", 0))
        a.send(publish5("t", LARGE, 1, packet_id=1), publish5("t", b"same", 1, packet_id=2))
        b.send(publish5("t", b"same"))
        got = [(await b.publish())[2] for _ in range(3)]
        assert sorted(got) == sorted([LARGE, b"same", b"same"])
        assert [payload for _, _, payload, _, _ in await a.messages()] == [b"same"]
    await node.stop()
