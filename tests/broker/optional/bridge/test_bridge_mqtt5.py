"""Tests what a bridge does with brokers that support MQTT 5, and how it finds out whether they do."""

import asyncio
import contextlib

import aiomqtt
import pytest
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties

from flockmq_broker.base.runtime.host_lookup import HostLookup
from flockmq_broker.mqtt import packets
from flockmq_broker.mqtt import properties as p
from flockmq_broker.optional.bridge import connection as bridge
from flockmq_broker.optional.bridge.client import mqtt_client
from flockmq_broker.optional.bridge.client.mqtt_client import BrokerAddress
from flockmq_broker.optional.bridge.connection import BridgeAt
from flockmq_broker.optional.bridge.dialler import BridgeDialler, MqttVersion
from flockmq_broker.optional.bridge.election import announcements
from flockmq_broker.optional.bridge.filters import Filter
from flockmq_broker.optional.bridge.outbound import sender as outward
from flockmq_broker.optional.bridge.retained import sync as retained_sync
from tests.broker.node.fleet import Listener, start
from tests.broker.optional.bridge.brokers import (
    OLD_MOSQUITTO,
    Cable,
    StartingProxy,
    VersionGate,
    foreign,
    needs_mosquitto,
)
from tests.support.waiting import DEADLINE_S, until

IN = (Filter("in/#", 1), Filter("both/#", 1))
OUT = (Filter("out/#", 1), Filter("both/#", 1))
VALUES = [
    (p.PAYLOAD_FORMAT, 1),
    (p.CONTENT_TYPE, "text/plain"),
    (p.RESPONSE_TOPIC, "answers/é"),
    (p.CORRELATION_DATA, b"\0\xff"),
]
USER = [("unit", "°C"), ("unit", "K"), ("", "")]


def encoded(*, expiry_s=0):
    """Return all properties that a message can have, as the mesh carries them."""
    values = [(p.MESSAGE_EXPIRY, expiry_s)] if expiry_s else []
    block = p.take_block(p.encode_properties([*values, *VALUES]), 0)[0]
    pairs = (packets.string_field(k) + packets.string_field(v) for k, v in USER)
    return block + b"".join(b"\x26" + pair for pair in pairs)


def from_paho(message):
    """Return a message's properties as the mesh carries them, without the expiry, and the expiry."""
    found = message.properties.json()
    values = [
        (p.PAYLOAD_FORMAT, found["PayloadFormatIndicator"]),
        (p.CONTENT_TYPE, found["ContentType"]),
        (p.RESPONSE_TOPIC, found["ResponseTopic"]),
        (p.CORRELATION_DATA, bytes(message.properties.CorrelationData)),
    ]
    assert [tuple(pair) for pair in found["UserProperty"]] == USER
    return values, found.get("MessageExpiryInterval", 0)


def for_paho(expiry_s):
    properties = Properties(PacketTypes.PUBLISH)
    properties.MessageExpiryInterval = expiry_s
    properties.PayloadFormatIndicator, properties.ContentType = 1, "text/plain"
    properties.ResponseTopic, properties.CorrelationData = "answers/é", b"\0\xff"
    properties.UserProperty = USER
    return properties


@pytest.fixture(autouse=True)
def short_intervals(monkeypatch):
    monkeypatch.setattr(announcements, "LISTEN_MS", 100)
    monkeypatch.setattr(announcements, "SETTLE_MS", 50)
    monkeypatch.setattr(mqtt_client, "BACKOFF_S_MAX", 0.2)
    monkeypatch.setattr(retained_sync, "TOPICS_S", 0.1)
    monkeypatch.setattr(retained_sync, "ALL_S", 0.0)


@contextlib.asynccontextmanager
async def bridged(directory, port, inward=IN, memory=None):
    at = BridgeAt("plant", "home", BrokerAddress("127.0.0.1", port), inward, OUT, memory)
    node = await start("a", directory, bridges=[at])
    try:
        yield node
    finally:
        await node.stop()


def status(node):
    return node.statistics().bridges[0]


def machine(broker):
    return aiomqtt.Client(
        "127.0.0.1", broker.port, protocol=aiomqtt.ProtocolVersion.V5, timeout=DEADLINE_S
    )


@pytest.mark.slow
@needs_mosquitto
async def test_properties_cross_in_both_directions(tmp_path):
    async with foreign("mosquitto", tmp_path) as broker, machine(broker) as outside:
        await outside.publish("in/old", b"old", 1, True, for_paho(1_000))
        async with bridged(tmp_path, broker.port) as node:
            received = Listener(node)
            node.publish_nowait("out/old", b"old", retained=True, properties=encoded())
            await until(lambda: status(node).state == "active", "the bridge")
            await until(lambda: node.retained_value("in/old") == b"old", "the retained value")
            properties = node.retained.properties("in/old")
            assert 900 <= int.from_bytes(properties[1:5], "big") <= 1_000
            assert properties[5:] == encoded()
            await outside.subscribe("out/#", 1)
            for qos in (0, 1):
                await outside.publish("in/x", b"%d" % qos, qos, False, for_paho(1_000))
                node.publish_nowait("out/x", b"", qos=qos, properties=encoded(expiry_s=1_000))
            await until(lambda: len(received.payloads("in/x")) == 2, "the messages")
            got = [m.properties for m in received.received if m.topic == "in/x"]
            assert [(each[0], each[5:]) for each in got] == [(p.MESSAGE_EXPIRY, encoded())] * 2
            async with asyncio.timeout(DEADLINE_S):
                sent = [await anext(outside.messages) for _ in range(3)]
            assert [str(m.topic) for m in sent].count("out/old") == 1
            for message in sent:
                values, expiry_s = from_paho(message)
                assert values == VALUES
                is_old = str(message.topic) == "out/old"
                assert expiry_s == 0 if is_old else 900 <= expiry_s <= 1_000


@pytest.mark.slow
@needs_mosquitto
@pytest.mark.parametrize("restarts", [False, True], ids=["disconnection", "restart"])
async def test_changes_of_properties_alone_reach_the_other_side(tmp_path, restarts):
    """The payloads stay equal."""

    async with (
        foreign("mosquitto", tmp_path) as broker,
        Cable(broker) as cable,
        machine(broker) as outside,
        contextlib.AsyncExitStack() as stack,
    ):
        node = await stack.enter_async_context(bridged(tmp_path, cable.port))
        for topic in ("in/x", "both/x"):
            await outside.publish(topic, b"1", 1, True)
        await node.publish("out/x", b"1", qos=1, retained=True)
        await until(lambda: status(node).counters.get("out") == 1, "the PUBACK")
        await until(lambda: node.retained_value("both/x") == b"1", "the retained values")
        cable.cut()
        await until(lambda: status(node).state == "away", "the disconnection")
        node.publish_nowait("out/x", b"1", qos=1, retained=True, properties=encoded())
        await node.committed()
        for topic in ("in/x", "both/x"):
            await outside.publish(topic, b"1", 0, True, for_paho(1_000))
        if restarts:
            await stack.aclose()
        cable.mend()
        if restarts:
            node = await stack.enter_async_context(bridged(tmp_path, cable.port))
        for topic in ("in/x", "both/x"):
            await until(lambda t=topic: node.retained.properties(t)[5:] == encoded(), topic)
        await outside.subscribe("out/#")
        async with asyncio.timeout(DEADLINE_S):
            while "ContentType" not in (await anext(outside.messages)).properties.json():
                pass


@pytest.mark.slow
@needs_mosquitto
@pytest.mark.parametrize("limit", ["max_qos 0", "retain_available false", "max_packet_size 500"])
async def test_bridge_keeps_within_the_brokers_limits(tmp_path, limit):
    """Mosquitto would disconnect it. After a restart, the bridge sends nothing again."""
    old = [f"out/{number}" for number in range(100)]

    async def topics_until_last(outside, node):
        outward = node._bridges[0]._outward
        await until(
            lambda: outward._client is not None and outward._acknowledged is None,
            "the end of the comparison",
        )
        await node.publish("out/last", b"1", qos=1)
        topics = []
        async with asyncio.timeout(DEADLINE_S):
            while topics[-1:] != ["out/last"]:
                topics.append(str((await anext(outside.messages)).topic))
        return topics[:-1]

    async def scenario():
        async with (
            foreign("mosquitto", tmp_path, f"{limit}\n") as broker,
            machine(broker) as outside,
        ):
            await outside.subscribe("out/#")
            async with bridged(tmp_path, broker.port) as node:
                received = Listener(node)
                for topic in old:
                    node.publish_nowait(topic, b"1", qos=1, retained=True)
                assert await topics_until_last(outside, node) == old
                await outside.publish("in/x", b"1")
                await until(lambda: received.payloads("in/x") == [b"1"], "the machine's message")
                await until(lambda: not status(node).waiting, "the acknowledgements")
                assert status(node).last_failure == ""
            async with bridged(tmp_path, broker.port) as node:
                assert await topics_until_last(outside, node) == []

    await scenario()


@needs_mosquitto
async def test_session_of_an_earlier_release_continues(tmp_path):
    """Release 0.1.0 used MQTT 3.1.1 with the bridge bit."""

    async with foreign("mosquitto", tmp_path) as broker, machine(broker) as outside:
        reader, writer = await asyncio.open_connection("127.0.0.1", broker.port)
        name = "flockmq-a-plant"
        writer.write(packets.encode_connect(name, 30, clean_session=False, bridge=True))
        writer.write(packets.encode_subscribe(1, [("in/#", 1), ("both/#", 1)]))
        await reader.readexactly(4 + 6)
        writer.write(packets.DISCONNECT_PACKET)
        await reader.read()
        writer.close()
        await outside.publish("both/x", b"queued", 1)
        async with bridged(tmp_path, broker.port) as node:
            received = Listener(node)
            await until(lambda: received.payloads("both/x") == [b"queued"], "the message")
            await node.publish("both/x", b"own", qos=1)
            await until(lambda: status(node).counters.get("out") == 1, "its PUBACK")
            await outside.publish("both/x", b"last", 1)
            await until(lambda: b"last" in received.payloads("both/x"), "the last message")
            assert received.payloads("both/x") == [b"queued", b"own", b"last"]
            assert status(node).mqtt == "5"


@pytest.mark.slow
@needs_mosquitto
async def test_retained_value_that_expires_is_deleted_at_an_older_broker(tmp_path, monkeypatch):
    monkeypatch.setattr(outward, "EXPIRED_MS", 1_100)

    async with (
        foreign(OLD_MOSQUITTO, tmp_path) as broker,
        bridged(tmp_path, broker.port) as node,
        aiomqtt.Client("127.0.0.1", broker.port, timeout=DEADLINE_S) as outside,
    ):
        await outside.subscribe("both/#", 1)
        await until(lambda: status(node).state == "active", "the bridge")
        properties = encoded(expiry_s=2)
        await asyncio.sleep(0)
        node.publish_nowait("both/x", b"1", qos=1, retained=True, properties=properties)
        async with asyncio.timeout(DEADLINE_S):
            assert [(await anext(outside.messages)).payload for _ in range(2)] == [b"1", b""]
        assert node.retained_value("both/x") == b""


@needs_mosquitto
async def test_message_that_the_broker_does_not_allow_is_reported_in_words(tmp_path):
    access = tmp_path / "access"
    access.write_text("topic readwrite out/allowed/#\ntopic read #\n")

    async with (
        foreign("mosquitto", tmp_path, f"user root\nacl_file {access}\n") as broker,
        bridged(tmp_path, broker.port) as node,
    ):
        await until(lambda: status(node).state == "active", "the bridge")
        for topic in ("out/x", "out/allowed/x", "out/x", "out/allowed/x"):
            await node.publish(topic, b"12", qos=1)
        await until(lambda: status(node).counters.get("out") == 2, "the allowed messages")
        found = status(node)
        assert found.last_failure == "slowed down by the broker: not authorized (0x87)"
        assert found.state == "active"
        assert "out_refused" not in found.counters


@pytest.mark.parametrize(
    ("answers", "failure"),
    [
        (
            {packets.SUBSCRIBE: packets.encode_suback(1, b"\1\x87", mqtt5=True)},
            "the broker rejects a subscription to both/#: not authorized (0x87); see its access rules",
        ),
        (
            {packets.SUBSCRIBE: packets.encode_disconnect(0x97, "too many clients")},
            "the broker disconnects: quota exceeded (0x97): 'too many clients'",
        ),
        (
            {packets.CONNECT: packets.encode_connack(0x8A, ())},
            "the broker refuses the connection: banned (0x8a)",
        ),
    ],
    ids=["subscription", "disconnection", "connection"],
)
async def test_status_has_the_brokers_reason_in_words(tmp_path, answers, failure):
    answers = {
        packets.CONNECT: packets.encode_connack(0, ()),
        packets.PINGREQ: packets.PINGRESP_PACKET,
        **answers,
    }

    async def serve(reader, writer):
        parser = packets.PacketParser()
        while data := await reader.read(65_536):
            parser.feed(data)
            for kind, *_ in parser.packets():
                writer.write(answers.get(kind, b""))
        writer.close()

    server = await asyncio.start_server(serve, "127.0.0.1", 0)
    async with server, bridged(tmp_path, server.sockets[0].getsockname()[1]) as node:
        await until(lambda: status(node).last_failure == failure, failure)


@pytest.mark.parametrize("answer", [b"", packets.encode_suback(1, b"\1\x87", mqtt5=True)])
async def test_subscription_that_failed_is_tried_again_after_a_reconnect(tmp_path, answer):
    """The broker keeps the session all the same."""
    subscribed = []

    async def serve(reader, writer):
        parser, is_query = packets.PacketParser(), False
        while data := await reader.read(65_536):
            parser.feed(data)
            for kind, _, body in parser.packets():
                if kind == packets.CONNECT:
                    is_query = body.endswith(b"-ask")
                    present = bool(subscribed)
                    writer.write(packets.encode_connack(0, (), session_present=present))
                elif kind == packets.PINGREQ:
                    writer.write(packets.PINGRESP_PACKET)
                elif kind == packets.SUBSCRIBE:
                    fails = not is_query and not subscribed
                    subscribed.extend([] if is_query else [body])
                    writer.write(answer if fails else packets.encode_suback(1, b"\1\1", mqtt5=True))
                    if fails:
                        writer.close()
        writer.close()

    server = await asyncio.start_server(serve, "127.0.0.1", 0)
    async with server, bridged(tmp_path, server.sockets[0].getsockname()[1]) as node:
        await until(lambda: len(subscribed) == 2, "another SUBSCRIBE")
        await until(lambda: status(node).state == "active", "the bridge")


async def test_filter_may_be_a_shared_subscription(tmp_path):
    """The broker is another device, which rejects No Local there as the standard requires."""

    plant = await start("plant", tmp_path)
    try:
        async with bridged(tmp_path, plant.port, (Filter("$share/devices/in/#", 1),)) as node:
            await until(lambda: status(node).state == "active", "the bridge")
            received = Listener(node)
            await plant.publish("in/x", b"1", qos=1)
            await until(lambda: received.received, "the message")
    finally:
        await plant.stop()


async def test_waiting_values_are_stored_once_the_disk_can_be_written_again(
    tmp_path, monkeypatch, caplog
):
    monkeypatch.setattr(bridge, "STORE_S", 0.01)
    memory = tmp_path / "missing" / "bridge.json"

    server = await asyncio.start_server(lambda _, writer: writer.close(), "127.0.0.1", 0)
    async with (
        server,
        bridged(tmp_path, server.sockets[0].getsockname()[1], memory=memory) as node,
    ):
        await node.publish("both/x", b"1", qos=1, retained=True)
        await until(lambda: "cannot be written" in caplog.text, "a failure")
        memory.parent.mkdir()
        await until(memory.exists, "the file")
        assert caplog.text.count("cannot be written") == 1


class IgnoreAll:
    """Ignores what the broker sends."""

    def packet(self, kind, flags, body):
        pass

    def lost(self):
        pass


def dialler_for(port):
    return BridgeDialler("test", HostLookup("127.0.0.1", port), BrokerAddress("127.0.0.1", port))


@needs_mosquitto
@pytest.mark.parametrize("answer", [b"\x20\2\0\1", b"\x20\2\0\0", b"\x20\3\0\x84\0", b""])
async def test_broker_that_rejects_mqtt_5_gets_mqtt_3_and_is_remembered(tmp_path, answer):
    async with (
        foreign("mosquitto", tmp_path) as broker,
        VersionGate(broker, answer) as gate,
    ):
        dialler = dialler_for(gate.port)
        for _ in range(2):
            client = await dialler.connect(IgnoreAll(), clean=True)
            assert dialler.version is MqttVersion.BRIDGE_BIT
            assert not client.mqtt5
            client.close()
        assert gate.rejected == (1 if answer else 2)


@needs_mosquitto
@pytest.mark.parametrize("failures", range(1, 8))
async def test_broker_that_is_starting_is_not_taken_for_an_old_one(tmp_path, failures):
    async with (
        foreign("mosquitto", tmp_path) as broker,
        StartingProxy(broker, failures) as proxy,
    ):
        dialler, client = dialler_for(proxy.port), None
        while client is None:
            with contextlib.suppress(ConnectionError):
                client = await dialler.connect(IgnoreAll(), clean=False)
        assert client.mqtt5
        assert dialler.version is MqttVersion.MQTT5
        assert not client.session_present, "the broker has kept nothing from before"
        client.close()


@pytest.mark.parametrize("kind", [pytest.param("mosquitto", marks=needs_mosquitto), "node"])
async def test_message_that_matches_two_filters_enters_once(tmp_path, kind):
    """Mosquitto sends a copy for each filter, and a node one for all."""
    sent = [("a/b", b"same"), ("a/b", b"same"), ("a/c", b"1"), ("c/b", b"2"), ("d", b"3")] * 2

    async with contextlib.AsyncExitStack() as stack:
        if kind == "node":
            broker = await start("hub", tmp_path)
            stack.push_async_callback(broker.stop)
        else:
            broker = await stack.enter_async_context(foreign(kind, tmp_path))
        inward = (Filter("a/+", 0), Filter("+/b", 1), Filter("d", 1))
        node = await stack.enter_async_context(bridged(tmp_path, broker.port, inward))
        outside = await stack.enter_async_context(machine(broker))
        heard = Listener(node)
        await until(lambda: status(node).state == "active", "the bridge")
        for topic, payload in sent:
            await outside.publish(topic, payload, 1, properties=for_paho(1_000))
        await until(lambda: len(heard.payloads("d")) == 2, "the last message")
        entered = [each for each in heard.received if each.via]
        assert [(each.topic, each.payload) for each in entered] == sent
        assert all(each.properties[5:] == encoded() for each in entered)
