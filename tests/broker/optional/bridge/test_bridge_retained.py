"""Tests that mesh and broker agree on retained values after disconnections, and messages that a broker rejects."""

import asyncio
import contextlib
import os
import time
from functools import partial

import aiomqtt
import pytest

from flockmq_broker.base.runtime.host_lookup import HostLookup
from flockmq_broker.mesh.clocks.clock import LARGE_MARK, LOGICAL_BITS
from flockmq_broker.mesh.limits import MESSAGE_BYTES_MAX
from flockmq_broker.mesh.wire.bundle import Message
from flockmq_broker.mqtt import packets
from flockmq_broker.mqtt import properties as p
from flockmq_broker.optional.bridge.client import mqtt_client
from flockmq_broker.optional.bridge.client.mqtt_client import BrokerAddress
from flockmq_broker.optional.bridge.connection import BridgeAt
from flockmq_broker.optional.bridge.election import announcements
from flockmq_broker.optional.bridge.filters import Filter
from flockmq_broker.optional.bridge.inbound.receiver import INCOMING_MAX
from flockmq_broker.optional.bridge.retained import query as retained_query
from flockmq_broker.optional.bridge.retained import sync as retained_sync
from flockmq_broker.optional.bridge.retained.query import RetainedQuery
from tests.broker.node.fleet import Listener, start
from tests.broker.optional.bridge.brokers import (
    KINDS,
    MOSQUITTOS,
    OLD_MOSQUITTO,
    Cable,
    FaultyHub,
    foreign,
    needs_mosquitto,
)
from tests.broker.optional.bridge.outside_client import outside_client
from tests.support.waiting import DEADLINE_S, until

pytestmark = needs_mosquitto

BOTH = (Filter("both/#", 1),)
OUT = (Filter("both/#", 1), Filter("out/#", 1))
NO_PERSISTENCE = "persistence false\n"


@pytest.fixture(autouse=True)
def short_intervals(monkeypatch):
    monkeypatch.setattr(announcements, "LISTEN_MS", 100)
    monkeypatch.setattr(announcements, "SETTLE_MS", 50)
    monkeypatch.setattr(mqtt_client, "BACKOFF_S_MAX", 0.2)
    monkeypatch.setattr(retained_sync, "TOPICS_S", 0.1)
    monkeypatch.setattr(retained_sync, "ALL_S", 0.0)


@contextlib.asynccontextmanager
async def bridged(directory, port, **address):
    memory = directory / "bridge.json"
    at = BridgeAt("plant", "home", BrokerAddress("127.0.0.1", port, **address), BOTH, OUT, memory)
    node = await start("a", directory, bridges=[at])
    try:
        await until(lambda: node.statistics().bridges[0].state == "active", "the bridge")
        yield node
    finally:
        await node.stop()


def query_of(broker):
    packet = packets.encode_connect("query", 30)
    return RetainedQuery(
        partial(mqtt_client.connect, HostLookup("127.0.0.1", broker.port), None, packet)
    )


async def values_at_broker(broker):
    """Return the retained values of the broker."""
    return await query_of(broker).run(["both/#", "out/#"])


def values_in_mesh(node):
    return {
        topic: value
        for f in ("both/#", "out/#")
        for topic, value, _ in node.ingress.retained_matching(f)
    }


async def until_both_have(node, broker, expected):
    """Wait until mesh and broker have exactly these values."""
    found = ()
    try:
        async with asyncio.timeout(DEADLINE_S):
            while found != (expected, expected):
                await asyncio.sleep(0.05)
                found = values_in_mesh(node), await values_at_broker(broker)
    except TimeoutError:
        assert found == (expected, expected)


async def set_in_mesh(node, values):
    for topic, value in values.items():
        node.publish_nowait(topic, value, qos=1, retained=True)
    await node.committed()


async def set_at_broker(broker, values, qos=1):
    async with outside_client(broker) as outside:
        for topic, value in values.items():
            await outside.client.publish(topic, value, qos, retain=True)
        # A client that disconnects at once may lose its QoS 0 messages; the PUBACK shows that they have arrived.
        await outside.publish("end", b"")


BEFORE = {
    "both/unchanged": b"old",
    "both/mesh": b"old",
    "both/broker": b"old",
    "both/each": b"old",
    "both/mesh-deletes": b"old",
    "both/broker-deletes": b"old",
    "both/broker-qos-0": b"old",
}
MESH_CHANGES = {
    "both/mesh": b"mesh",
    "both/each": b"mesh",
    "both/mesh-deletes": b"",
    "out/x": b"mesh",
}
BROKER_CHANGES = {"both/broker": b"broker", "both/each": b"broker", "both/broker-deletes": b""}
BROKER_CHANGES_QOS_0 = {"both/broker-qos-0": b"broker", "both/new": b"broker"}
AFTER = {
    "both/unchanged": b"old",
    "both/mesh": b"mesh",
    "both/broker": b"broker",
    "both/each": b"mesh",
    "both/broker-qos-0": b"broker",
    "both/new": b"broker",
    "out/x": b"mesh",
}


async def change_at_broker(broker):
    await set_at_broker(broker, BROKER_CHANGES)
    await set_at_broker(broker, BROKER_CHANGES_QOS_0, qos=0)


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
async def test_changes_during_a_disconnection_reach_the_other_side_and_the_meshs_win(
    tmp_path, kind
):
    async with (
        foreign(kind, tmp_path, ack_wait_s=2) as broker,
        Cable(broker) as cable,
        bridged(tmp_path, cable.port) as node,
    ):
        await set_in_mesh(node, BEFORE)
        await until_both_have(node, broker, BEFORE)
        cable.cut()
        await until(lambda: node.statistics().bridges[0].state == "away", "the disconnection")
        await set_in_mesh(node, MESH_CHANGES)
        await change_at_broker(broker)
        cable.mend()
        await until_both_have(node, broker, AFTER)


@pytest.mark.slow
async def test_deleted_value_does_not_return_if_the_first_comparison_was_interrupted(
    tmp_path, monkeypatch
):
    """Its deletion may come late: nats-server repeats after 30 s what it sent into a lost connection."""
    quiet_s = retained_sync.QUIET_S
    monkeypatch.setattr(retained_sync, "QUIET_S", DEADLINE_S)

    async with (
        foreign("mosquitto", tmp_path) as broker,
        Cable(broker) as cable,
        bridged(tmp_path, cable.port) as node,
    ):
        await set_in_mesh(node, {"both/x": b"old", "out/x": b"old"})
        await until(lambda: node.statistics().bridges[0].counters.get("out") == 2, "both values")
        await until(lambda: not node.statistics().bridges[0].waiting, "their PUBACKs")
        cable.cut()
        await until(lambda: node.statistics().bridges[0].state == "away", "the disconnection")
        await set_at_broker(broker, {"both/x": b"", "out/x": b""}, qos=0)
        monkeypatch.setattr(retained_sync, "QUIET_S", quiet_s)
        cable.mend()
        async with asyncio.timeout(DEADLINE_S):
            while "out/x" not in (values := await values_at_broker(broker)):
                pass
        assert values == {"out/x": b"old"}


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
async def test_both_sides_agree_after_connections_that_were_lost_silently(
    tmp_path, kind, monkeypatch
):
    """The broker sends its value into the lost connection, and nats-server repeats it during a later round."""
    monkeypatch.setattr(mqtt_client, "PING_S", 0.2)
    impatient = mqtt_client.Timers(timeout_s=0.6, grown_timeout_s=5)

    async with (
        foreign(kind, tmp_path, ack_wait_s=2) as broker,
        Cable(broker) as cable,
        bridged(tmp_path, cable.port, timers=impatient) as node,
    ):
        wanted = {}
        for number in range(int(os.environ.get("BRIDGE_ROUNDS", "3"))):
            topics = f"both/{number}", "both/always"
            cable.fall_silent()
            await set_at_broker(broker, dict.fromkeys(topics, b"broker %d" % number))
            wanted |= dict.fromkeys(topics, b"mesh %d" % number)
            await set_in_mesh(node, {topic: wanted[topic] for topic in topics})
            await until(lambda: node.statistics().bridges[0].state == "away", "the loss")
            cable.mend()
            await until_both_have(node, broker, wanted)
        await until(
            lambda: "in_outdated" in node.statistics().bridges[0].counters,
            "the broker's outdated values",
        )
        await until_both_have(node, broker, wanted)


@pytest.mark.slow
@pytest.mark.parametrize("kind", MOSQUITTOS)
async def test_large_value_that_has_not_arrived_yet_is_no_deletion(tmp_path, kind):
    """The mesh has a newer large value than the broker, and this device has only its placeholder at first."""
    old = {"both/large": b"old", "out/large": b"old"}
    large = bytes(MESSAGE_BYTES_MAX + 1)

    async with foreign(kind, tmp_path) as broker:
        async with bridged(tmp_path, broker.port) as node:
            await set_in_mesh(node, old)
            await until_both_have(node, broker, old)
        node = await start("a", tmp_path)
        clock = node.clock() + (1 << LOGICAL_BITS) | LARGE_MARK
        for topic in old:
            missing = Message(clock, 3, 0, 0, topic, b"")
            assert node._mesh._merger.retain("b", missing, 0, 0, reconciled=True)
        await node.stop()
        async with bridged(tmp_path, broker.port) as node:
            await set_in_mesh(node, {"out/end": b"x"})
            while "out/end" not in (values := await values_at_broker(broker)):
                await asyncio.sleep(0.05)
            assert values == {**old, "out/end": b"x"}
            for topic in old:
                value = Message(clock, 3, 0, 0, topic, large)
                assert node._mesh._missing_values._accept(value, None, time.monotonic_ns())
            node.request_flush()
            await until_both_have(node, broker, {**dict.fromkeys(old, large), "out/end": b"x"})


@pytest.mark.slow
@pytest.mark.parametrize("kind", MOSQUITTOS)
async def test_changes_during_a_disconnection_survive_a_restart_of_the_device(tmp_path, kind):
    async with foreign(kind, tmp_path) as broker, Cable(broker) as cable:
        async with bridged(tmp_path, cable.port) as node:
            await set_in_mesh(node, BEFORE)
            await until_both_have(node, broker, BEFORE)
            cable.cut()
            await until(lambda: node.statistics().bridges[0].state == "away", "the disconnection")
            await set_in_mesh(node, MESH_CHANGES)
        await change_at_broker(broker)
        cable.mend()
        async with bridged(tmp_path, cable.port) as node:
            await until_both_have(node, broker, AFTER)


@pytest.mark.slow
@pytest.mark.parametrize("is_off", [True, False], ids=["while off", "after the restart"])
async def test_expired_values_are_deleted_at_an_older_broker_after_a_restart(tmp_path, is_off):
    """Unless the broker has newer ones."""
    expires = p.encode_properties([(p.MESSAGE_EXPIRY, 1 if is_off else 3)])[1:]
    topics = ("both/x", "both/changed", "out/x")

    async with foreign(OLD_MOSQUITTO, tmp_path) as broker:
        async with bridged(tmp_path, broker.port) as node:
            for topic in topics:
                node.publish_nowait(topic, b"1", qos=1, retained=True, properties=expires)
            await until(
                lambda: node.statistics().bridges[0].counters.get("out", 0) >= len(topics),
                "the values at the broker",
            )
        if is_off:
            expired_s = time.monotonic() + 1
            await until(lambda: time.monotonic() > expired_s, "the end of the values")
        await set_at_broker(broker, {"both/changed": b"2"}, qos=0)
        async with bridged(tmp_path, broker.port) as node:
            await until_both_have(node, broker, {"both/changed": b"2"})


@pytest.mark.slow
@pytest.mark.parametrize("restarts", [False, True], ids=["broker restarts", "both restart"])
@pytest.mark.parametrize("kind", MOSQUITTOS)
async def test_broker_that_lost_its_data_gets_all_values_and_keeps_new_ones(
    tmp_path, kind, restarts
):
    async with (
        foreign(kind, tmp_path, NO_PERSISTENCE) as broker,
        Cable(broker) as cable,
        contextlib.AsyncExitStack() as stack,
    ):
        node = await stack.enter_async_context(bridged(tmp_path, cable.port))
        await set_in_mesh(
            node,
            {
                "both/unchanged": b"old",
                "both/mesh": b"old",
                "both/broker": b"old",
                "out/x": b"old",
            },
        )
        await set_at_broker(broker, {"both/plant": b"old"})
        names = ("both/unchanged", "both/mesh", "both/broker", "out/x", "both/plant")
        before = dict.fromkeys(names, b"old")
        await until_both_have(node, broker, before)
        cable.cut()
        await broker.kill()
        await until(lambda: node.statistics().bridges[0].state == "away", "the disconnection")
        await set_in_mesh(node, {"both/mesh": b"mesh", "out/x": b"mesh"})
        if restarts:
            await stack.aclose()
        await broker.start()
        await set_at_broker(broker, {"both/broker": b"broker"})
        cable.mend()
        if restarts:
            node = await stack.enter_async_context(bridged(tmp_path, cable.port))
        changed = {"both/mesh": b"mesh", "out/x": b"mesh", "both/broker": b"broker"}
        await until_both_have(node, broker, before | changed)


@pytest.mark.slow
@pytest.mark.parametrize("kind", MOSQUITTOS)
async def test_retained_values_are_not_sent_again_to_a_broker_that_has_them(tmp_path, kind):
    async with foreign(kind, tmp_path) as broker, Cable(broker) as cable:
        values = {f"out/{n}": b"%d" % n for n in range(250)}
        async with bridged(tmp_path, cable.port) as node:
            await set_in_mesh(node, values)
            await until_both_have(node, broker, values)
        async with outside_client(broker) as outside:
            await until(lambda: len(outside.received) == len(values), "the retained values")
            async with bridged(tmp_path, cable.port) as node:
                await set_in_mesh(node, {"out/new": b"1"})
                await until(lambda: ("out/new", b"1", False) in outside.received, "the new value")
                await until(lambda: not node.statistics().bridges[0].waiting, "its PUBACK")
                cable.cut()
                await until(
                    lambda: node.statistics().bridges[0].state == "away", "the disconnection"
                )
                cable.mend()
                await until(
                    lambda: node.statistics().bridges[0].state == "active", "the new connection"
                )
                await set_in_mesh(node, {"out/new": b"2"})
                await until(lambda: ("out/new", b"2", False) in outside.received, "the newer value")
            assert len(outside.received) == len(values) + 2


@pytest.mark.slow
@pytest.mark.parametrize("kind", MOSQUITTOS)
async def test_message_over_the_size_limit_is_reported_and_holds_up_no_other_topic(tmp_path, kind):
    async with (
        foreign(kind, tmp_path, "max_packet_size 5000\n") as broker,
        bridged(tmp_path, broker.port) as node,
        outside_client(broker) as outside,
    ):
        for number in range(5):
            await node.publish("out/x", b"%d" % number, qos=1)
        await node.publish("out/picture", bytes(10_000), qos=1)
        for number in range(5, 50):
            await node.publish("out/x", b"%d" % number, qos=1)
        await until(lambda: ("out/x", b"49") in outside.counts, "the last message")
        report = "rejects 10000 bytes on 'out/picture': packet too large (0x95)"
        if kind != "mosquitto":
            report = "keeps refusing 10000 bytes on 'out/picture': it disconnects without a reason"
        await until(lambda: report in node.statistics().bridges[0].last_failure, "the report")
        await node.publish("out/picture", bytes(10_000), qos=1)
        await node.publish("out/x", b"50", qos=1)
        await until(
            lambda: ("out/x", b"50") in outside.counts,
            "the message after a second rejected one",
        )
        assert {topic for topic, _ in outside.counts} == {"out/x"}
        assert len(outside.counts) == 51


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize("kind", MOSQUITTOS)
async def test_long_backlog_enters_in_order_without_messages_that_are_too_large(tmp_path, kind):
    async with (
        foreign(kind, tmp_path, "max_inflight_messages 0\nmax_queued_messages 0\n") as broker,
        Cable(broker) as cable,
        bridged(tmp_path, cable.port) as node,
    ):
        received = Listener(node)
        cable.cut()
        await until(lambda: node.statistics().bridges[0].state == "away", "the disconnection")
        lines = [b"%d" % number for number in range(2 * INCOMING_MAX)]
        for options, data in ((["-s"], bytes(5_000_000)), (["-l"], b"\n".join(lines) + b"\n")):
            arguments = ["-p", str(broker.port), "-t", "both/x", "-q", "1", *options]
            machine = await asyncio.create_subprocess_exec("mosquitto_pub", *arguments, stdin=-1)
            await machine.communicate(data)
        cable.mend()
        await until(lambda: len(received.payloads("both/x")) >= len(lines), "all messages")
        assert received.payloads("both/x") == lines
        assert node.statistics().bridges[0].counters["in_ignored"] == 1


async def test_query_succeeds_after_a_rejected_one():
    broker = FaultyHub()
    await broker.start()
    query = query_of(broker)
    broker.suback_code = packets.SUBACK_REFUSED
    with pytest.raises(PermissionError):
        await query.run(["#"])
    broker.suback_code = 0
    assert await query.run(["#"]) == {}
    await broker.stop()


@pytest.mark.parametrize("kind", MOSQUITTOS)
async def test_query_reports_values_that_find_no_room_as_present(tmp_path, kind, monkeypatch):
    monkeypatch.setattr(retained_query, "BYTES_MAX", 150)

    async with foreign(kind, tmp_path) as broker:
        await set_at_broker(
            broker, {"both/a": bytes(100), "both/b": bytes(100), "both/c": b"small"}
        )
        values = await values_at_broker(broker)
    assert values.keys() == {"both/a", "both/b", "both/c"}
    assert sorted(values.values(), key=str) == [None, bytes(100), b"small"]


@pytest.mark.long
async def test_broker_that_takes_the_user_name_as_client_id_keeps_the_bridge(tmp_path):
    """Each query would end the bridge's own connection, and its session with the messages that wait there."""

    extra = "use_username_as_clientid true\n"
    async with (
        foreign("mosquitto", tmp_path, extra) as broker,
        aiomqtt.Client("127.0.0.1", broker.port, username="machine") as machine,
    ):
        await machine.publish("both/count", b"0", 1, retain=True)
        address = BrokerAddress("127.0.0.1", broker.port, "bridge")
        at = BridgeAt("plant", "home", address, BOTH, OUT)
        node = await start("a", tmp_path, bridges=[at])
        received = Listener(node)
        await until(lambda: received.payloads("both/count"), "the retained value")
        sent, sync = [b"0"], node._bridges[0]._sync
        while sync.may_query:  # the queries end its connection meanwhile
            sent.append(b"%d" % len(sent))
            await machine.publish("both/count", sent[-1], 1)
            await asyncio.sleep(0.05)
        await until(lambda: set(sent) <= set(received.payloads("both/count")), "all messages")
        await node.stop()
