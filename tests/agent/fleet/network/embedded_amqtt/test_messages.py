"""Messages, values, commands and rights between amqtt's clients and the fleet."""

import asyncio
import contextlib
import time

import pytest
from amqtt.plugins.base import BaseAuthPlugin, BasePlugin, BaseTopicPlugin

from flockmq_agent.contract.text.names import short_hash
from flockmq_broker.mqtt import packets
from tests.agent.fleet.network.embedded_amqtt.devices import (
    ANONYMOUS,
    CRAWL,
    FULL,
    ROBOT,
    client_at,
    configured,
    device_with,
    pose,
    problems_of,
    publish,
    repeating,
    scan,
)
from tests.agent.fleet.stop_signal.robots import with_permit
from tests.support.waiting import until

pytestmark = pytest.mark.virtual_time

OBSTACLE = {"state": "present", "version": 1, "kind": "box", "ttl_ms": 600_000}
OBSTACLE |= {"approach": "", "distance_m": 0.0}


class Login(BaseAuthPlugin):
    async def authenticate(self, *, session):
        return session.password in {None, "right"}


class Rights(BaseTopicPlugin):
    async def topic_filtering(self, *, session=None, topic=None, action=None):
        if session.username == "mesh":
            return action == "subscribe" or topic.startswith("open/")
        return session.username != "blind" or action == "subscribe"


class Echo(BasePlugin):
    async def on_broker_post_start(self):
        await self.context.add_subscription("echo", "ask", 0)

    async def on_broker_message_broadcast(self, *, client_id, message):
        if message.topic == "ask":
            await self.context.broadcast_message("answer", client_id.encode(), 1)


@contextlib.asynccontextmanager
async def pair(folder):
    async with device_with(folder, "a") as a:
        near = [{"name": "a", "host": "127.0.0.1", "port": a.port}]
        async with device_with(folder, "b", neighbour=near) as b:
            await b.linked("a")
            await asyncio.sleep(2)
            yield a, b


@pytest.mark.slow
async def test_messages_keep_qos_retain_flag_and_order(tmp_path):
    async with (
        pair(tmp_path) as (a, b),
        client_at(a, "t/#") as near,
        client_at(b, "t/#") as far,
        client_at(a, "t/#", 0) as modest,
        client_at(a) as sender,
    ):
        sender.send(*(publish(f"t/{qos}", b"x", qos, packet_id=qos) for qos in (0, 1, 2)))
        sender.send(*(publish("t/door", b"%d" % n, 1, retain=n < 8) for n in range(10)))
        await asyncio.sleep(2)
        for client in near, far:
            assert sorted(client.got)[:3] == [(f"t/{qos}", b"x", qos, False) for qos in (0, 1, 2)]
            assert client.payloads("t/door") == [b"%d" % n for n in range(10)]
            assert len(client.got) == 13
        assert [each[2:] for each in modest.got] == [(0, False)] * 13
        for device in a, b:
            async with client_at(device, "t/#") as late:
                await asyncio.sleep(1)
                assert late.got == [("t/door", b"7", 1, True)]
        assert len(near.got) == 13


@pytest.mark.slow
async def test_subscribers_end_with_the_value_that_is_retained(tmp_path):
    async with pair(tmp_path) as (a, b), client_at(a, "v") as at_a, client_at(b, "v") as at_b:
        for n in range(20):
            at_a.send(publish("v", b"a%d" % n, 1, retain=True))
            for _ in range(n):
                await asyncio.sleep(0)
            await a.publish("v", b"own%d" % n, qos=1, retain=True)
            await asyncio.sleep(0.5)
            assert at_a.got[-1][1] == at_b.got[-1][1] == b.node.retained_value("v")


async def test_late_subscriber_gets_current_obstacles(tmp_path):
    topic = "flock/v1/home/obstacle/a/box"
    async with pair(tmp_path) as (a, b), client_at(a, "flock/v1/home/obstacle/b/+") as sender:
        box = OBSTACLE | {"at_ms": time.time_ns() // 10**6}
        sender.send(publish(topic, box, 1), publish(topic.replace("/a/", "/b/"), box, 1))
        await asyncio.sleep(2)
        assert sender.got == [], "only b may write b's obstacles"
        for device in a, b:
            async with client_at(device, "flock/v1/home/obstacle/#") as late:
                await asyncio.sleep(0.1)
                assert [each[0] for each in late.got] == [topic]


@pytest.mark.slow
async def test_command_has_its_fallback_and_one_writer(tmp_path):
    async with contextlib.AsyncExitStack() as stack:
        robot = await stack.enter_async_context(with_permit(device_with(tmp_path, **ROBOT)))
        await asyncio.sleep(1)
        motor = await stack.enter_async_context(client_at(robot, "speed"))
        will = "speed", b"9", 1, True
        async with client_at(robot, will=will) as eye, repeating(eye, lambda: pose("a") + scan()):
            await until(lambda: motor.got and motor.got[-1][1] == FULL, "full speed")
            eye.send(publish("speed", b"9"), publish("speed", b"9", 1, retain=True))
            await asyncio.sleep(1)
        await until(lambda: motor.got[-1][1] == CRAWL, "the fallback", 1)
        async with client_at(robot, "speed") as late:
            await until(lambda: late.got, "the present command", 0.01)
            assert late.got[0] == ("speed", CRAWL, 0, False)
        async with client_at(robot) as eye, repeating(eye, lambda: pose("a") + scan()):
            await until(lambda: motor.got[-1][1] == FULL, "full speed")
            await robot.stop()
        await until(lambda: motor.got[-1][1] == b"0.0", "the safest value at the stop", 0.01)
        assert b"9" not in motor.payloads("speed")


@pytest.mark.parametrize("topic", ["local/flockmq/obstacles", "local/flockmq/floor/map/objects"])
async def test_client_gets_every_change_of_a_topic_that_is_built_on_demand(tmp_path, topic):
    async with device_with(tmp_path) as device, client_at(device, topic) as client:
        for kind in ("rock", "tree"):
            await device.report_obstacle(kind, kind, 3, len(client.got))
            await until(lambda kind=kind: kind.encode() in b"".join(client.payloads(topic)), kind)


async def test_only_subscribed_topics_are_passed_to_amqtt(tmp_path):
    async with device_with(tmp_path) as device:
        async with client_at(device, "a/#") as client, client_at(device, "a/#"):
            client.send(packets.encode_unsubscribe(2, ["a/#"]))
            await asyncio.sleep(0.1)
            assert device.node.demand.has_subscribers("a/b")
            assert not device.node.demand.has_subscribers("b")
        await until(lambda: not device.node.demand.has_subscribers("a/b"), "the end of the session")


async def test_last_messages_before_a_disconnect_arrive_without_the_will(tmp_path):
    async with device_with(tmp_path) as device, client_at(device, "t") as watcher:
        async with client_at(device, will=("t", b"will", 0, False)) as sender:
            sender.send(*(publish("t", b"%d" % n) for n in range(50)), b"\xe0\0")
        await asyncio.sleep(2)
        assert watcher.payloads("t") == [b"%d" % n for n in range(50)]


async def test_second_connection_of_a_client_ends_the_first(tmp_path):
    async with (
        device_with(tmp_path) as device,
        client_at(device, "t", client_id="x", reads=False) as first,
        client_at(device, "t", client_id="x") as second,
    ):
        assert await first.closed() == []
        await asyncio.sleep(3)
        await device.publish("t", b"1")
        await until(lambda: second.payloads("t") == [b"1"], "the message")


@pytest.mark.slow
async def test_persistent_session_gets_what_it_has_not_acknowledged(tmp_path):
    session = {"client_id": "x", "clean": False}
    async with device_with(tmp_path, text=configured({f"{__name__}.Login": {}})) as device:
        async with client_at(device, "t", reads=False, **session):
            await device.publish("t", b"1", qos=1)
            await asyncio.sleep(20)
        await asyncio.sleep(2)
        await device.publish("t", b"lost")
        await device.publish("t", b"2", qos=1)
        await asyncio.sleep(1)
        async with client_at(device, **session) as client:
            await asyncio.sleep(1)
            assert client.got == [("t", b"1", 1, False), ("t", b"2", 1, False)]


async def test_plugin_sees_the_fleets_messages_and_publishes_to_it(tmp_path):
    text = configured({ANONYMOUS: {}, f"{__name__}.Echo": {}})
    async with device_with(tmp_path, text=text) as a, client_at(a, "answer", port=a.port) as own:
        await a.publish("ask", b"")
        await until(lambda: own.payloads("answer") == [b"flockmq"], "the answer")


@pytest.mark.slow_cases
@pytest.mark.parametrize(
    ("table", "forwarded"),
    [
        ({"username": "mesh"}, {"open/x"}),
        ({"in": [{"filter": "open/#"}], "out": [{"filter": "open/#"}]}, {"open/x"}),
        ({"username": "mesh", "password": "right"}, {"open/x"}),
        ({"username": "mesh", "password": "wrong"}, set()),
        ({}, {"open/x", "shut/x"}),
    ],
)
async def test_filters_and_the_users_rights_limit_what_crosses(tmp_path, table, forwarded):
    if password := (table := dict(table)).pop("password", None):
        table["password_file"] = tmp_path / "password"
        table["password_file"].write_text(password)
        table["password_file"].chmod(0o600)
    text = configured({f"{__name__}.Login": {}, f"{__name__}.Rights": {}})
    async with (
        device_with(tmp_path, text=text, amqtt=table) as device,
        client_at(device, "+/x") as inside,
        client_at(device, "+/x", port=device.port) as outside,
    ):
        for topic in "open/x", "shut/x":
            inside.send(publish(topic, b"in", 1, retain=True))
            await asyncio.sleep(1)
            outside.send(publish(topic, b"out", 1, retain=True))
        await asyncio.sleep(3)
        async with client_at(device, "+/x") as late, client_at(device, "#", username="blind") as no:
            await asyncio.sleep(1)
        assert no.got == []
        for topic in "open/x", "shut/x":
            both = [b"in", b"out"] if topic in forwarded else []
            assert inside.payloads(topic) == (both or [b"in"])
            assert outside.payloads(topic) == (both or [b"out"])
            assert late.payloads(topic) == inside.payloads(topic)[-1:]
        assert ("amqtt_login" in problems_of(device)) is (password == "wrong")


async def test_qos_and_retain_of_filters_keep_their_effect(tmp_path):
    table = {"in": [{"filter": "up", "qos": 0}]}
    table["out"] = [{"filter": "down", "qos": 0, "retain": True}, {"filter": "up"}]
    async with device_with(tmp_path, amqtt=table) as device:
        await device.publish("down", b"1", qos=1)
        await asyncio.sleep(1)
        async with (
            client_at(device, "+") as inside,
            client_at(device, "up", port=device.port) as outside,
        ):
            inside.send(publish("up", b"2", 1))
            await asyncio.sleep(1)
        assert inside.got == [("down", b"1", 0, True), ("up", b"2", 1, False)]
        assert outside.got == [("up", b"2", 0, False)]


@pytest.mark.slow
async def test_rate_limit_delays_qos_1_drops_qos_0_and_spares_commands_and_own_messages(tmp_path):
    async with (
        with_permit(device_with(tmp_path, amqtt={"messages_s": 5}, **ROBOT)) as device,
        client_at(device, "+") as client,
        repeating(client, lambda: pose("a") + scan()),
    ):
        for n in range(50):
            await device.publish("kept", b"%d" % n, qos=1)
            await device.publish("fresh", b"")
            client.send(publish("own", b"", 1))
        await asyncio.sleep(2)
        assert len(client.payloads("kept")) <= 16
        assert len(client.payloads("own")) == 50
        assert client.payloads("speed")[-1] == FULL
        await asyncio.sleep(10)
        assert client.payloads("kept") == [b"%d" % n for n in range(50)]
        assert len(client.payloads("fresh")) <= 5


@pytest.mark.slow
async def test_backlog_survives_a_restart_under_its_released_name(tmp_path):
    table = {"messages_s": 1, "out": [{"filter": "t", "keep": "1d"}]}
    async with device_with(tmp_path, amqtt=table) as device, client_at(device, "t"):
        for n in range(5):
            await device.publish("t", b"%d" % n)
        await asyncio.sleep(0.1)
        assert device.node.clients.log.cursors["bridge", f"amqtt-{short_hash('a')} (keep)"].waiting
    async with device_with(tmp_path, amqtt=table) as device:
        await asyncio.sleep(5)
        async with client_at(device, "t") as client:
            await until(lambda: client.payloads("t") == [b"1", b"2", b"3", b"4"], "the backlog")
