"""A device whose neighbours are behind refuses its clients' publishes before its own."""

from types import SimpleNamespace

import pytest

from flockmq_broker.base.errors import Refused
from flockmq_broker.mesh.limits import (
    CLIENTS_BLOCKED_BYTES,
    MESSAGE_BYTES_MAX,
    PUBLISH_REFUSED_BYTES,
)
from flockmq_broker.mesh.state_machine import Mesh
from flockmq_broker.mqtt import packets
from tests.broker.node.clients import session
from tests.broker.node.fleet import Listener, chain
from tests.broker.server.clients.harness import client
from tests.support.waiting import until


@pytest.mark.parametrize(
    ("backlog_bytes", "taken"),
    [
        (CLIENTS_BLOCKED_BYTES - 1_000, {0, 1, "local", "own"}),
        (CLIENTS_BLOCKED_BYTES, {0, "local", "own"}),
        (PUBLISH_REFUSED_BYTES, {0, "local"}),
    ],
)
async def test_publishes_are_refused_by_importance(tmp_path, backlog_bytes, taken):
    async with chain(tmp_path, "a") as (node,):
        Listener(node)  # so that nothing bypasses the mesh
        node._mesh._backlog.size_bytes = backlog_bytes
        found = set()
        for what, topic, qos in ((0, "t", 0), (1, "t", 1), ("local", "local/t", 0)):
            try:
                node.ingress.client_publish(topic, b"x", qos, retained=False)
                found.add(what)
            except Refused:
                pass
        try:
            node.publish_nowait("flock/v1/town/obstacle/a/1", b"{}")
            found.add("own")
        except Refused:
            pass
        assert found == taken


async def test_clients_publishing_in_one_turn_leave_room_for_the_device(tmp_path):
    """However much they publish at once."""

    async with chain(tmp_path, "a") as (node,):
        Listener(node)
        for _ in range(CLIENTS_BLOCKED_BYTES // 100_000 + 1):
            node.ingress.client_publish("t", bytes(100_000), 1, retained=False)
        with pytest.raises(Refused):
            node.ingress.client_publish("t", b"x", 1, retained=False)
        node.publish_nowait("flock/v1/town/obstacle/a/1", b"{}")


async def test_client_is_not_read_from_until_there_is_room(tmp_path, monkeypatch):
    async with chain(tmp_path, "a") as (node,):
        received, full = Listener(node), [True]
        monkeypatch.setattr(
            Mesh, "has_room_for_clients", lambda _, reliable: not (full[0] and reliable)
        )
        async with session(node, clean=True, present=0) as raw:
            for number in range(1, 4):
                raw.send(packets.encode_publish("t", b"%d" % number, 1, packet_id=number))
            raw.send(packets.encode_publish("t", b"behind them", 0))
            await until(
                lambda: node.statistics().broker.counters.bytes_in > 20,
                "its messages to arrive",
            )
            assert not received.payloads("t")
            full[0] = False
            for number in range(1, 4):
                await raw.expect(packets.PUBACK, bytes((0, number)))
        await until(lambda: len(received.payloads("t")) == 4, "all")
        assert received.payloads("t") == [b"1", b"2", b"3", b"behind them"]


async def test_call_that_is_too_long_is_dropped_and_the_client_goes_on(tmp_path):
    async with chain(tmp_path, "a") as (node,), client(SimpleNamespace(broker=node)) as raw:
        call = "flock/v1/town/call/b/infer/a/1"
        raw.send(packets.encode_publish(call, bytes(MESSAGE_BYTES_MAX + 1), 1, packet_id=7))
        raw.send(packets.encode_publish("after", b"x", 1, packet_id=8))
        assert [await raw.expect(packets.PUBACK) for _ in range(2)] == [b"\0\7", b"\0\x08"]
        assert "over the limits of 262144" in node.statistics().broker.counters.last_unfit
