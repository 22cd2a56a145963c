"""amqtt's clients get what the device's server gives its own."""

import asyncio
import gc
from contextlib import AsyncExitStack

import amqtt.broker
import pytest
from amqtt.plugins.base import BasePlugin

from flockmq import ConfigError
from flockmq_broker.mqtt import packets, properties
from flockmq_broker.server.clients.amqtt_port.plugin_session import PluginSession
from flockmq_broker.server.clients.connection import Connection
from flockmq_broker.server.clients.sessions.session import Session
from tests.agent.fleet.network.embedded_amqtt.devices import (
    ANONYMOUS,
    at_amqtt,
    client_at,
    configured,
    device_with,
    port_of,
    problems_of,
    publish,
)
from tests.broker.server.clients.client5 import client5, publish5
from tests.support.waiting import until

pytestmark = pytest.mark.virtual_time

CART = {"client_id": "cart", "clean": False}
ONLY_OPEN = {"in": [{"filter": "open/#"}], "out": [{"filter": "open/#"}]}
GUARDED = {"guarded": True}
ACL = "amqtt.plugins.topic_checking.TopicAccessControlListPlugin"


class Restorer(BasePlugin):
    async def on_broker_post_start(self):
        await self.context.add_subscription("cart", "orders", 1)
        order = amqtt.broker.RetainedApplicationMessage(None, "orders", b"old", 1)
        await self.context.get_session("cart").retained_messages.put(order)


class Packets(BasePlugin):
    seen = None

    async def on_mqtt_packet_received(self, *, packet, session=None):
        self.seen.append(packet)

    on_mqtt_packet_sent = on_mqtt_packet_received


def neighbour(device):
    return [{"name": "a", "host": "127.0.0.1", "port": device.port}]


@pytest.mark.slow_cases
@pytest.mark.parametrize(
    ("table", "topic"), [({}, "orders"), (ONLY_OPEN, "open/orders"), (ONLY_OPEN, "orders")]
)
async def test_acknowledged_orders_and_values_survive_a_restart(tmp_path, table, topic):
    async with device_with(tmp_path, amqtt=table) as device:
        async with client_at(device, topic, **CART):
            pass
        async with client_at(device) as desk:
            desk.send(*(publish(topic, b"%d" % n, 1, retain=True, packet_id=n) for n in (1, 2)))
            await until(lambda: desk.acknowledged == 2, "the acknowledgements")
    async with device_with(tmp_path, amqtt=table) as device:
        await device.publish(topic, b"fleet", qos=1)
        await asyncio.sleep(1)
        async with client_at(device, **CART) as cart, client_at(device, topic) as late:
            await asyncio.sleep(1)
    crosses = not table or topic.startswith("open/")
    assert cart.payloads(topic) == [b"1", b"2"] + [b"fleet"] * crosses
    assert late.got == [(topic, b"2", 1, True)]


@pytest.mark.slow
async def test_messages_that_a_plugin_has_stored_are_adopted_once(tmp_path):
    text = configured({ANONYMOUS: {}, f"{__name__}.Restorer": {}})
    for _ in range(2):
        async with device_with(tmp_path, text=text):
            await asyncio.sleep(1)
    async with device_with(tmp_path, text=text) as device, client_at(device, **CART) as cart:
        await asyncio.sleep(1)
    assert cart.payloads("orders") == [b"old"]


@pytest.mark.parametrize(
    ("table", "is_shared"), [(GUARDED, True), ({}, False), (GUARDED | ONLY_OPEN, False)]
)
async def test_session_moves_between_the_ports_unless_they_differ(tmp_path, table, is_shared):
    async with device_with(tmp_path, amqtt=table) as device:
        async with client_at(device, "t", port=device.port, **CART):
            pass
        async with client_at(device, **CART) as cart:
            assert cart.is_resumed == is_shared


@pytest.mark.parametrize(("table", "topic"), [({}, "jobs"), (ONLY_OPEN, "open/jobs")])
async def test_shared_subscription_gets_each_job_once(tmp_path, table, topic):
    async with (
        device_with(tmp_path, amqtt=table) as device,
        client_at(device, f"$share/crew/{topic}", 1) as one,
        client_at(device, f"$share/crew/{topic}", 1, port=device.port) as other,
    ):
        for n in range(10):
            await device.publish(topic, b"%d" % n, qos=1)
        await asyncio.sleep(2)
    assert one.got
    assert sorted(one.payloads(topic) + other.payloads(topic)) == [b"%d" % n for n in range(10)]


async def test_shared_subscription_gets_the_jobs_that_do_not_enter_the_fleet(tmp_path):
    async with (
        device_with(tmp_path, amqtt={"in": []}) as device,
        client_at(device, "$share/crew/jobs", 1) as worker,
        client_at(device, "$share/other/jobs", 1, port=device.port) as outside,
    ):
        worker.send(publish("jobs", b"1", 1))
        await asyncio.sleep(2)
    assert (worker.payloads("jobs"), outside.got) == ([b"1"], [])


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize("qos", [0, 1])
async def test_jobs_that_do_not_enter_the_fleet_never_reach_a_member_elsewhere(tmp_path, qos):
    def jobs(numbers):
        return [publish("jobs", b"%d" % n, qos, packet_id=n) for n in numbers]

    async with (
        device_with(tmp_path, amqtt={"in": []}) as a,
        device_with(tmp_path, "b", neighbour=neighbour(a)) as b,
        client_at(a) as desk,
        client_at(b, "$share/crew/jobs", 1) as far,
    ):
        await b.linked("a")
        async with client_at(a, "$share/crew/jobs", 1, **CART) as worker:
            await asyncio.sleep(10)
            desk.send(*jobs(range(1, 21)))
            await asyncio.sleep(1)
        desk.send(*jobs(range(21, 41)))
        await asyncio.sleep(30)
        async with client_at(a, **CART) as returned:
            await asyncio.sleep(1)
    assert (len(worker.got), len(returned.got), far.got) == (20, 20 * qos, [])


@pytest.mark.slow
async def test_jobs_that_do_not_enter_the_fleet_survive_restarts(tmp_path):
    for job in b"1", b"2":
        async with device_with(tmp_path, amqtt={"in": []}) as device, client_at(device) as desk:
            if job == b"1":
                async with client_at(device, "$share/crew/jobs", 1, **CART):
                    pass
            await asyncio.sleep(0.1)
            desk.send(publish("jobs", job, 1))
            await until(lambda: desk.acknowledged, "the acknowledgement")
    async with device_with(tmp_path, amqtt={"in": []}) as device, client_at(device, **CART) as cart:
        await asyncio.sleep(10)
    assert cart.payloads("jobs") == [b"1", b"2"]


async def test_replay_that_a_restart_has_interrupted_stays_within_out(tmp_path):
    async with device_with(tmp_path, amqtt=ONLY_OPEN) as device:
        for topic in "open/x", "shut/x":
            await device.publish(topic, b"1", qos=1, retain=True)
        async with client_at(device, "+/x", **CART):
            await asyncio.sleep(1)
    async with device_with(tmp_path, amqtt=ONLY_OPEN) as device:
        device.node.clients.sessions["cart@port:amqtt"].replaying = True  # as after a kill
        async with client_at(device, **CART) as cart:
            await asyncio.sleep(1)
    assert [each[0] for each in cart.got] == ["open/x"]


@pytest.mark.slow
async def test_two_clients_with_one_id_at_the_two_ports_are_reported(tmp_path):
    async with device_with(tmp_path, amqtt=GUARDED) as device, AsyncExitStack() as clients:
        for port in [device.port, port_of(device)] * 5:
            await clients.enter_async_context(client_at(device, port=port, client_id="twin"))
            await asyncio.sleep(1)
        await until(lambda: "twin" in str(device.report()["problems"]), "the problem")


async def test_events_that_do_not_fit_into_the_plugins_queue_are_reported(tmp_path, monkeypatch):
    monkeypatch.setattr(Packets, "seen", [])
    monkeypatch.setattr("flockmq_broker.server.clients.amqtt_port.plugin_events._BYTES_MAX", 0)
    text = configured({ANONYMOUS: {}, f"{__name__}.Packets": {}})
    async with device_with(tmp_path, text=text) as device, client_at(device) as client:
        client.send(packets.PINGREQ_PACKET * 10)
        await until(lambda: "amqtt_events" in problems_of(device), "the problem")


async def test_past_messages_and_statistics_are_served(tmp_path):
    async with device_with(tmp_path, store={"keep": "1h"}) as device:
        await device.publish("t", b"1", qos=1)
        await asyncio.sleep(1)
        async with client_at(device, "$past/1h/t") as past, client_at(device, "$SYS/#") as monitor:
            await until(lambda: past.payloads("t") == [b"1"], "the past")
            await until(lambda: monitor.payloads("$SYS/broker/version"), "the statistics")


async def test_queues_and_the_past_are_refused_where_topics_do_not_cross(tmp_path):
    async with (
        device_with(tmp_path, amqtt=ONLY_OPEN, store={"keep": "1h"}) as device,
        client_at(device, reads=False) as client,
    ):
        for topic_filter in "$share/crew/#", "$past/1h/secret":
            assert await client.subscribe(topic_filter) == packets.SUBACK_REFUSED


async def test_plugins_see_packets_of_mqtt_5_without_their_properties(tmp_path, monkeypatch):
    monkeypatch.setattr(Packets, "seen", [])
    values = [(properties.CONTENT_TYPE, "text")]
    async with (
        device_with(
            tmp_path, text=configured({ANONYMOUS: {}, f"{__name__}.Packets": {}})
        ) as device,
        client5(at_amqtt(device)) as client,
    ):
        await client.subscribe(("t", 0))
        client.send(publish5("t", b"1", values=values))
        assert "text" in str(await client.messages())
    assert all(each.bytes_length for each in Packets.seen)
    connect, _, subscribe, suback, *rest = Packets.seen
    assert (connect.client_id, subscribe.payload.topics) == ("c", [("t", 0)])
    assert suback.payload.return_codes == [0]
    assert [each.data for each in rest if hasattr(each, "data")] == [b"1", b"1"]


async def test_bridge_gets_no_echo_and_keeps_the_retain_flag(tmp_path):
    async with device_with(tmp_path) as device, client_at(device, "t", level=0x84) as bridge:
        bridge.send(publish("t", b"own", 1))
        await device.publish("t", b"fleet", qos=1, retain=True)
        await asyncio.sleep(1)
    assert bridge.got == [("t", b"fleet", 1, True)]


@pytest.mark.slow
async def test_board_that_moves_to_another_device_stays_online(tmp_path):
    board = {"client_id": "board", "will": ("state", b"offline", 1, True), "keep_alive_s": 0}
    async with (
        device_with(tmp_path) as a,
        device_with(tmp_path, "b", neighbour=neighbour(a)) as b,
    ):
        await b.linked("a")
        async with client_at(a, **board):
            await asyncio.sleep(1)
        async with client_at(b, **board) as moved:
            moved.send(publish("state", b"online", 1, retain=True))
            await asyncio.sleep(10)
            assert a.node.retained_value("state") == b.node.retained_value("state") == b"online"


@pytest.mark.slow
async def test_will_on_a_topic_that_does_not_cross_stays_among_amqtts_clients(tmp_path):
    async with (
        device_with(tmp_path, amqtt=ONLY_OPEN) as a,
        device_with(tmp_path, "b", neighbour=neighbour(a)) as b,
        client_at(a, "+/gone") as inside,
        client_at(b, "+/gone") as far,
    ):
        await b.linked("a")
        async with (
            client_at(a, will=("shut/gone", b"1", 1, False)),
            client_at(a, will=("open/gone", b"1", 1, False)),
        ):
            await asyncio.sleep(2)
            replicas = b.node.clients._will_replicator._neighbours["a"].copies.values()
            assert [each.topic for each in replicas] == ["open/gone"]
        await asyncio.sleep(5)
    assert sorted(each[0] for each in inside.got) == ["open/gone", "shut/gone"]
    assert [each[0] for each in far.got] == ["open/gone"]


@pytest.mark.slow
async def test_new_subscriber_at_qos_0_gets_all_of_12_mib_of_values(tmp_path):
    async with device_with(tmp_path) as device:
        for n in range(120):
            await device.publish(f"snapshot/{n}", bytes(100_000), qos=1, retain=True)
        await asyncio.sleep(1)
        async with client_at(device, "snapshot/+", 0) as late:
            await until(lambda: len(late.got) == 120, "all values")


async def test_value_that_is_too_large_for_the_fleet_ends_its_predecessor(tmp_path):
    large = publish("t", bytes(1_100_000), retain=True)
    async with (
        device_with(tmp_path) as device,
        client_at(device, "t", reads=False) as sender,
    ):
        sender.send(publish("t", b"old", retain=True))
        await sender.publish()
        sender.send(large)
        assert (await sender.reader.readexactly(len(large)))[1:] == large[1:]
        assert await sender.messages() == []
        assert not device.node.retained_value("t")
        async with client_at(device, reads=False) as late:
            late.send(packets.encode_subscribe(1, [("t", 0)]))
            got = await asyncio.wait_for(late.reader.readexactly(5 + len(large)), 5)
            assert got[5:] == large
        await until(lambda: "too large for the fleet" in str(device.report()["problems"]), "it")


@pytest.mark.slow_cases
@pytest.mark.filterwarnings("ignore:The 'acl' option is deprecated")
@pytest.mark.parametrize(
    ("table", "crosses"),
    [({}, False), ({"username": "anonymous"}, False), ({"username": "device"}, True)],
)
async def test_acl_for_anonymous_clients_limits_the_device_but_not_in_silence(
    tmp_path, table, crosses
):
    acl = {"acl": {"anna": ["home/#"], "anonymous": ["public/#"], "device": ["#"]}}
    acl["publish_acl"] = {"anna": ["home/#"], "device": ["#"]}
    text = configured({ANONYMOUS: {}, ACL: acl})
    async with (
        device_with(tmp_path, text=text, amqtt=table) as device,
        client_at(device, "home/#", username="anna") as anna,
        client_at(device, "home/#", port=device.port) as fleet,
    ):
        anna.send(publish("home/lamp", b"1"))
        fleet.send(publish("home/door", b"1"))
        await asyncio.sleep(5)
        assert len(anna.got) == len(fleet.got) == 1 + crosses
        assert problems_of(device) == (set() if table else {"amqtt_rights"})


@pytest.mark.filterwarnings("ignore:The 'acl' option is deprecated")
async def test_topics_that_the_devices_user_may_subscribe_to_enter_the_fleet(tmp_path, caplog):
    text = configured({ANONYMOUS: {}, ACL: {"acl": {"fleet": ["sensors/#"]}}})
    async with (
        device_with(tmp_path, text=text, amqtt={"username": "fleet"}) as device,
        client_at(device, "+/gas", port=device.port) as fleet,
        client_at(device) as board,
    ):
        board.send(publish("sensors/gas", b"1", 1), publish("private/gas", b"1", 1))
        await asyncio.sleep(1)
    assert [each[0] for each in fleet.got] == ["sensors/gas"]
    assert "keep 'private/gas' from crossing" in caplog.text


@pytest.mark.long
async def test_connection_leaves_nothing_for_the_garbage_collector(tmp_path):
    kinds = Connection, Session, PluginSession
    async with device_with(tmp_path) as device:
        gc.collect()
        gc.disable()
        try:
            before = sum(isinstance(each, kinds) for each in gc.get_objects())
            for ending in packets.DISCONNECT_PACKET, b"":
                async with client_at(device, "t", keep_alive_s=60) as client:
                    client.send(publish("t", b"1", 1), ending)
                    await asyncio.sleep(0.1)
            await asyncio.sleep(1)
            assert sum(isinstance(each, kinds) for each in gc.get_objects()) == before
        finally:
            gc.enable()


@pytest.mark.slow
async def test_silent_client_sets_no_timer(tmp_path):
    async def timers_in_10_s():
        calls, call_at = [], loop.call_at
        loop.call_at = lambda *given, **named: (calls.append(1), call_at(*given, **named))[1]
        await asyncio.sleep(10)
        del loop.call_at
        return len(calls)

    loop = asyncio.get_running_loop()
    async with device_with(tmp_path) as device:
        await asyncio.sleep(10)
        alone = await timers_in_10_s()
        async with client_at(device, "t"):
            assert await timers_in_10_s() < alone + 10


async def test_amqtt_without_an_overridden_method_does_not_start(tmp_path, monkeypatch):
    monkeypatch.delattr(amqtt.broker.Broker, "_create_server_instance")
    with pytest.raises(ConfigError, match=r"lacks Broker\._create_server_instance"):
        async with device_with(tmp_path):
            pass
