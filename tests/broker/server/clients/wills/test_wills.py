"""Wills across restarts and across the mesh: when they are published, and when not."""

import asyncio
import json
import socket
import struct

import pytest

from flockmq_broker.mqtt import packets
from flockmq_broker.server.clients.wills.client_notice import ClientNotice
from flockmq_broker.server.limits import Limits
from flockmq_broker.topics.clients_topic import CLIENTS_TOPIC
from tests.broker.node.fleet import chain
from tests.broker.server.clients.harness import client, connect_packet, running, socket_to
from tests.broker.server.clients.restarts import SOON, restart, restarted, store
from tests.support.waiting import until

WILL = ("pump/status", b"offline", 1, True)
PUBLISHED = (*WILL[:2], 1, True)


def client_notices(node):
    """Return the notices about clients that the node published to the mesh."""
    return [json.loads(payload) for topic, payload, *_ in node.published if topic == CLIENTS_TOPIC]


def wills(node):
    return [entry for entry in node.published if entry[0] != CLIENTS_TOPIC]


@pytest.mark.slow_cases
@pytest.mark.parametrize("keep_alive_s", [0, 1])
@pytest.mark.parametrize("clean", [False, True])
async def test_will_is_published_after_a_restart_if_the_client_stays_away(
    clean, keep_alive_s
) -> None:
    async with (
        running() as node,
        client(node, "pump", clean=clean, keep_alive_s=keep_alive_s, will=WILL),
        client(node, "polite", will=("polite", b"w", 0, False)) as polite,
    ):
        polite.send(packets.DISCONNECT_PACKET)
        await polite.closed()
        again = await restarted(node)
        try:
            await again.until(lambda: again.published)
            assert again.published == [PUBLISHED]
            assert again.broker._router.wills.size_bytes == 0
            third = await restarted(again)  # it is not published again
            assert not third.broker._router.wills.size_bytes
            await third.broker.shutdown()
        finally:
            await again.broker.shutdown()


async def test_will_is_dropped_if_the_client_reconnects_in_time_after_a_restart() -> None:
    async with running() as node, client(node, "pump", keep_alive_s=60, will=WILL):
        again = await restarted(node, limits=Limits())
        try:
            async with client(again, "pump", will=("other", b"w", 0, False)) as back:
                await back.quiet()
                assert again.published == []
                assert again.broker._router.wills.size_bytes == len("other") + 1
        finally:
            await again.broker.shutdown()


async def test_will_of_a_reconnected_client_is_stored() -> None:
    async with running() as node, client(node, "pump", keep_alive_s=1, will=WILL):
        database = store(node)
        async with client(node, "pump", keep_alive_s=1, will=WILL):
            again = await restarted(node, database=database)
            await again.until(lambda: again.published)
            assert again.published == [PUBLISHED]
            await again.broker.shutdown()


async def test_wills_at_shutdown_are_published_after_the_next_start() -> None:
    async with running() as node, client(node, "pump", keep_alive_s=1, will=WILL):
        await node.broker.shutdown()
        assert node.published == []
        again = await restarted(node)
        await again.until(lambda: again.published)
        assert again.published == [PUBLISHED]
        await again.broker.shutdown()


async def test_neighbours_are_asked_once_about_all_clients_lost_together() -> None:
    async with running(limits=SOON) as node, client(node, "mesh-b") as link:
        await link.subscribe("mesh/v1/b/self")
        async with client(node, "one", will=WILL) as one, client(node, "two", will=WILL) as two:
            assert node.published == []  # connecting publishes nothing
            for lost in (one, two):
                lost.writer.transport.abort()
        await node.until(lambda: len(wills(node)) == 2)
        (question,) = client_notices(node)
        assert len(set(question["gone"])) == 2
        assert wills(node) == [PUBLISHED] * 2


async def test_will_is_dropped_if_the_client_is_connected_elsewhere() -> None:
    async with running(limits=Limits(will_answer_s=30)) as node, client(node, "mesh-b") as link:
        await link.subscribe("mesh/v1/b/self")
        async with client(node, "pump", will=WILL):
            pass
        await node.until(lambda: client_notices(node))
        for rubbish in (b"", b"{", b"[]", b'{"here": 7}', b"\xff", b'{"here": ["x"], "new": 1}'):
            node.broker.route(CLIENTS_TOPIC, rubbish, 1)
        assert node.broker._router.wills.size_bytes
        query = client_notices(node)[0]
        answer = {"here": query["gone"], "answered": [[query["lost"][0][0], query["query"]]]}
        node.broker.route(CLIENTS_TOPIC, json.dumps(answer).encode(), 1)
        assert not node.broker._router.wills.size_bytes
        assert wills(node) == []


async def test_own_answer_from_before_a_restart_does_not_drop_a_restored_will() -> None:
    """Neighbours return what a device has sent but could not store."""
    async with running() as node, client(node, "pump", keep_alive_s=1, will=WILL):
        (held,) = node.broker.wills.all_wills()
        again = await restarted(node)
        try:
            source = again.broker.router.device, 0, True
            again.broker.wills.on_notice(ClientNotice(here=[held.key]), source)
            assert again.broker.wills.size_bytes
            await again.until(lambda: again.published)
            assert again.published == [PUBLISHED]
        finally:
            await again.broker.shutdown()


async def test_device_answers_for_a_client_that_is_or_soon_will_be_connected() -> None:
    async with running() as asking, client(asking, "mesh-b") as link:
        await link.subscribe("mesh/v1/b/self")
        async with client(asking, "pump", will=WILL):
            pass
        await asking.until(lambda: client_notices(asking))
        question = client_notices(asking)[0]
        async with running() as other, client(other, "pump", will=("elsewhere", b"w", 0, False)):
            other.broker.route(CLIENTS_TOPIC, json.dumps(question).encode(), 1)
            await asyncio.sleep(0)
            assert client_notices(other) == []  # the same client id, and another will
            async with client(other, "pump", will=WILL):
                await other.until(lambda: client_notices(other))
                assert [each["here"] for each in client_notices(other)] == [question["gone"]]
                other.broker.route(CLIENTS_TOPIC, json.dumps(question).encode(), 1)
                await other.until(lambda: len(client_notices(other)) == 2)


async def test_will_is_published_when_the_client_returns_to_the_same_device() -> None:
    """The standard requires this (3.1.2-8). The will precedes everything that the client publishes now."""
    async with running() as node, client(node, "mesh-b") as link:
        await link.subscribe("mesh/v1/b/self")
        async with client(node, "pump", will=WILL):
            pass
        await node.until(lambda: client_notices(node))
        async with socket_to(node) as raw:
            raw.send(connect_packet("pump"), packets.encode_publish("pump/status", b"online"))
            await raw.expect(packets.CONNACK, b"\0\0")
            await raw.quiet()
        assert [payload for _, payload, *_ in wills(node)] == [b"offline", b"online"]


async def test_will_is_retried_while_the_node_is_full() -> None:
    async with running() as node:
        async with client(node, "pump", will=WILL):
            node.refuse = 1
        await node.until(lambda: node.published)
        assert node.published == [PUBLISHED]


@pytest.mark.slow
async def test_will_of_a_client_that_moves_is_published_when_its_last_connection_ends(
    tmp_path,
) -> None:
    async with chain(tmp_path, "abc") as (a, b, c):
        for node in (a, b, c):  # the harness looks for the port of a broker
            node.broker = node.clients
        async with client(b, "watcher") as watcher:
            await watcher.subscribe("#", 1)
            async with client(c, "pump", will=WILL) as new:
                async with client(a, "pump", will=WILL) as old:
                    await new.quiet()  # neither has ended the other
                    await old.quiet()
                await until(
                    lambda: not a.clients._router.wills.size_bytes, "word that it has moved"
                )
                assert await watcher.messages() == []
            assert (await watcher.publish())[1:3] == WILL[:2]
            await watcher.quiet()


async def says_online(node, board) -> None:
    """Let a board publish its state, as the only writer of the topic."""
    board.send(packets.encode_publish(WILL[0], b"online", retained=True))
    await board.quiet()
    node.known_wills.published = lambda _, now=node.clock(): now


@pytest.mark.parametrize("is_online", [False, True])
@pytest.mark.virtual_time
async def test_board_that_has_another_client_id_after_a_restart_is_not_shown_as_lost(
    is_online,
) -> None:
    # on virtual time, since the board must be quicker than the will
    async with (
        running() as node,
        client(node, "board-1", will=WILL),
        restart(node) as again,
        client(again, "board-2", will=WILL) as board,
    ):
        if is_online:
            await says_online(again, board)
        own_bytes = len(WILL[0]) + len(WILL[1])
        await until(lambda: again.broker._router.wills.size_bytes == own_bytes, "the old will")
        assert (PUBLISHED in again.published) is not is_online


@pytest.mark.parametrize("end", ["closed", "silent", "reset"])
@pytest.mark.virtual_time
async def test_board_whose_old_connection_is_half_open_is_not_shown_as_lost(end) -> None:
    """A board that has restarted resets it when anything is sent. Who closes it is another one, whose will counts."""
    is_silent = end == "silent"

    async with (
        running() as node,
        client(node, "board-1", keep_alive_s=is_silent, will=WILL) as old,
    ):
        await asyncio.sleep(0.002)  # clocks count milliseconds
        async with client(node, "board-2", will=WILL) as board:
            await says_online(node, board)
            if end == "reset":
                linger = socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0)
                old.writer.get_extra_info("socket").setsockopt(*linger)
            if is_silent:
                await old.closed()
            else:
                old.writer.transport.abort()
            own_bytes = len(WILL[0]) + len(WILL[1])
            await until(lambda: node.broker._router.wills.size_bytes == own_bytes, "the will")
            assert (PUBLISHED in node.published) is (end == "closed")
