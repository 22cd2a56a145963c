"""Tests bridges to real brokers, and counts every copy of each message."""

import asyncio
import contextlib
from collections import Counter

import pytest

from flockmq_broker.optional.bridge.client.mqtt_client import BrokerAddress
from flockmq_broker.optional.bridge.connection import BridgeAt, Filter
from flockmq_broker.optional.bridge.election import announcements
from flockmq_broker.optional.bridge.retained import sync as retained_sync
from tests.broker.node.fleet import Listener, established, start
from tests.broker.optional.bridge.brokers import KINDS, MOSQUITTOS, OLD_MOSQUITTO, Cable, foreign
from tests.broker.optional.bridge.outside_client import expected, outside_client
from tests.broker.optional.bridge.sampled_commands import drive
from tests.support.waiting import DEADLINE_S, until

IN = (Filter("in/#", 1), Filter("both/#", 1))
OUT = (Filter("out/#", 1), Filter("both/#", 1))
COUNT = 20
"""Messages of each kind."""

VERSIONS = {
    "mosquitto": ("5", True),
    OLD_MOSQUITTO: ("3.1.1 with the bridge bit", True),
    "nats": ("3.1.1", False),
}


@pytest.fixture(autouse=True)
def short_intervals(monkeypatch):
    monkeypatch.setattr(announcements, "LISTEN_MS", 300)
    monkeypatch.setattr(retained_sync, "TOPICS_S", 0.2)


def at(broker, inward=IN, outward=OUT, name="plant"):
    return [BridgeAt(name, "home", BrokerAddress("127.0.0.1", broker.port), inward, outward)]


def state(node):
    return node.statistics().bridges[0].state


@contextlib.asynccontextmanager
async def pair(directory, *bridges):
    """Start two linked nodes, the first with `bridges[0]`, the second with `bridges[1]` if given."""
    a = await start("a", directory, bridges=bridges[0])
    b = await start("b", directory, [a], bridges=bridges[1] if len(bridges) > 1 else ())
    try:
        await until(lambda: established(a) == {"b"} and established(b) == {"a"}, "a link")
        await until(lambda: "active" in [state(n) for n in (a, b)[: len(bridges)]], "a bridge")
        yield a, b
    finally:
        for node in (a, b):
            if not node._turn.closed:
                await node.stop()


def copies(listener, prefix):
    return Counter((m.topic, m.payload) for m in listener.received if m.topic.startswith(prefix))


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize("kind", KINDS)
async def test_each_message_crosses_once_and_does_not_return(tmp_path, kind):
    async with foreign(kind, tmp_path) as broker, pair(tmp_path, at(broker)) as (a, b):
        status = a.statistics().bridges[0]
        assert (status.mqtt, status.knows_bridges) == VERSIONS[kind]
        received = Listener(b)
        async with outside_client(broker) as outside:
            for number in range(COUNT):
                await outside.publish("in/x", b"%d" % number)
                await outside.publish("both/x", b"outside %d" % number)
                await b.publish("out/x", b"%d" % number, qos=1)
                await b.publish("both/x", b"inside %d" % number, qos=1)
            for _ in range(5):
                await outside.publish("both/same", b"again")
                await b.publish("both/same", b"again", qos=1)
            await b.publish("elsewhere", b"stays", qos=1)
            await b.publish("local/out", b"stays", qos=1)
            await b.publish("out/last", b"", qos=1)
            await outside.publish("in/last", b"")
            await until(lambda: copies(received, "in/last"), "the last message in the mesh")
            await until(
                lambda: sum(copies(received, "both/same").values()) >= 10, "the equal messages"
            )
            await until(
                lambda: len(outside.received) >= 4 * COUNT + 12, "all messages at the broker"
            )
        both = {
            ("both/x", b"%s %d" % (side, n)): 1
            for side in (b"inside", b"outside")
            for n in range(COUNT)
        }
        both["both/same", b"again"] = 10
        assert copies(received, "in/x") == expected("in/x", COUNT)
        assert copies(received, "both/") == both
        last = {("out/last", b""): 1, ("in/last", b""): 1}
        assert outside.counts == {
            **expected("in/x", COUNT),
            **expected("out/x", COUNT),
            **both,
            **last,
        }
        assert [m.payload for m in received.received if m.topic == "in/x"] == [
            b"%d" % n for n in range(COUNT)
        ]


@pytest.mark.slow
@pytest.mark.parametrize("kind", MOSQUITTOS)
async def test_leased_message_crosses_without_being_retained_and_its_fallback_follows(
    tmp_path, kind
):
    outward = (Filter("out/#", 1, retain=True),)
    async with (
        foreign(kind, tmp_path) as broker,
        pair(tmp_path, at(broker, outward=outward)) as (a, b),
        outside_client(broker) as outside,
    ):
        b.leased_topics.publish("out/speed", b"go", 600_000, b"stop")
        await until(lambda: ("out/speed", b"go") in outside.counts, "the value")
        async with outside_client(broker) as late:
            await b.publish("out/last", b"x", qos=1)
            await until(lambda: ("out/last", b"x") in late.counts, "a later message")
            assert ("out/speed", b"go") not in late.counts
        a.leased_topics.publish("out/speed", b"go", 1, b"stop")
        await until(lambda: ("out/speed", b"stop") in outside.counts, "the fallback")


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
async def test_retained_values_and_deletions_cross_in_both_directions(tmp_path, kind):
    async with foreign(kind, tmp_path) as broker:
        async with outside_client(broker) as before:
            await before.publish("in/old", b"from before", retain=True)
        async with pair(tmp_path, at(broker)) as (_, b):
            await until(lambda: b.retained_value("in/old") == b"from before", "the old value")
            await b.publish("out/mode", b"night", qos=1, retained=True)

            async def held():
                async with outside_client(broker) as late:
                    await late.publish("elsewhere/end", b"")  # follows the retained values
                    await until(lambda: ("elsewhere/end", b"") in late.counts, "the end")
                    return {(topic, payload) for topic, payload, retain in late.received if retain}

            async def until_held(values):
                async with asyncio.timeout(DEADLINE_S):
                    while await held() != values:
                        await asyncio.sleep(0.05)

            await until_held({("in/old", b"from before"), ("out/mode", b"night")})
            await b.publish("out/mode", b"", qos=1, retained=True)
            await until_held({("in/old", b"from before")})
            async with outside_client(broker) as outside:
                await outside.publish("in/new", b"first", retain=True)
                await until(lambda: b.retained_value("in/new") == b"first", "the new value")
                await outside.publish("in/new", b"", retain=True)
                await until(lambda: b.retained_value("in/new") == b"", "its deletion")
                await outside.publish("in/old", b"newer", retain=True)
                await until(lambda: b.retained_value("in/old") == b"newer", "the newer value")
                await outside.publish("in/old", b"", retain=True)
                await until(lambda: b.retained_value("in/old") == b"", "the deletion")


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize("kind", KINDS)
async def test_qos_1_messages_wait_until_a_killed_broker_returns(tmp_path, kind):
    async with foreign(kind, tmp_path) as broker, pair(tmp_path, at(broker)) as (a, b):
        await b.publish("out/0", b"", qos=1)
        await until(lambda: a.statistics().bridges[0].counters.get("out") == 1, "its PUBACK")
        await broker.kill()
        await until(lambda: state(a) == "away", "the disconnection")
        for number in range(1, 100):
            # Half are retained, so that a client that connects later can check them.
            await b.publish(f"out/{number}", b"x", qos=1, retained=number % 2 == 1)
        await b.publish("out/fresh", b"skipped", qos=0)
        await until(lambda: a.statistics().bridges[0].waiting == 99, "99 waiting messages")
        await broker.start()
        await until(lambda: a.statistics().bridges[0].counters["out"] == 100, "every PUBACK")
        assert a.statistics().bridges[0].waiting == 0
        async with outside_client(broker) as late:
            await until(lambda: len(late.received) >= 50, "the retained values")
        assert late.counts == {(f"out/{number}", b"x"): 1 for number in range(1, 100, 2)}


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize("kind", KINDS)
async def test_standby_device_takes_over_when_the_active_one_crashes(tmp_path, kind):
    async with (
        foreign(kind, tmp_path) as broker,
        pair(tmp_path, at(broker), at(broker)) as (a, b),
    ):
        await until(lambda: state(a) == "active" and state(b) == "standby", "one active device")
        received = Listener(b)
        async with outside_client(broker) as outside:
            for number in range(COUNT):
                await outside.publish("both/x", b"%d" % number)
                await b.publish("out/x", b"%d" % number, qos=1)
            await until(lambda: len(outside.counts) == 2 * COUNT, "all messages at the broker")
            await until(
                lambda: len(copies(received, "both/x")) == COUNT, "all messages in the mesh"
            )
            await until(lambda: not b.statistics().bridges[0].waiting, "a's report")
            await crash(a)
            await until(lambda: state(b) == "active", "the takeover")
            for number in range(COUNT, 2 * COUNT):
                await outside.publish("both/x", b"%d" % number)
                await b.publish("out/x", b"%d" % number, qos=1)
            await until(lambda: len(outside.counts) >= 4 * COUNT, "all messages at the broker")
            await until(
                lambda: copies(received, "both/x").total() >= 2 * COUNT,
                "all messages in the mesh",
            )
        assert copies(received, "both/x") == expected("both/x", 2 * COUNT)
        assert outside.counts == {
            **expected("both/x", 2 * COUNT),
            **expected("out/x", 2 * COUNT),
        }


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize("kind", KINDS)
async def test_messages_of_the_takeover_enter_once_although_the_crashed_device_stays_off(
    tmp_path, kind
):
    async with (
        foreign(kind, tmp_path) as broker,
        pair(tmp_path, at(broker), at(broker)) as (a, b),
        outside_client(broker) as outside,
    ):
        copies_at_b = b._bridges[0]._inward.copies
        await until(lambda: copies_at_b.complete_since_ns, "the standby's subscription")
        received = Listener(b)
        await crash(a)
        for number in range(5 * COUNT):
            await outside.publish("in/x", b"%d" % number)
        await until(lambda: state(b) == "active", "the takeover")
        await outside.publish("in/x", b"last")
        await until(lambda: b"last" in received.payloads("in/x"), "the last message")
        assert received.payloads("in/x") == [*(b"%d" % n for n in range(5 * COUNT)), b"last"]


@pytest.mark.slow
@pytest.mark.parametrize("kind", MOSQUITTOS)
async def test_messages_wait_at_the_broker_while_no_device_reaches_it(tmp_path, kind):
    async with (
        foreign(kind, tmp_path) as broker,
        Cable(broker) as cable,
        pair(tmp_path, at(cable), at(cable)) as (a, b),
    ):
        await until(lambda: state(a) == "active" and state(b) == "standby", "one active device")
        received = Listener(b)
        cable.cut()
        await until(lambda: state(a) == state(b) == "away", "the disconnection")
        async with outside_client(broker) as outside:
            for number in range(20):
                await outside.publish("in/x", b"%d" % number)
        cable.mend()
        await until(lambda: len(copies(received, "in/x")) == 20, "the messages")
        assert copies(received, "in/x") == expected("in/x", 20)


async def crash(node):
    """Stop a node as `kill -9` appears to others: it falls silent and its sockets close."""
    for bridge in node._bridges:
        bridge._publish_announcement = lambda announcement: None
        bridge._on_delivered = lambda batch: None
    await node.stop()


@pytest.mark.slow
@pytest.mark.parametrize("kind", MOSQUITTOS)
async def test_stopped_device_hands_over_and_is_standby_when_it_returns(tmp_path, kind):
    async with (
        foreign(kind, tmp_path) as broker,
        pair(tmp_path, at(broker), at(broker)) as (a, b),
    ):
        await until(lambda: state(b) == "standby", "a standby device")
        received = Listener(b)
        await a.stop()
        await until(lambda: state(b) == "active", "the takeover")
        async with outside_client(broker) as outside:
            await outside.publish("in/x", b"while a is away")
            await until(lambda: copies(received, "in/x"), "the message")
        again = await start("a", tmp_path, [b], bridges=at(broker))
        at_a = Listener(again)
        await until(lambda: state(again) == "standby", "the returned device to be standby")
        async with outside_client(broker) as outside:
            await outside.publish("in/x", b"after")
            await until(lambda: len(copies(received, "in/x")) == 2, "the message")
            await until(lambda: ("in/x", b"after") in copies(at_a, "in/"), "the message at a")
        assert state(b) == "active"
        assert max(copies(received, "in/x").values()) == 1
        assert max(copies(at_a, "in/x").values()) == 1
        await again.stop()


@pytest.mark.slow
@pytest.mark.parametrize("kind", MOSQUITTOS)
async def test_each_part_of_a_split_mesh_has_an_active_device(tmp_path, kind):
    async with (
        foreign(kind, tmp_path) as broker,
        pair(tmp_path, at(broker), at(broker)) as (a, b),
        outside_client(broker) as outside,
    ):
        await until(lambda: {state(a), state(b)} == {"active", "standby"}, "one active device")
        at_a, at_b = Listener(a), Listener(b)
        a.fault_switch.silence({"b"})
        b.fault_switch.silence({"a"})
        await until(lambda: state(a) == state(b) == "active", "an active device in each part")
        await outside.publish("in/x", b"to both")
        await a.publish("out/a", b"", qos=1)
        await b.publish("out/b", b"", qos=1)
        await until(lambda: copies(at_a, "in/") and copies(at_b, "in/"), "one copy in each part")
        await until(lambda: len(outside.counts) == 3, "the messages of both parts")
        a.fault_switch.restore()
        b.fault_switch.restore()
        await until(
            lambda: (state(a), state(b)) == ("active", "standby"),
            "only the smaller id to be active",
        )
        await until(
            lambda: copies(at_a, "in/")["in/x", b"to both"] == 2, "the copy from the other part"
        )
        await outside.publish("in/x", b"healed")
        await b.publish("out/b", b"healed", qos=1)
        await until(lambda: ("out/b", b"healed") in outside.counts, "the message at the broker")
        for received in (at_a, at_b):
            await until(
                lambda received=received: ("in/x", b"healed") in copies(received, "in/"),
                "the message",
            )
            assert copies(received, "in/") == {("in/x", b"to both"): 2, ("in/x", b"healed"): 1}
        assert outside.counts["in/x", b"to both"] == 1, (
            "messages of the broker must not return to it"
        )
        assert outside.counts["out/b", b"healed"] == 1


@pytest.mark.parametrize("kind", KINDS[:1])
async def test_message_on_an_exclusive_topic_is_dropped_and_the_next_one_enters(tmp_path, kind):
    async with foreign(kind, tmp_path) as broker, pair(tmp_path, at(broker)) as (a, _):
        a.leased_topics.own("in/speed", is_exclusive=True)
        received = Listener(a)
        async with outside_client(broker) as outside:
            for topic in ("in/speed", "in/next"):
                await outside.publish(topic, b"9")
            await until(lambda: copies(received, "in/next"), "the next message")
        assert not copies(received, "in/speed")
        assert a.leased_topics.other_writers("in/speed") == ["a bridge of a"]


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_bridge_gets_each_command_that_its_filters_name_and_then_the_fallback(tmp_path):
    plant = await start("plant", tmp_path)
    try:
        bridges, motor = at(plant, (), (Filter("speed", 0),)), Listener(plant)
        async with pair(tmp_path, bridges) as (gateway, robot):
            sent = await drive(robot, 50)
            await asyncio.sleep(0.6)
            assert (motor.payloads("speed"), gateway.demand.muted_topics) == ([*sent, b"stop"], 1)
    finally:
        await plant.stop()


@pytest.mark.slow
@pytest.mark.parametrize("kind", MOSQUITTOS[:1])
async def test_standby_without_keep_repeats_nothing_that_a_gateway_with_keep_has_sent(
    tmp_path, kind
):
    with_keep = (Filter("out/#", 1, keep_s=3_600),)
    async with (
        foreign(kind, tmp_path) as broker,
        pair(tmp_path, at(broker, outward=with_keep), at(broker)) as (a, b),
        outside_client(broker) as outside,
    ):
        await until(lambda: state(a) == "active" and state(b) == "standby", "one active device")
        for number in range(COUNT):
            await b.publish("out/x", b"%d" % number, qos=1)
        await until(lambda: len(outside.counts) == COUNT, "all messages at the broker")
        await until(lambda: not b.statistics().bridges[0].waiting, "a's report")
        assert outside.counts == expected("out/x", COUNT)
