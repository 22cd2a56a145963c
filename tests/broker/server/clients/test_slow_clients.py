"""Slow clients, limits and faults: which client is affected, and that others are served."""

import asyncio
import contextlib
import dataclasses
import errno
import socket
from contextlib import AsyncExitStack
from unittest.mock import Mock

import pytest

from flockmq_broker.base.errors import CannotListen, PortInUse
from flockmq_broker.mqtt import packets
from flockmq_broker.server.clients.broker import EmbeddedBroker
from flockmq_broker.server.limits import Limits
from tests.broker.server.clients.harness import (
    WIDE,
    FakeNode,
    client,
    connect_packet,
    running,
    socket_to,
)
from tests.support.waiting import DEADLINE_S

publish = packets.encode_publish


async def test_slow_qos0_subscriber_loses_the_oldest_messages_without_delaying_others() -> None:
    limits = Limits(qos0_queue_bytes_max=20_000, unsent_bytes_high=20_000, unsent_bytes_low=1)
    async with running(limits=limits) as node, client(node) as slow, client(node) as pub:
        await slow.subscribe("t")
        slow.writer.transport.pause_reading()
        sent = 0
        while not node.broker.statistics().counters.shed:
            for _ in range(50):
                pub.send(publish("t", sent.to_bytes(4, "big") + bytes(1000)))
                sent += 1
            await pub.quiet()
        slow.writer.transport.resume_reading()
        seen = []
        while not seen or seen[-1] != sent - 1:
            seen.append(int.from_bytes((await slow.publish())[2][:4], "big"))
        assert seen == sorted(set(seen))
        assert len(seen) + node.broker.statistics().counters.shed == sent


async def test_qos0_burst_within_one_turn_is_limited() -> None:
    limits = Limits(qos0_queue_bytes_max=15_000)
    async with running(limits=limits) as node, client(node) as sub:
        await sub.subscribe("t", 1)
        for number in range(1000):
            node.broker.route("t", number.to_bytes(4, "big") + bytes(100), 0)
        node.broker.route("t", b"kept", 1)
        node.request_flush()
        first, *others = [await sub.publish() for _ in range(40)]
        assert first[2] == b"kept"
        numbers = [int.from_bytes(entry[2][:4], "big") for entry in others]
        shed = node.broker.statistics().counters.shed
        assert numbers[0] == shed > 0
        assert numbers == list(range(shed, shed + len(numbers)))


@pytest.mark.parametrize("kind", ["clean", "persistent"])
async def test_only_persistent_sessions_wait_for_the_flush(kind: str) -> None:
    clean = kind == "clean"
    async with running() as node, client(node, "s", clean=clean) as sub, client(node) as pub:
        await sub.subscribe("t", 1)
        asked = asyncio.Event()
        node.request_flush = asked.set
        pub.send(publish("t", b"0"))
        if clean:
            assert (await sub.publish())[2] == b"0"
            assert not asked.is_set()
            pub.send(publish("t", b"1", 1, packet_id=1))
            assert (await sub.publish())[2] == b"1"
        async with asyncio.timeout(DEADLINE_S):
            await asked.wait()
        node.flush()
        if clean:
            await pub.expect(packets.PUBACK)
        else:
            assert (await sub.publish())[2] == b"0"


async def test_many_subscribers_get_each_message_once_and_in_order_over_several_turns() -> None:
    async with running(limits=WIDE) as node, AsyncExitStack() as stack:
        readers = [await stack.enter_async_context(client(node)) for _ in range(12)]
        for reader in readers:
            await reader.subscribe("#", 1)
        broker = node.broker
        # The slice is used up at the second check in a turn.
        broker._router.slices._slice_s = 1e-9
        for number in range(50):
            broker.route(f"t/{number}", b"%d" % number, number % 2)
            if number % 10 == 9:
                before = broker.statistics().counters.messages_out
                node.flush()
                assert 0 < broker.statistics().counters.messages_out - before < 12 * 10
                await asyncio.sleep(0)
        for reader in readers:
            assert [(await reader.publish())[2] for _ in range(50)] == [
                b"%d" % n for n in range(50)
            ]
            await reader.quiet()


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["clean", "persistent"])
async def test_slow_qos1_subscriber_gets_everything_at_its_own_pace(kind: str) -> None:
    limits = Limits(inflight_messages_max=3, queue_messages_max=5)
    async with (
        running(limits=limits) as node,
        client(node) as pub,
        client(node, "slow", clean=kind == "clean") as slow,
    ):
        await slow.subscribe("t", 1)
        sent = [b"%d" % number for number in range(1500)]
        pub.send(*(publish("t", payload, 1, packet_id=1) for payload in sent[:1400]))
        await node.until(lambda: len(node.published) == 1400)
        session = node.broker.sessions["slow"]
        assert (len(session.queue.messages), session.waiting) == (5, 1397)
        seen = await slow.take(700)
        pub.send(*(publish("t", payload, 1, packet_id=1) for payload in sent[1400:]))
        assert seen + await slow.take(800) == sent
        await slow.quiet()
        assert not node.broker.log.cursors
        counters = node.broker.statistics().counters
        assert (counters.slow_consumers, counters.dropped_offline) == (0, 0)


async def test_messages_queued_while_a_client_was_away_do_not_make_it_slow() -> None:
    limits = Limits(inflight_messages_max=2, queue_messages_max=40, lag_messages=2, lag_max_s=0.01)
    async with running(limits=limits) as node, client(node) as pub:
        async with client(node, "away", clean=False) as away:
            await away.subscribe("t", 1)
            away.send(packets.DISCONNECT_PACKET)
            await away.closed()
        for number in range(40):
            pub.send(publish("t", b"%d" % number, 1, packet_id=1))
            await pub.expect(packets.PUBACK)
        async with client(node, "away", clean=False) as away:
            for number in range(60):
                if (
                    number < 20
                ):  # live messages wait behind the queue, without delaying the publisher
                    pub.send(publish("t", b"%d" % (40 + number), 1, packet_id=1))
                    await pub.expect(packets.PUBACK)
                _, _, payload, packet_id = await away.publish()
                assert payload == b"%d" % number
                away.send(packets.encode_ack(packets.PUBACK, packet_id))
            await away.quiet()
        assert node.broker.statistics().counters.slow_consumers == 0


@pytest.mark.slow
async def test_publisher_that_never_reads_is_disconnected() -> None:
    async with running(limits=Limits(unsent_bytes_max=50_000)) as node, AsyncExitStack() as stack:
        for listener in node.broker.listeners.open.values():
            for listening in listener.sockets:  # or the kernel takes two million answers
                listening.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4_096)
        pub = await stack.enter_async_context(client(node))
        pub.writer.transport.pause_reading()
        ping = packets.PINGREQ_PACKET * 10_000
        with contextlib.suppress(ConnectionError):  # it may be cut off while it sends
            while not node.broker.statistics().counters.slow_consumers:
                pub.send(ping)
                await asyncio.wait_for(pub.writer.drain(), DEADLINE_S)
                await asyncio.sleep(0)
        assert node.broker.statistics().counters.slow_consumers == 1


async def test_clients_over_the_limit_are_refused_and_operators_are_served(
    caplog: pytest.LogCaptureFixture,
) -> None:
    limits = Limits(connections_max=2, operators_max=1)
    async with running(limits=limits) as node:
        async with (
            client(node, "first"),
            client(node, "second") as second,
            AsyncExitStack() as stack,
        ):
            for name, code in (("third", 3), ("flockmq-1", 0), ("flockmq-2", 3), ("flockmq-3", 3)):
                raw = await stack.enter_async_context(socket_to(node))
                raw.send(connect_packet(name))
                await raw.expect(packets.CONNACK, bytes((0, code)))
            await second.quiet()
            async with client(node, "second") as again:  # in place of the one that it still had
                await again.quiet()
            counters = node.broker.statistics().counters
            assert counters.connections_refused == 3
            assert (
                counters.last_connection_refused
                == "client flockmq-3: 2 clients are connected already"
            )
            assert "refusing client third: 2 clients are connected" in caplog.text
        await node.until(lambda: node.broker.statistics().connections == 0)
        async with client(node) as again:
            await again.quiet()


async def test_client_that_reconnects_does_not_make_room_for_another_one() -> None:
    async with (
        running(limits=Limits(connections_max=1)) as node,
        client(node, "first"),
        client(node, "first") as again,
        socket_to(node) as second,
    ):
        await node.until(lambda: node.broker.statistics().connections == 2)
        second.send(connect_packet("second"))
        await second.expect(packets.CONNACK, b"\0\3")
        await again.quiet()


async def test_session_whose_client_did_not_return_is_removed_over_the_limit() -> None:
    async with running(limits=Limits(sessions_max=2)) as node:
        for name in ("a", "b", "a", "c"):
            async with client(node, name, clean=False) as one:
                await one.subscribe("t")
            await node.until(lambda: node.broker.statistics().connections == 0)
        assert node.broker.statistics().subscriptions == 2
        for name, present in (("a", True), ("c", True), ("b", False)):
            async with client(node, name, clean=False) as one:
                assert one.present == present


async def test_subscriptions_over_the_limit_are_refused() -> None:
    async with running(limits=Limits(subscriptions_per_session_max=2)) as node, client(node) as sub:
        codes = [await sub.subscribe(topic, 1) for topic in ("a", "b", "c", "a")]
        assert codes == [1, 1, 0x80, 1]


async def test_port_in_use_is_reported_and_leaves_no_listener_open() -> None:
    async with running(websocket=True) as node:
        taken = node.broker.port
        with pytest.raises(PortInUse, match=f"127.0.0.1:{taken}.*another") as caught:
            await EmbeddedBroker(FakeNode(), FakeNode(), "x", port=taken).start()
        assert caught.value.__cause__ is None
        half = EmbeddedBroker(FakeNode(), FakeNode(), "x", port=0, websocket_port=taken)
        with pytest.raises(PortInUse):
            await half.start()
        assert half.listeners.open == {}
        await half.shutdown()


async def test_client_is_disconnected_if_the_start_fails(monkeypatch: pytest.MonkeyPatch) -> None:
    node, connected = FakeNode(), AsyncExitStack()
    node.broker = EmbeddedBroker(node, node, "x", port=0, websocket_port=0)
    clients = []

    async def listen(*_: object) -> None:
        clients.append(await connected.enter_async_context(client(node, "early")))
        raise OSError(errno.EADDRINUSE, "")

    monkeypatch.setattr("flockmq_broker.server.transport.websocket.listen_for_websockets", listen)
    async with connected:
        with pytest.raises(PortInUse):
            await node.broker.start()
        assert await clients[0].closed() == []


async def test_address_of_another_machine_is_reported() -> None:
    with pytest.raises(
        CannotListen, match=r"cannot use 203\.0\.113\.1:0: Cannot assign requested address$"
    ):
        await EmbeddedBroker(FakeNode(), FakeNode(), "x", host="203.0.113.1", port=0).start()


async def test_client_disconnected_as_slow_gets_no_old_replies_when_it_returns() -> None:
    limits = Limits(inflight_messages_max=1, replay_messages_max=1)
    async with running(limits=limits) as node:
        async with client(node, "both", clean=False) as both:
            await both.subscribe("t", 1)
            node.retained.update({"r/1": (b"r", 0), "r/2": (b"r", 0)})
            too_much = packets.encode_subscribe(2, [("r/+", 0)])
            both.send(*(publish("t", b"%d" % n, 1, packet_id=7) for n in range(3)), too_much)
            await both.closed()
        async with client(node, "both", clean=False) as both:
            assert (await both.publish())[2] == b"0"
            await both.quiet()


async def test_exception_in_the_node_ends_only_its_connection() -> None:
    async with running() as node, client(node) as victim, client(node) as other:
        reported = []
        asyncio.get_running_loop().set_exception_handler(lambda _, seen: reported.append(seen))
        node.client_publish = None
        victim.send(publish("t", b"x"))
        assert await victim.closed() == []
        await other.quiet()
        assert len(reported) == 1


async def test_shutdown_closes_all_connections() -> None:
    async with running() as node, client(node, will=("gone", b"w", 0, False)) as one:
        await node.broker.shutdown()
        assert await one.closed() == []
        assert node.broker.statistics().sessions == 0
        await node.broker.shutdown()


async def test_connection_accepted_during_shutdown_is_closed() -> None:
    async with running() as node:
        late = Mock(get_extra_info=lambda _: ("127.0.0.1", 1))
        await node.broker.shutdown()
        node.broker._new_connection().connection_made(
            late
        )  # event loops may report it a turn later
        late.abort.assert_called_once()
        assert node.broker.statistics().connections == 0


async def test_statistics_are_a_copy() -> None:
    async with running() as node, client(node) as one:
        before = node.broker.statistics()
        one.send(publish("t", b"x"))
        await one.quiet()
        after = node.broker.statistics()
        assert (before.counters.messages_in, after.counters.messages_in) == (0, 1)
        with pytest.raises(dataclasses.FrozenInstanceError):
            after.connections = 0


@pytest.mark.slow
async def test_publisher_waits_for_a_subscriber_that_lags() -> None:
    limits = Limits(inflight_messages_max=2, queue_messages_max=20, lag_messages=10, lag_max_s=10)
    async with running(limits=limits) as node, client(node) as pub, client(node) as sub:
        await sub.subscribe("t", 1)
        window = asyncio.Semaphore(6)  # as a client's own

        async def write() -> None:
            for number in range(1, 301):
                await window.acquire()
                pub.send(publish("t", b"%d" % number, 1, packet_id=number))

        async def read_acknowledgements() -> None:
            for number in range(1, 301):
                await pub.expect(packets.PUBACK, number.to_bytes(2, "big"))
                window.release()

        async def read() -> None:
            for number in range(1, 301):
                _, _, payload, packet_id = await sub.publish()
                assert payload == b"%d" % number
                for _ in range(10):  # turns of the loop: slower than the publisher
                    await asyncio.sleep(0)
                sub.send(packets.encode_ack(packets.PUBACK, packet_id))

        await asyncio.gather(write(), read_acknowledgements(), read())
        assert node.broker.statistics().counters.slow_consumers == 0


async def test_stuck_subscriber_delays_a_publisher_only_briefly() -> None:
    limits = Limits(inflight_messages_max=2, lag_messages=10, lag_max_s=0.05)
    async with running(limits=limits) as node, client(node) as pub, client(node) as stuck:
        await stuck.subscribe("t", 1)
        for number in range(1, 14):
            pub.send(publish("t", b"x", 1, packet_id=number))
        await node.until(lambda: len(node.published) == 13)
        seen = [await pub.expect(packets.PUBACK) for _ in range(13)]
        assert [int.from_bytes(body, "big") for body in seen] == list(range(1, 14))
        assert len(await stuck.messages()) == 2
        assert node.broker.statistics().counters.slow_consumers == 0


async def test_client_that_publishes_to_itself_does_not_block_itself() -> None:
    limits = Limits(inflight_messages_max=2, lag_messages=10)
    async with running(limits=limits) as node, client(node) as both:
        await both.subscribe("t", 1)
        for number in range(1, 16):
            both.send(publish("t", b"x", 1, packet_id=number))
        acknowledged = delivered = 0
        while acknowledged < 15 or delivered < 15:
            kind, flags, body = await both.packet()
            if kind == packets.PUBACK:
                acknowledged += 1
            else:
                delivered += 1
                packet_id = packets.parse_publish(flags, body)[2]
                both.send(packets.encode_ack(packets.PUBACK, packet_id))
        assert node.broker.statistics().counters.slow_consumers == 0


@pytest.mark.parametrize("qos", [0, 1])
async def test_bridge_does_not_get_its_own_messages_and_gets_retain_unchanged(qos):
    async with (
        running() as node,
        client(node, "bridge", level=0x84) as bridge,
        client(node, "other") as other,
    ):
        for each in (bridge, other):
            assert await each.subscribe("t/#", qos) == qos
        for number in range(3):
            bridge.send(packets.encode_publish("t/x", b"same", qos, packet_id=number + 1))
        for _ in range(3):
            assert (await other.publish())[:3] == (qos << 1, "t/x", b"same")
            if qos:
                await bridge.expect(packets.PUBACK)
        other.send(packets.encode_publish("t/x", b"same", qos, packet_id=9, retained=True))
        assert (await bridge.publish())[:3] == (qos << 1 | packets.FLAG_RETAIN, "t/x", b"same")
        node.broker.route("t/y", b"", qos, retained=True)
        node.request_flush()
        assert (await bridge.publish())[:3] == (qos << 1 | packets.FLAG_RETAIN, "t/y", b"")
        await bridge.quiet()


@pytest.mark.parametrize("reconnects", [False, True])
async def test_client_that_acknowledges_in_batches_gets_whole_batches(reconnects) -> None:
    async with (
        running(limits=Limits(first_acknowledgement_s=0.02)) as node,
        AsyncExitStack() as stack,
    ):
        reader = await stack.enter_async_context(client(node, "reader", clean=False))
        writer = await stack.enter_async_context(client(node))
        await reader.subscribe("t", 1)
        writer.send(
            *(publish("t", b"%d" % number, qos=1, packet_id=number + 1) for number in range(300))
        )
        if reconnects:
            for _ in range(100):
                await reader.publish()
            reader = await stack.enter_async_context(client(node, "reader", clean=False))
        for first in range(0, 300, 100):
            batch = [await reader.publish() for _ in range(100)]
            assert [int(each[2]) for each in batch] == list(range(first, first + 100))
            reader.send(*(packets.encode_ack(packets.PUBACK, each[3]) for each in batch))
