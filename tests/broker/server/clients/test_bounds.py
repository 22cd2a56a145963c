"""Limits of the broker that test_broker.py does not reach."""

import asyncio
from contextlib import AsyncExitStack
from dataclasses import fields
from pathlib import Path

import pytest

from flockmq_broker.base.token_bucket import TokenBuckets
from flockmq_broker.mqtt import packets
from flockmq_broker.server.admission.topic_access import TopicAccess
from flockmq_broker.server.clients.queues.qos0_queue import Qos0Queue
from flockmq_broker.server.clients.sessions.trie import Trie
from flockmq_broker.server.limits import Limits
from flockmq_broker.server.statistics import Counters
from tests.broker.server.clients.harness import client, connect_packet, running, socket_to
from tests.support.waiting import DEADLINE_S, until

publish = packets.encode_publish
SERVER_TESTS = Path(__file__).parents[1]


def test_every_limit_has_a_test() -> None:
    text = "".join(path.read_text() for path in SERVER_TESTS.rglob("test_*.py"))
    bounds = [field.name for field in fields(Limits) if "max" in field.name or "per" in field.name]
    assert [name for name in bounds if f"{name}=" not in text] == []


def test_one_message_above_the_limit_of_the_qos_0_queue_may_wait() -> None:
    counters, limits = Counters(), Limits(message_bytes_max=1 << 28)
    queue = Qos0Queue(limits, counters)
    for frame in bytes(5 << 20), b"small":
        queue.add(frame, 0)
    assert (len(queue), counters.shed) == (2, 0)
    queue.add(bytes(5 << 20), 0)
    assert (len(queue), counters.shed) == (2, 1)


def test_address_may_connect_in_a_burst_and_then_at_a_rate() -> None:
    buckets = TokenBuckets(burst=3, per_s=2.0, addresses_max=2)
    assert [buckets.take("a", 10.0) for _ in range(5)] == [True] * 3 + [False] * 2
    assert buckets.take("b", 10.0)
    assert not buckets.take("a", 10.4)
    assert [buckets.take("a", 10.6) for _ in range(2)] == [True, False]
    buckets.refund("a")
    assert [buckets.take("a", 10.6) for _ in range(2)] == [True, False]
    assert [buckets.take("a", 99.0) for _ in range(4)] == [True] * 3 + [False]
    for other in ("c", "d"):
        buckets.take(other, 99.0)
    buckets.refund("b")  # it was forgotten
    assert [buckets.take("a", 99.0) for _ in range(4)] == [True] * 3 + [False]  # and so forgiven


async def test_connections_over_the_rate_are_closed_and_others_are_served() -> None:
    limits = Limits(connections_burst_per_address=3, connections_per_address_per_s=0.001)
    async with running(limits=limits) as node, client(node) as one:
        for _ in range(3):
            async with socket_to(node, "127.0.0.2") as served:
                served.send(connect_packet("other"))
                await served.expect(packets.CONNACK, b"\0\0")
        for _ in range(3):
            async with socket_to(node, "127.0.0.2") as refused:
                assert await refused.closed() == []
        await one.quiet()
        assert node.broker.statistics().counters.connections_refused == 3


def test_tokens_beyond_the_rate_are_due_one_after_the_other() -> None:
    buckets = TokenBuckets(burst=2, per_s=2.0, addresses_max=2)
    assert [buckets.reserve("a", 10.0, 1.0) for _ in range(5)] == [0, 0, 0.5, 1.0, None]
    assert [buckets.reserve("a", 10.5, 1.0) for _ in range(2)] == [1.0, None]


@pytest.mark.parametrize("address", ["127.0.0.1", "127.0.0.2"])
async def test_script_that_connects_for_each_message_loses_none(address) -> None:
    async with running(limits=Limits(connections_burst_per_address=1)) as node:
        for _ in range(5):
            async with socket_to(node, address) as raw:
                raw.send(connect_packet("script"))
                await raw.expect(packets.CONNACK, b"\0\0")
                raw.send(publish("line", b"x", 1, packet_id=1))
                await raw.expect(packets.PUBACK)
        assert len(node.published) == 5


async def test_messages_of_a_client_that_closes_while_it_waits_are_handled() -> None:
    async with running(limits=Limits(connections_burst_per_address=0)) as node:
        async with socket_to(node) as raw:
            raw.send(connect_packet("hasty") + publish("line", b"x", 0))
        await until(lambda: node.published, "the message")


async def test_connection_beyond_the_rate_waits_and_one_far_beyond_it_is_closed() -> None:
    limits = Limits(
        connections_burst_per_address=1,
        connections_per_address_per_s=0.001,
        connection_wait_s_max=1_500,
    )
    async with running(limits=limits) as node, client(node) as one, socket_to(node) as waiting:
        counters, connect = node.broker.counters, connect_packet("waiting")
        read_bytes, handled = counters.bytes_in, counters.packets_in
        waiting.send(connect)
        await until(lambda: counters.bytes_in == read_bytes + len(connect), "CONNECT")
        async with socket_to(node) as refused:
            assert await refused.closed() == []
        assert (counters.packets_in, counters.connections_refused) == (handled, 1)
        await one.quiet()
        await node.broker.shutdown()
        assert await waiting.closed() == []


async def test_slow_bytes_do_not_extend_the_time_for_connect() -> None:
    async with running(limits=Limits(connect_timeout_s=0.1)) as node, socket_to(node) as raw:
        packet = connect_packet("slow")
        closed = asyncio.ensure_future(raw.closed())
        for byte in packet[:-1]:
            raw.send(bytes((byte,)))
            await asyncio.sleep(0)
        assert await closed == []
        assert node.broker.statistics().counters.timed_out == 1


async def test_oversized_connect_is_refused_by_its_header() -> None:
    async with running() as node, socket_to(node) as raw:
        raw.send(b"\x10\x81\x80\x05")  # 81,921 bytes
        assert await raw.closed() == []
        assert node.broker.statistics().counters.malformed == 1


async def test_largest_connect_is_accepted() -> None:
    async with running() as node, socket_to(node) as raw:
        fields_ = [b"c" * 256, b"t" * 1024, bytes(65_535), b"u" * 7000, bytes(7000)]
        body = b"\0\4MQTT\4\xc6\0\0" + b"".join(len(f).to_bytes(2, "big") + f for f in fields_)
        size = len(body)
        raw.send(bytes((0x10, size & 127 | 128, size >> 7 & 127 | 128, size >> 14)), body)
        await raw.expect(packets.CONNACK, b"\0\0")


async def test_client_id_that_is_too_long_is_refused() -> None:
    async with running() as node, socket_to(node) as raw:
        name = b"x" * 257
        body = b"\0\4MQTT\4\2\0\0" + len(name).to_bytes(2, "big") + name
        raw.send(bytes((0x10, len(body) & 127 | 128, len(body) >> 7)), body)
        await raw.expect(packets.CONNACK, b"\0\2")
        assert await raw.closed() == []


async def test_incomplete_packets_of_all_connections_are_limited() -> None:
    limits = Limits(incomplete_bytes_max=300_000)
    async with running(limits=limits) as node, client(node, "good") as good:
        async with AsyncExitStack() as stack:
            hoarders = [await stack.enter_async_context(client(node)) for _ in range(4)]
            for raw in hoarders:
                raw.send(publish("t", bytes(100_000))[:-1])  # the last byte never comes
                await asyncio.wait_for(raw.writer.drain(), DEADLINE_S)
            gone = [asyncio.ensure_future(raw.closed()) for raw in hoarders]
            await asyncio.wait(gone, timeout=DEADLINE_S, return_when=asyncio.FIRST_COMPLETED)
            await good.subscribe("t")
            good.send(publish("t", bytes(1000)))
            assert (await good.publish())[2] == bytes(1000)
            assert node.broker._connections.incomplete_bytes <= 300_000
            for task in gone:
                task.cancel()
            await asyncio.gather(*gone, return_exceptions=True)
        await node.until(lambda: node.broker.statistics().connections == 1)
        assert node.broker._connections.incomplete_bytes == 0


async def test_subscriptions_of_all_sessions_are_limited() -> None:
    limits = Limits(subscriptions_max=3)
    async with running(limits=limits) as node, client(node) as one, client(node) as other:
        assert [await one.subscribe(name, 1) for name in ("a", "b")] == [1, 1]
        assert [await other.subscribe(name, 1) for name in ("a", "b")] == [1, 0x80]
        assert await one.subscribe("a", 0) == 0  # not a new one
        one.send(packets.DISCONNECT_PACKET)
        await one.closed()
        assert await other.subscribe("b", 1) == 1


async def test_levels_of_all_subscriptions_are_limited() -> None:
    limits = Limits(subscription_levels_max=10)
    async with running(limits=limits) as node, client(node) as raw:
        codes = [await raw.subscribe(f"{name}/b/c/d", 1) for name in "1234"]
        assert codes == [1, 1, 1, 0x80]  # the one that passes the limit is the last


async def test_levels_of_one_sessions_filters_are_limited() -> None:
    limits = Limits(subscription_levels_per_session_max=10)
    async with running(limits=limits) as node, client(node) as one, client(node) as other:
        assert [await one.subscribe(name, 1) for name in ("a/b/c/d", "e/f/g/h", "i/j/k")] == [
            1,
            1,
            0x80,
        ]
        assert await other.subscribe("i/j/k", 1) == 1
        one.send(unsubscribe(["a/b/c/d"]))
        await one.expect(packets.UNSUBACK)
        assert await one.subscribe("i/j/k", 1) == 1


async def test_positions_of_wildcards_are_limited() -> None:
    """This limits the cost of matching a topic, whatever clients subscribe to."""
    limits = Limits(subscription_shapes_max=20)
    async with running(limits=limits) as node, client(node, "c") as raw:
        words = [
            ["+" if number >> place & 1 else "x" for place in range(6)] for number in range(64)
        ]
        codes = [await raw.subscribe("/".join(each), 1) for each in words]
        assert codes.count(1) < 20
        assert await raw.subscribe("x/y/z/#", 1) == 1  # filters without `+` are still accepted
        trie = node.broker._router.trie
        assert trie.shapes <= 20 + 6
        for each in words:
            trie.remove("/".join(each), node.broker._router.sessions["c"])
        trie.remove("x/y/z/#", node.broker._router.sessions["c"])
        assert trie.shapes == 0


def test_trie_counts_its_levels() -> None:
    trie: Trie[int] = Trie()
    for topic_filter in ("a/b/c", "a/b", "a/+/c", "#"):
        trie.add(topic_filter, 1, 0)
    assert trie.levels == 6
    for topic_filter in ("a/b/c", "never/there", "a/+/c", "#", "a/b"):
        trie.remove(topic_filter, 1)
    assert (trie.levels, trie.count) == (0, 0)


@pytest.mark.slow
async def test_large_subscribe_does_not_delay_other_clients() -> None:
    async with running() as node, client(node) as bomber, client(node) as other:
        for number in range(300):
            node.retained[f"r/{number}"] = (b"x", 0)
        filters = [(f"none/{number}/+", 0) for number in range(1000)]
        bomber.send(packets.encode_subscribe(1, filters), packets.PINGREQ_PACKET)
        other.send(packets.PINGREQ_PACKET)
        await other.expect(packets.PINGRESP)
        assert node.broker.statistics().subscriptions < 1000  # served in between
        await bomber.expect(packets.SUBACK, b"\0\1" + bytes(1000))
        await bomber.expect(packets.PINGRESP)


async def test_all_clients_share_one_time_slice_per_turn(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Ten clients that send continuously delay the rest of the device no more than one, and all are served."""
    async with running() as node, AsyncExitStack() as stack:
        clients = [await stack.enter_async_context(client(node)) for _ in range(10)]
        slices = node.broker._connections.slices
        monkeypatch.setattr(slices, "_slice_s", 0.0)  # used up at its start
        for raw in clients:
            raw.send(packets.encode_subscribe(1, [(f"t/{number}", 0) for number in range(20)]))
        await until(lambda: len(slices._deferred) == len(clients), "all to wait")
        assert not node.broker.statistics().subscriptions
        monkeypatch.setattr(slices, "_slice_s", 1.0)
        for raw in clients:
            await raw.expect(packets.SUBACK, b"\0\1" + bytes(20))
            await raw.quiet()


async def test_link_does_not_wait_for_clients(monkeypatch: pytest.MonkeyPatch) -> None:
    async with running() as node, client(node, "mesh-b") as link, client(node) as raw:
        await link.subscribe("mesh/v1/b/self")
        monkeypatch.setattr(node.broker._connections.slices, "_slice_s", 0.0)
        raw.send(publish("t", bytes(4096)))  # too large to go unseen
        link.send(publish("mesh/v1/self/b", b"frame"))
        await node.until(lambda: node.frames)
        assert list(node.frames) == [("b", b"frame")]
        assert not node.published


def unsubscribe(filters: list[str]) -> bytes:
    body = b"\0\2" + b"".join(packets.string_field(name) for name in filters)
    return bytes((0xA2, len(body))) + body


async def test_filters_over_the_limit_of_a_session_are_refused_individually() -> None:
    limits = Limits(subscriptions_per_session_max=3)
    async with running(limits=limits) as node, client(node) as raw:
        filters = [f"t/{number}" for number in range(5)]
        raw.send(packets.encode_subscribe(1, [(name, 1) for name in filters]))
        await raw.expect(packets.SUBACK, b"\0\1\1\1\1\x80\x80")
        raw.send(unsubscribe(filters))
        await raw.expect(packets.UNSUBACK, b"\0\2")
        assert node.broker.statistics().subscriptions == 0


@pytest.mark.slow
async def test_subscribe_with_thousands_of_filters_is_accepted() -> None:
    """MQTT.js sends such packets when it reconnects."""
    filters = [f"zigbee2mqtt/0x00158d000{number:07x}/availability/of/it" for number in range(6000)]
    packet = packets.encode_subscribe(1, [(name, 0) for name in filters])
    async with running() as node, client(node) as raw, client(node) as other:
        raw.send(packet)
        await other.quiet()
        await raw.expect(packets.SUBACK, b"\0\1" + bytes(6000))
        other.send(publish(filters[-1], b"online"))
        assert (await raw.publish())[2] == b"online"


async def test_invalid_filter_after_valid_ones_closes_the_connection() -> None:
    async with running() as node, client(node) as raw:
        node.broker._router.slices._slice_s = 1e-9  # each filter has a turn of its own
        raw.send(
            packets.encode_subscribe(1, [(f"t/{number}", 0) for number in range(9)] + [("t+", 0)])
        )
        assert await raw.closed() == []
        assert node.broker.statistics().counters.malformed == 1


async def test_queued_bytes_of_a_slow_client_are_limited() -> None:
    limits = Limits(inflight_messages_max=1, queue_bytes_max=50_000)
    async with running(limits=limits) as node, client(node, "slow") as slow:
        await slow.subscribe("t", 1)
        sent = [bytes([number]) * 10_000 for number in range(20)]
        for payload in sent:
            node.broker.route("t", payload, 1)
        node.request_flush()
        assert node.broker.sessions["slow"].queue.size_bytes < 61_000
        assert await slow.take(20) == sent


async def test_queued_bytes_of_all_sessions_are_limited() -> None:
    limits = Limits(queued_bytes_max=200_000)
    async with running(limits=limits) as node, client(node, "pub") as pub:
        for name in ("modest", "greedy"):
            async with client(node, name, clean=False) as sub:
                await sub.subscribe("all", 1)
                await sub.subscribe(name, 1)
        pub.send(publish("all", b"first", 1, packet_id=1))
        await pub.expect(packets.PUBACK)
        for number in range(100):
            pub.send(publish("greedy", number.to_bytes(1, "big") * 10_000, 1, packet_id=1))
            await pub.expect(packets.PUBACK)
        sessions = node.broker._router.sessions.values()
        assert sum(session.queued_bytes for session in sessions) < 220_000
        async with client(node, "modest", clean=False) as modest:
            assert [payload for _, _, payload in await modest.messages()] == [b"first"]
        async with client(node, "greedy", clean=False) as greedy:
            assert [payload[0] for payload in await greedy.take(101)] == [ord("f"), *range(100)]


async def test_queued_empty_messages_of_all_sessions_are_limited() -> None:
    limits = Limits(queued_bytes_max=50_000)
    async with running(limits=limits) as node, client(node, "pub") as pub:
        for name in ("a", "b"):
            async with client(node, name, clean=False) as sub:
                await sub.subscribe("t", 1)
        for _ in range(400):
            pub.send(publish("t", b"", 1, packet_id=1))
            await pub.expect(packets.PUBACK)
        sessions = node.broker._router.sessions.values()
        assert sum(session.queued_bytes for session in sessions) < 55_000
        assert [session.waiting for session in sessions] == [0, 400, 400]


async def test_bytes_in_flight_of_all_sessions_are_limited() -> None:
    limits = Limits(queued_bytes_max=100_000)
    async with (
        running(limits=limits) as node,
        client(node, "pub") as pub,
        AsyncExitStack() as stack,
    ):
        for number in range(4):
            sub = await stack.enter_async_context(client(node, f"s{number}", clean=False))
            await sub.subscribe("t", 1)
        for _ in range(10):
            pub.send(publish("t", bytes(10_000), 1, packet_id=1))
            await pub.rest()
        sessions = node.broker._router.sessions.values()
        assert sum(session.queued_bytes for session in sessions) < 150_000
        assert node.broker.statistics().counters.slow_consumers > 0


async def test_bytes_in_flight_of_one_session_are_limited() -> None:
    limits = Limits(inflight_bytes_max=25_000)
    async with running(limits=limits) as node, client(node) as pub, client(node) as sub:
        await sub.subscribe("t", 1)
        pub.send(*(publish("t", bytes(10_000), 1, packet_id=1) for _ in range(6)))
        first = [await sub.publish() for _ in range(3)]  # the third is sent below the limit
        await sub.quiet()
        for entry in first:
            sub.send(packets.encode_ack(packets.PUBACK, entry[3]))
        assert len([await sub.publish() for _ in range(3)]) == 3


async def test_waiting_retained_messages_of_one_subscriber_are_limited() -> None:
    limits = Limits(replay_messages_max=100)
    async with running(limits=limits) as node, client(node, "greedy") as greedy:
        for number in range(60):
            node.retained[f"r/{number}"] = (b"x", 0)
        greedy.send(packets.encode_subscribe(1, [("r/#", 0), ("r/+", 0)]))
        await greedy.closed()
        assert node.broker.statistics().counters.slow_consumers == 1


async def test_retained_messages_that_were_not_sent_wait_once() -> None:
    """They are sent for each subscription, and a client with a bad connection repeats its own again and again."""
    async with running(limits=Limits(inflight_messages_max=5)) as node:
        for number in range(50):
            node.retained[f"r/{number}"] = (b"x", 1)
        for topic_filter in ("r/#", "r/#", "r/+", "r/7", "r/#"):
            async with client(node, "one", clean=False) as one:
                one.send(packets.encode_subscribe(1, [(topic_filter, 1)]))
                while (await one.packet())[0] != packets.SUBACK:
                    pass  # a message from before, which is sent again
            await node.until(lambda: node.broker.statistics().connections == 0)
        (session,) = node.broker._router.sessions.values()
        waiting = sorted(topic_field for _, topic_field, *_ in session.queue.messages)
        assert len(waiting) == len(set(waiting)) >= 45


async def test_unreleased_qos2_messages_are_limited() -> None:
    async with running(limits=Limits(incoming_qos2_max=3)) as node, client(node) as pub:
        pub.send(*(publish("t", b"", 2, packet_id=number) for number in range(1, 5)))
        found = await pub.closed()
        assert len(node.published) == 3
        assert all(kind == packets.PUBREC for kind, _, _ in found)


async def test_cached_topics_of_all_sessions_share_a_limit_and_each_keeps_a_block() -> None:
    limits = Limits(cached_topics_max=9, cached_topics_block=3)
    async with (
        running(limits=limits) as node,
        client(node, "a") as first,
        client(node, "b") as second,
    ):

        async def sizes(raw, name, count):
            found = []
            for number in range(1, count + 1):
                raw.send(publish(f"t/{number}", b"x", 1, packet_id=number))
                await raw.expect(packets.PUBACK)
                found.append(len(node.broker._router.sessions[name].writable_topics))
            return found

        assert await sizes(first, "a", 18) == 2 * list(range(1, 10))
        assert await sizes(second, "b", 6) == [1, 2, 3, 1, 2, 3]


async def test_very_long_topics_fill_only_one_block_of_a_cache() -> None:
    limits = Limits(cached_topics_max=9, cached_topics_block=3)
    async with running(limits=limits) as node, client(node, "a") as raw:
        for number in range(1, 9):
            raw.send(publish(f"{'t' * 1000}/{number}", b"x", 1, packet_id=number))
            await raw.expect(packets.PUBACK)
            assert len(node.broker._router.sessions["a"].writable_topics) <= 3


def test_new_access_decision_does_not_visit_the_other_clients() -> None:
    visits = []
    access = TopicAccess(None, Limits(cached_topics_block=100))
    access.all_clients = lambda: visits.append(1) or [access]
    assert all(access.may_publish(f"t/{number}") for number in range(250))
    assert len(visits) == 2


async def test_wills_of_all_connections_are_limited_and_released() -> None:
    limits = Limits(wills_bytes_max=100)
    async with running(limits=limits) as node:
        will = ("gone", bytes(50), 0, False)
        async with client(node, "one", will=will) as one:
            async with client(node, "none"), socket_to(node) as raw:
                raw.send(connect_packet("two", will=will))
                await raw.expect(packets.CONNACK, b"\0\3")
                assert await raw.closed() == []
            assert node.broker.statistics().counters.wills_refused == 1
            one.send(packets.DISCONNECT_PACKET)
            assert await one.closed() == []
        small = ("gone", b"w", 0, False)
        async with client(node, "three", will=small), client(node, "three", will=small):
            pass  # taken over: the first one's will was published
        await node.until(lambda: node.broker.statistics().connections == 0)
        assert [topic for topic, *_ in node.published] == ["gone"] * 2
        assert node.broker._router.wills.size_bytes == 0
