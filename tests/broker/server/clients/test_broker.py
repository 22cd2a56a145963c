"""The broker through raw sockets: what the standard leaves open. `conformance/` tests what it demands."""

import asyncio
import gc
import weakref

import pytest

from flockmq_broker.mqtt import packets, properties
from flockmq_broker.server.limits import Limits
from tests.broker.server.clients.client5 import client5
from tests.broker.server.clients.harness import WIDE, client, connect_packet, running, socket_to
from tests.support.waiting import until

publish = packets.encode_publish


async def test_publish_is_acknowledged_after_the_commit() -> None:
    async with running() as node, client(node) as pub:
        node.hold = True
        pub.send(publish("t", b"1", 1, packet_id=1), publish("t", b"2", 2, packet_id=2))
        await node.until(lambda: len(node.published) == 2)
        assert node.broker.statistics().counters.bytes_out == 4  # the CONNACK
        node.flush()
        await pub.expect(packets.PUBACK, b"\0\x01")
        await pub.expect(packets.PUBREC, b"\0\x02")


async def test_qos2_acknowledgements_keep_their_order() -> None:
    async with running(limits=WIDE) as node, client(node) as pub, client(node) as sub:
        await sub.subscribe("t", 2)
        for number in range(1, 51):
            pub.send(publish("t", b"", 2, packet_id=number))
        for number in range(1, 51):
            await pub.expect(packets.PUBREC, number.to_bytes(2, "big"))
        received = [(await sub.publish())[3] for _ in range(50)]
        sub.send(*(packets.encode_ack(packets.PUBREC, number) for number in received))
        for number in received:
            await sub.expect(packets.PUBREL, number.to_bytes(2, "big"))


async def test_publish_that_was_not_committed_is_acknowledged_once_it_is() -> None:
    """Until then its client stays connected, and may send it again."""
    async with running() as node:
        node.committed = False
        async with client(node, "p", clean=False) as pub:
            pub.send(publish("t", b"x", 2, packet_id=5))
            await pub.quiet()
        async with client(node, "p", clean=False) as pub:
            pub.send(publish("t", b"x", 2, packet_id=5, duplicate=True))
            pub.send(publish("t", b"y", 1, packet_id=6))
            await pub.quiet()
            node.committed = True
            node.flush()
            await pub.expect(packets.PUBREC, b"\0\x05")
            await pub.expect(packets.PUBACK, b"\0\x06")
        assert [entry[1] for entry in node.published] == [b"x", b"y"]


async def test_command_is_told_that_nothing_can_be_stored() -> None:
    async with running() as node, client(node, "flockmq-1") as pub:
        node.committed = False
        pub.send(publish("t", b"x", 1, packet_id=1))
        assert await pub.closed() == []
        assert node.broker.statistics().counters.not_committed == 1


async def test_publish_refused_by_the_node_is_retried_before_its_acknowledgement() -> None:
    limits = Limits(refused_retry_s=0.001)
    async with running(limits=limits) as node, client(node) as pub:
        node.refuse = 5
        pub.send(publish("t", b"1", 1, packet_id=1), publish("t", b"2", 1, packet_id=2))
        await pub.expect(packets.PUBACK, b"\0\x01")
        await pub.expect(packets.PUBACK, b"\0\x02")
        assert [entry[1] for entry in node.published] == [b"1", b"2"]
        node.refuse = 1
        pub.send(publish("t", b"lost"), publish("t", b"3"))
        await pub.quiet()
        assert node.published[-1][1] == b"3"
        assert node.broker.statistics().counters.refused == 1


async def test_publisher_refused_for_too_long_is_disconnected() -> None:
    limits = Limits(refused_retry_s=0.001, refused_stall_s=0.02)
    async with running(limits=limits) as node, client(node) as pub:
        node.refuse = 1_000_000
        pub.send(publish("t", b"1", 1, packet_id=1))
        assert await pub.closed() == []


async def test_many_retained_messages_arrive_before_live_ones() -> None:
    limits = Limits(
        inflight_messages_max=4,
        queue_messages_max=10,
        unsent_bytes_high=2000,
        unsent_bytes_low=500,
    )
    async with running(limits=limits) as node, client(node, "pub") as pub:
        for number in range(300):
            node.retained[f"r/{number}"] = (b"x" * 50, number % 2)
        async with client(node, "sub") as sub:
            sub.send(packets.encode_subscribe(1, [("r/#", 1)]))
            await sub.expect(packets.SUBACK)
            for number in range(300):
                flags, topic, _, packet_id = await sub.publish()
                assert (flags & 1, topic) == (1, f"r/{number}")
                if number == 0:
                    pub.send(publish("r/5", b"live", 1, packet_id=1))
                    await pub.expect(packets.PUBACK)
                if packet_id:
                    sub.send(packets.encode_ack(packets.PUBACK, packet_id))
            assert (await sub.publish())[:3] == (2, "r/5", b"live")


async def test_wildcards_do_not_match_dollar_topics() -> None:
    async with running() as node, client(node) as sub:
        for topic_filter in ("#", "+/x"):
            await sub.subscribe(topic_filter)
        node.broker.route("$SYS/x", b"hidden", 0)
        sub.send(publish("$SYS/x", b"mine", 1, packet_id=4))
        await sub.expect(packets.PUBACK, b"\0\x04")
        sub.send(publish("a/x", b"seen"))
        assert (await sub.publish())[1:3] == ("a/x", b"seen")
        assert node.broker.statistics().counters.ignored == 1
        assert [entry[0] for entry in node.published] == ["a/x"]


@pytest.mark.parametrize("topic_filter", ["mesh/#", "mesh/v1/a/b", "/" * 64, "x" * 1025])
async def test_forbidden_filters_are_refused_in_the_suback(topic_filter: str) -> None:
    async with running() as node, client(node, "mesh-other") as sub:
        sub.send(packets.encode_subscribe(1, [(topic_filter, 1), ("ok", 1)]))
        await sub.expect(packets.SUBACK, b"\0\x01\x80\x01")


async def test_client_silent_beyond_its_keep_alive_is_disconnected_with_its_will() -> None:
    async with running(limits=Limits(keep_alive_factor=0.05)) as node:
        async with client(node, keep_alive_s=1, will=("gone", b"w", 0, False)) as quiet:
            assert await quiet.closed() == []
        assert node.published[0][0] == "gone"
        assert node.broker.statistics().counters.timed_out == 1


class SteppedLoop(asyncio.SelectorEventLoop):
    """An event loop whose time stands still until a test moves it, however long the machine takes."""

    now_s = 0.0

    def time(self) -> float:
        return self.now_s


def test_pings_keep_a_connection_alive() -> None:
    async def story(loop: SteppedLoop) -> None:
        async with (
            running() as node,
            client(node, keep_alive_s=1) as pinging,
            client(node, keep_alive_s=1) as silent,
        ):
            gone = asyncio.ensure_future(silent.closed())
            while not gone.done():
                await pinging.quiet()
                loop.now_s += 1
            await pinging.quiet()

    loop = SteppedLoop()
    with asyncio.Runner(loop_factory=lambda: loop) as runner:
        runner.run(story(loop))


@pytest.mark.slow
async def test_stopped_broker_leaves_no_timers() -> None:
    async with running() as node:
        async with client(node, "member", clean=False) as one:
            await one.subscribe("$share/workers/t", 1)
            await one.subscribe("$SYS/#", 1)
        expiry = (properties.SESSION_EXPIRY, 3600)
        async with client5(node, "returns", values=[expiry]):
            pass
        await node.until(lambda: node.broker.statistics().connections == 0)
        router = weakref.ref(node.broker._router)
    node.broker = None

    def is_freed() -> bool:
        gc.collect()
        return router() is None

    await until(is_freed, "a stopped broker that nothing refers to")


async def test_largest_message_is_delivered() -> None:
    async with running() as node, client(node) as both:
        await both.subscribe("t", 1)
        payload = bytes(range(256)) * 1024
        both.send(publish("t", payload, 1, packet_id=1))
        assert (await both.publish())[2] == payload
        await both.expect(packets.PUBACK)


@pytest.mark.parametrize("data", [b"GET / HTTP/1.1\r\n\r\n", b"\x10\x0d\0\4MQTX\4\2\0\0\0\1a"])
async def test_other_protocols_are_counted_as_malformed(data: bytes) -> None:
    async with running() as node, socket_to(node) as raw:
        raw.send(data)
        assert await raw.closed() == []
        assert node.broker.statistics().counters.malformed == 1


@pytest.mark.parametrize(("level", "code"), [(0x84, 0), (0x86, 1)])
async def test_bridges_set_the_highest_bit_of_the_protocol_level(level: int, code: int) -> None:
    async with running() as node, socket_to(node) as raw:
        raw.send(connect_packet("c", level=level))
        await raw.expect(packets.CONNACK, bytes((0, code)))
