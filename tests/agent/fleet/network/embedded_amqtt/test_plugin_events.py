"""The events and objects that amqtt's plugins have got since release 0.6.0."""

import asyncio
import ssl
from collections import Counter
from typing import ClassVar

import pytest
from amqtt.adapters import StreamReaderAdapter, StreamWriterAdapter
from amqtt.broker import RetainedApplicationMessage
from amqtt.plugins.base import BasePlugin, BaseTopicPlugin
from amqtt.session import IncomingApplicationMessage, Session

from flockmq_broker.mqtt import packets, properties
from flockmq_broker.server.clients.amqtt_port import plugin_events
from tests.agent.fleet.network.embedded_amqtt.devices import (
    ANONYMOUS,
    at_amqtt,
    client_at,
    configured,
    device_with,
    node_with,
    port_of,
    publish,
)
from tests.broker.optional.bridge.certificates import Authority
from tests.broker.server.clients.client5 import client5, publish5
from tests.support.waiting import until

pytestmark = pytest.mark.virtual_time

WORKER = {"client_id": "worker", "clean": False}


class Recorder(BasePlugin):
    latest = None

    def __init__(self, context):
        super().__init__(context)
        self.events, self.messages, self.packets, self.retained = [], [], [], []
        self.objects = []
        Recorder.latest = self

    async def on_broker_client_connected(self, client_id, client_session):
        self.session = client_session
        self.events.append(("connected", client_id, client_session.transitions.state))

    async def on_broker_client_disconnected(self, client_id, client_session):
        assert self.context.get_session(client_id) is client_session
        self.events.append(("disconnected", client_id, client_session.transitions.state))

    async def on_broker_client_subscribed(self, client_id, topic, qos):
        self.events.append(("subscribed", client_id, topic, qos))

    async def on_broker_client_unsubscribed(self, client_id, topic):
        self.events.append(("unsubscribed", client_id, topic))

    async def on_broker_message_received(self, *, client_id, message):
        self._note("received", client_id, message)

    async def on_broker_message_broadcast(self, *, client_id, message):
        self._note("broadcast", client_id, message)

    def _note(self, event, client_id, message):
        if not message.topic.startswith(("flock/", "local/")):
            self.message = message
            self.messages.append((event, client_id, message.topic, bytes(message.data)))

    async def on_broker_retained_message(self, *, client_id, retained_message):
        if not retained_message.topic.startswith(("flock/", "local/")):
            self.retained.append((client_id, retained_message.topic, bytes(retained_message.data)))

    async def on_mqtt_packet_received(self, *, packet, session=None):
        self.objects.append(packet)
        self.packets.append(("in", type(packet).__name__, session and session.client_id))

    async def on_mqtt_packet_sent(self, *, packet, session=None):
        self.packets.append(("out", type(packet).__name__, session and session.client_id))


class Taboo(BaseTopicPlugin):
    topics: ClassVar = {"taboo"}

    async def topic_filtering(self, *, session=None, topic=None, action=None):
        return topic not in self.topics


class Quota(BaseTopicPlugin):
    """Lets each client publish five messages, and receive three."""

    def __init__(self, context):
        super().__init__(context)
        self._used = Counter()

    async def topic_filtering(self, *, session=None, topic=None, action=None):
        self._used[session.client_id, action] += 1
        quota = {"publish": 5, "receive": 3}.get(action) if session.client_id != "flockmq" else None
        return quota is None or self._used[session.client_id, action] <= quota


class Redactor(BasePlugin):
    async def on_broker_message_received(self, *, client_id, message):
        message.data = message.data.replace(b"anna", b"***")


class StoredValues(BasePlugin):
    """Restores values as amqtt's SessionDBPlugin does."""

    async def on_broker_post_start(self):
        assert not self.context.subscriptions
        assert not list(self.context.sessions)
        for topic in "t/old", "t/only":
            value = RetainedApplicationMessage(None, topic, b"plugin", 1)
            self.context.retained_messages[topic] = value


def recording(*more, **listeners):
    plugins = {f"{__name__}.{each}": {} for each in ("Recorder", *more)}
    return configured({ANONYMOUS: {}} | plugins, **listeners)


@pytest.mark.slow
async def test_session_has_the_login_and_follows_its_client(tmp_path):
    login = {"username": "anna", "password": b"secret", "keep_alive_s": 30}
    async with device_with(tmp_path, text=recording()) as device:
        plugin, context = Recorder.latest, Recorder.latest.context
        async with client_at(device, "a/#", 1, will=("w", b"gone", 1, True), **login, **WORKER):
            await asyncio.sleep(0.1)
            session = plugin.session
            assert isinstance(session, Session)
            assert (session.username, session.password) == ("anna", "secret")
            assert (session.clean_session, session.keep_alive, session.parent) == (False, 30, 0)
            assert (session.will_flag, session.will_topic) == (True, "w")
            assert (session.will_message, session.will_qos, session.will_retain) == (
                b"gone",
                1,
                True,
            )
            assert (session.remote_address, session.is_anonymous) == ("127.0.0.1", True)
            assert session.remote_port
            assert session.last_connect_time
            assert list(context.sessions) == [session]
            assert context.subscriptions == {"a/#": [(session, 1)]}
            session.attributes["note"] = 1
        await asyncio.sleep(3)
        assert context.get_session("worker").last_disconnect_time
        async with client_at(device, **login, **WORKER) as worker:
            await asyncio.sleep(0.1)
            assert (plugin.session.parent, plugin.session.attributes) == (1, {"note": 1})
            assert context.subscriptions["a/#"][0][0] is plugin.session
            worker.send(packets.encode_unsubscribe(2, ["a/#"]))
            await asyncio.sleep(0.1)
            assert not context.subscriptions
        await asyncio.sleep(0.1)
        async with client_at(device, "b", client_id="worker"):
            await asyncio.sleep(0.1)
        await until(lambda: not list(context.sessions), "the end of the clean session")
        assert not context.subscriptions
    visit = [("connected", "worker", "connected"), ("disconnected", "worker", "disconnected")]
    assert plugin.events[::3] == visit[:1] * 3
    assert plugin.events[2::3] == visit[1:] * 3
    assert plugin.events[1::3] == [
        ("subscribed", "worker", "a/#", 1),
        ("unsubscribed", "worker", "a/#"),
        ("subscribed", "worker", "b", 2),
    ]


@pytest.mark.slow
async def test_session_has_the_certificate(tmp_path):
    authority = Authority(tmp_path)
    certificate, key = map(str, authority.issue("amqtt", "127.0.0.1"))
    listener = {"ssl": True, "cafile": str(authority.path), "certfile": certificate, "keyfile": key}
    tls = ssl.create_default_context(cafile=authority.path)
    tls.load_cert_chain(*authority.issue("board"))
    async with (
        device_with(tmp_path, text=recording(tls=listener)) as device,
        client_at(device, port=port_of(device, "tls"), tls=tls),
    ):
        await asyncio.sleep(0.1)
        assert "board" in str(Recorder.latest.session.ssl_object.getpeercert()["subject"])


@pytest.mark.slow_cases
@pytest.mark.parametrize("qos", [0, 1, 2])
async def test_beside_a_topic_plugin_a_plugin_can_change_a_clients_payload(tmp_path, qos):
    async with (
        device_with(tmp_path, text=recording("Taboo", "Redactor")) as device,
        client_at(device, "t") as inside,
        client_at(device, "t", port=device.port) as outside,
    ):
        async with client_at(device) as client:
            client.send(*(publish("t", b"anna %d" % n, qos, packet_id=n) for n in (1, 2, 3)))
            client.send(packets.DISCONNECT_PACKET)
        await asyncio.sleep(1)
    assert inside.payloads("t") == outside.payloads("t") == [b"*** 1", b"*** 2", b"*** 3"]


async def test_each_message_is_received_once_and_broadcast_if_it_is_allowed(tmp_path):
    async with (
        device_with(tmp_path, text=recording("Taboo")) as device,
        client_at(device, "t", client_id="c") as client,
    ):
        await device.publish("t", b"fleet")
        await asyncio.sleep(0.1)
        client.send(publish("taboo", b"1"), publish("$shadow/c/get", b"2"))
        client.send(publish("t", b"3", 2, retain=True, packet_id=7))
        await asyncio.sleep(1)
    plugin = Recorder.latest
    assert plugin.messages == [
        ("received", "flockmq", "t", b"fleet"),
        ("broadcast", "flockmq", "t", b"fleet"),
        ("received", "c", "taboo", b"1"),
        ("received", "c", "$shadow/c/get", b"2"),
        ("received", "c", "t", b"3"),
        ("broadcast", "c", "t", b"3"),
    ]
    assert isinstance(plugin.message, IncomingApplicationMessage)
    assert (plugin.message.packet_id, plugin.message.qos, plugin.message.retain) == (7, 2, True)
    assert plugin.message.publish_packet.retain_flag


async def test_packets_are_amqtts_objects(tmp_path):
    async with (
        device_with(tmp_path, text=recording()) as device,
        client_at(device, "t", 1, client_id="c") as client,
    ):
        client.send(publish("t", b"1", 1))
        await asyncio.sleep(0.1)
        client.send(packets.PINGREQ_PACKET)
        await asyncio.sleep(0.1)
        client.send(packets.DISCONNECT_PACKET)
        await asyncio.sleep(0.1)
    assert not Recorder.latest.message.publish_packet.dup_flag
    seen = Recorder.latest.packets
    assert [each[1:] for each in seen if each[0] == "in"] == [("ConnectPacket", None)] + [
        (f"{name}Packet", "c")
        for name in ("Subscribe", "Publish", "Puback", "PingReq", "Disconnect")
    ]
    assert sorted(each[1:] for each in seen if each[0] == "out") == [
        (f"{name}Packet", "c") for name in ("Connack", "PingResp", "Puback", "Publish", "Suback")
    ]


async def test_retained_values_and_messages_for_absent_clients_are_announced(tmp_path):
    async with device_with(tmp_path, text=recording()) as device:
        async with client_at(device, "job", **WORKER) as worker:
            worker.send(publish("own", b"1", 1, retain=True))
            await asyncio.sleep(0.1)
        await asyncio.sleep(0.1)
        await device.publish("fleet", b"2", qos=1, retain=True)
        await device.publish("job", b"3", qos=1)
        await asyncio.sleep(1)
    assert Recorder.latest.retained == [
        (None, "own", b"1"),
        (None, "fleet", b"2"),
        ("worker", "job", b"3"),
    ]


@pytest.mark.slow
@pytest.mark.parametrize("table", [{}, {"in": [{"filter": "other"}]}])
async def test_value_leaves_the_plugins_table_when_it_expires(tmp_path, table):
    def lasting(topic, seconds):
        return publish5(topic, b"1", retained=True, values=[(properties.MESSAGE_EXPIRY, seconds)])

    async with device_with(tmp_path, text=recording(), amqtt=table) as device:
        async with client5(at_amqtt(device)) as client:
            client.send(lasting("short", 3), lasting("stored", 60), lasting("renewed", 3))
            client.send(publish5("renewed", b"2", retained=True))
            await asyncio.sleep(2)
            values = Recorder.latest.context.retained_messages
            assert set(values) == {"short", "stored", "renewed"}
            await asyncio.sleep(4)
        assert set(values) == {"stored", "renewed"}
    async with device_with(tmp_path, text=recording(), amqtt=table):
        values = Recorder.latest.context.retained_messages
        await until(lambda: "stored" in values, "the stored value")
        await asyncio.sleep(60)
        assert set(values) == {"renewed"}


async def test_restored_values_and_dollar_topics_stay_among_amqtts_clients(tmp_path):
    async with device_with(tmp_path, text=recording("StoredValues")) as device:
        context = Recorder.latest.context
        await device.publish("t/old", b"fleet", qos=1, retain=True)
        await context.retain_message("t/kept", b"1", 1)
        await asyncio.sleep(0.1)
        assert context.retained_messages["t/kept"].data == b"1"
        async with (
            client_at(device, "t/#") as inside,
            client_at(device, "$shadow/#") as shadow,
            client_at(device, "t/#", port=device.port) as outside,
            client_at(device, "$shadow/#", port=device.port) as no_shadow,
        ):
            await context.broadcast_message("$shadow/c/accepted", b"2")
            await asyncio.sleep(1)
    assert sorted(inside.got) == [
        ("t/kept", b"1", 1, True),
        ("t/old", b"fleet", 1, True),
        ("t/only", b"plugin", 1, True),
    ]
    assert sorted(outside.got) == [("t/kept", b"1", 1, True), ("t/old", b"fleet", 1, True)]
    assert (shadow.payloads("$shadow/c/accepted"), no_shadow.got) == ([b"2"], [])


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:`BrokerSysPlugin`")
async def test_amqtts_statistics_count_its_clients(tmp_path):
    text = configured({ANONYMOUS: {}, "amqtt.plugins.sys.broker.BrokerSysPlugin": {}})
    async with device_with(tmp_path, text=text) as device, client_at(device, "$SYS/#", 0) as client:
        client.send(publish("t", b"1"))
        await asyncio.sleep(21)
    (version,) = client.payloads("$SYS/broker/version")
    assert version.startswith(b"aMQTT version")
    for name in "clients/connected", "messages/publish/received", "messages/subscriptions/count":
        assert client.payloads(f"$SYS/broker/{name}") == [b"1"]


async def test_right_that_a_plugin_withdraws_ends_without_a_new_login(tmp_path, monkeypatch):
    async with (
        device_with(tmp_path, text=recording("Taboo")) as device,
        client_at(device, "t") as inside,
        client_at(device, "t", port=device.port) as outside,
    ):
        for topics in set(), {"t"}:
            monkeypatch.setattr(Taboo, "topics", topics)
            inside.send(publish("t", b"in"))
            outside.send(publish("t", b"out"))
            await asyncio.sleep(3)
    assert sorted(inside.payloads("t")) == [b"in", b"out"]
    assert sorted(outside.payloads("t")) == [b"in", b"out", b"out"]


@pytest.mark.slow_cases
@pytest.mark.parametrize("qos", [0, 1, 2])
async def test_topic_plugin_is_asked_about_each_message(tmp_path, qos):
    numbers = [b"%d" % n for n in range(100)]
    async with (
        node_with(tmp_path, recording("Quota")) as device,
        client_at(device, "t", port=device.port) as outside,
        client_at(device, "t", client_id="reader") as inside,
        client_at(device, client_id="writer") as writer,
    ):
        writer.send(*(publish("t", each, qos, packet_id=n) for n, each in enumerate(numbers, 1)))
        await asyncio.sleep(3)
    assert (outside.payloads("t"), inside.payloads("t")) == (numbers[:5], numbers[:3])


async def test_amqtts_own_topic_plugin_is_not_asked_about_each_message(tmp_path, monkeypatch):
    asked = []

    async def note(_, *, session, topic, action):
        asked.append((session.client_id, action))
        return True

    path = "amqtt.plugins.topic_checking.TopicTabooPlugin"
    monkeypatch.setattr(f"{path}.topic_filtering", note)
    async with (
        node_with(tmp_path, configured({ANONYMOUS: {}, path: {}})) as device,
        client_at(device, "t", client_id="c") as client,
    ):
        for _ in range(2):
            client.send(publish("t", b"1") * 50)
            await asyncio.sleep(3)
    assert (len(client.got), asked.count(("c", "publish")), asked.count(("c", "receive"))) == (
        100,
        2,
        2,
    )


@pytest.mark.parametrize(
    ("topic", "is_success"), [("$shadow/c/get", True), ("$taboo", False), ("$SYS/x", False)]
)
async def test_request_to_a_plugin_is_a_success_and_reaches_no_client(
    tmp_path, monkeypatch, topic, is_success
):
    monkeypatch.setattr(Taboo, "topics", {"$taboo"})
    async with (
        node_with(tmp_path, recording("Taboo")) as device,
        client_at(device, "$shadow/#") as other,
        client5(at_amqtt(device)) as client,
    ):
        client.send(publish5(topic, b"1", 1, packet_id=1))
        assert (await client.expect(packets.PUBACK) == b"\0\1") is is_success
        await asyncio.sleep(0.1)
    assert (Recorder.latest.messages, other.got) == ([("received", "c", topic, b"1")], [])


async def test_will_is_no_way_into_the_fleet_for_a_dollar_topic(tmp_path):
    async with (
        node_with(tmp_path, recording(), {"guarded": True}) as device,
        client_at(device, "$shadow/#", port=device.port) as outside,
    ):
        async with client_at(device, will=("$shadow/x", b"1", 1, True)):
            pass
        await asyncio.sleep(3)
    assert outside.got == []


@pytest.mark.parametrize(
    ("level", "shown"),
    [("warning", ""), ("info", "EVENT FIRED"), ("debug", "<-in-- ConnectPacket")],
)
async def test_log_level_shows_the_lines_of_plugins_without_passwords(
    tmp_path, caplog, level, shown
):
    loggers = {
        f"amqtt.plugins.logging_amqtt.{each}LoggerPlugin": {} for each in ("Event", "Packet")
    }
    async with (
        node_with(tmp_path, configured({ANONYMOUS: {}} | loggers), {"log_level": level}) as device,
        client_at(device, username="anna", password=b"hunter2"),
    ):
        await asyncio.sleep(0.1)
        assert device._amqtt._broker.events.hears_packets is bool(shown)
    assert shown in caplog.text if shown else not caplog.text
    assert "hunter2" not in caplog.text


async def test_external_listener_serves_the_streams_of_a_plugin(tmp_path):
    async def connected(reader, writer):
        broker = Recorder.latest.context._broker_instance
        streams = StreamReaderAdapter(reader), StreamWriterAdapter(writer)
        await broker.external_connected(*streams, "web")

    async with (
        device_with(tmp_path, text=recording(web={"type": "external"})) as device,
        await asyncio.start_server(connected, "127.0.0.1", 0) as server,
    ):
        async with client_at(device, "t", port=server.sockets[0].getsockname()[1]) as client:
            client.send(publish("t", bytes(1000), 1, retain=True))
            await until(lambda: client.got, "its message")
            assert device.node.retained_value("t") == bytes(1000)
            assert Recorder.latest.session.remote_address == "127.0.0.1"
        await until(lambda: Recorder.latest.events[-1][0] == "disconnected", "the end")
        await asyncio.sleep(3)


@pytest.mark.parametrize(
    ("login", "flags", "fields"),
    [
        ({"clean": False}, 0, (None, None, None, None)),
        ({"username": "anna"}, 0b1000_0010, ("anna", None, None, None)),
        (
            {"username": "anna", "password": b"secret", "will": ("w", b"gone", 2, True)},
            0b1111_0110,
            ("anna", "secret", "w", b"gone"),
        ),
    ],
)
async def test_connect_packet_has_the_clients_flags_and_fields(tmp_path, login, flags, fields):
    async with (
        node_with(tmp_path, recording()) as device,
        client_at(device, client_id="c", keep_alive_s=30, **login),
    ):
        await asyncio.sleep(0.1)
    packet = Recorder.latest.objects[0]
    assert (packet.client_id, packet.keep_alive, packet.variable_header.flags) == ("c", 30, flags)
    assert (packet.username, packet.password, packet.will_topic, packet.will_message) == fields


async def test_packets_of_mqtt_5_keep_their_ids_and_payloads_at_each_qos(tmp_path):
    values = [(properties.CONTENT_TYPE, "text")]
    async with node_with(tmp_path, recording()) as device, client5(at_amqtt(device)) as client:
        for qos in 0, 1, 2:
            client.send(publish5("t", b"payload", qos, packet_id=7 + qos, values=values))
        client.send(b"\x62\4\0\x09\0\0", b"\xe0\2\0\0")  # PUBREL and DISCONNECT, with reasons
        await asyncio.sleep(0.1)
    _, *messages, release, disconnect = Recorder.latest.objects
    assert [(each.packet_id, each.data) for each in messages] == [
        (packet_id, b"payload") for packet_id in (None, 8, 9)
    ]
    assert (release.to_bytes(), disconnect.to_bytes()) == (b"\x62\2\0\x09", b"\xe0\0")


async def test_session_counts_its_unfinished_messages(tmp_path):
    async with (
        node_with(tmp_path, recording()) as device,
        client_at(device, "t", reads=False) as client,
    ):
        client.send(publish("t", b"1", 1), publish("t", b"2", 2, packet_id=2))
        await asyncio.sleep(0.1)
        session = Recorder.latest.session
        assert (session.inflight_in_count, session.inflight_out_count) == (1, 2)


async def test_only_a_message_that_is_queued_for_an_absent_client_is_announced(tmp_path):
    async with node_with(tmp_path, recording(), {"in": [{"filter": "open"}]}) as device:
        for name, qos in ("keen", 1), ("modest", 0):
            async with client_at(device, "+", qos, client_id=name, clean=False):
                pass
        async with client_at(device, "+") as present:
            await asyncio.sleep(0.1)
            for topic in "open", "shut":
                present.send(publish(topic, b"0"), publish(topic, b"1", 1))
                await asyncio.sleep(0.1)
    assert Recorder.latest.retained == [("keen", "open", b"1"), ("keen", "shut", b"1")]


async def test_table_of_subscriptions_keeps_those_of_other_clients(tmp_path):
    async with node_with(tmp_path, recording()) as device, client_at(device, "t", 1, **WORKER):
        async with client_at(device, "t", 0, reads=False, client_id="other") as other:
            await other.subscribe("t", 2)
            await asyncio.sleep(0.1)
            table = Recorder.latest.context.subscriptions
            assert [(each.client_id, qos) for each, qos in table["t"]] == [
                ("worker", 1),
                ("other", 2),
            ]
        await asyncio.sleep(0.1)
        assert [each.client_id for each, _ in table["t"]] == ["worker"]


async def test_plugins_that_are_behind_slow_clients_down_and_miss_no_reliable_message(
    tmp_path, monkeypatch
):
    monkeypatch.setattr(plugin_events, "_BEHIND_BYTES", 2_000)
    monkeypatch.setattr(plugin_events.PluginEvents.catch_up, "__defaults__", (1_000,))
    numbers = [b"%d" % n for n in range(12)]
    async with node_with(tmp_path, recording()) as device, client_at(device, "+") as client:
        await asyncio.sleep(0.1)
        for payload in numbers:
            device.node.publish_nowait("fleet", payload, qos=1)
        device.node.publish_nowait("fleet", b"unreliable")
        client.send(*(publish("own", each) for each in numbers))
        await asyncio.sleep(0.001)
        assert (len(client.payloads("fleet")), client.payloads("own")) == (13, [])
        await asyncio.sleep(1)
        assert client.payloads("own") == numbers
    seen = [each[2:] for each in Recorder.latest.messages if each[0] == "received"]
    for topic in "fleet", "own":
        assert [payload for each, payload in seen if each == topic] == numbers
