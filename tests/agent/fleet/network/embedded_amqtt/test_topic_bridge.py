"""Messages, values and wills at a port whose `in` and `out` let only some of them cross."""

import asyncio
import time

import pytest
from amqtt.plugins.base import BasePlugin

from flockmq_broker.mqtt import properties
from flockmq_broker.server.clients.amqtt_port import private_values, topic_bridge
from tests.agent.fleet.network.embedded_amqtt.devices import (
    ANONYMOUS,
    at_amqtt,
    client_at,
    configured,
    node_with,
    publish,
)
from tests.broker.server.clients.client5 import client5

pytestmark = pytest.mark.virtual_time

CART = {"client_id": "cart", "clean": False}


class Values(BasePlugin):
    table = None

    async def on_broker_post_start(self):
        Values.table = self.context.retained_messages


WITH_VALUES = configured({ANONYMOUS: {}, f"{__name__}.Values": {}})


def only(*topics, **options):
    return [{"filter": each, **options} for each in topics]


async def values_at(device, **options):
    """Return what a new subscriber gets."""
    await asyncio.sleep(0.1)
    async with client_at(device, "#", **options) as late:
        await asyncio.sleep(0.1)
    return sorted(late.got)


async def test_message_that_stays_inside_cannot_pose_as_one_that_the_fleet_checks(tmp_path):
    forged = ["flock/v1/home/setting/speed-limit", "flock/v1/home/revocation/fleet", "speed"]
    table = {"in": [], "out": only("flock/#", "speed")}
    async with node_with(tmp_path, amqtt=table) as device, client_at(device, "#") as client:
        for topic in "speed", "hidden":
            device.node.leased_topics.own(topic, is_exclusive=True)
        client.send(*(publish(each, b"mine") for each in (*forged, "hidden", "plain")))
        await asyncio.sleep(0.1)
    assert [each[0] for each in client.got if each[1] == b"mine"] == ["hidden", "plain"]


async def test_out_lowers_the_qos_of_messages_and_values(tmp_path):
    async with (
        node_with(tmp_path, amqtt={"out": only("t", qos=1)}) as device,
        client_at(device, "t", 2) as keen,
        client_at(device, "t", 0) as modest,
        client5(at_amqtt(device)) as named,
    ):
        await named.subscribe(("t", 2 | 8), values=[(properties.SUBSCRIPTION_ID, 7)])
        await device.node.publish("t", b"1", qos=2, retained=True)
        assert await values_at(device) == [("t", b"1", 1, True)]
        assert (keen.got, modest.got) == ([("t", b"1", 1, False)], [("t", b"1", 0, False)])
        ((flags, *_, values),) = await named.messages()
        assert (flags, values) == (1 << 1 | 1, [(properties.SUBSCRIPTION_ID, 7)])


async def test_value_that_crosses_supersedes_a_private_one_and_no_other_does(tmp_path):
    table = {"in": only("both"), "out": only("both", "down")}
    async with node_with(tmp_path, WITH_VALUES, table) as device, client_at(device) as client:
        client.send(*(publish(each, b"own", retain=True) for each in ("down", "live", "shut")))
        await asyncio.sleep(0.1)
        assert Values.table.keys() == {"down", "live", "shut"}
        await device.node.publish("down", b"live")
        assert ("down", b"own", 0, True) in await values_at(device)
        client.send(publish("live", b"", retain=True), publish("both", b"own", 1, retain=True))
        for topic in "down", "shut":
            await device.node.publish(topic, b"fleet", qos=1, retained=True)
        assert await values_at(device) == [
            ("both", b"own", 1, True),
            ("down", b"fleet", 1, True),
            ("shut", b"own", 0, True),
        ]
        assert {topic: each.data for topic, each in Values.table.items()} == {
            "both": b"own", "down": b"fleet", "shut": b"own",
        }  # fmt: skip
        assert ("shut", b"fleet", 1, True) in await values_at(device, port=device.port)


async def test_plugins_table_has_the_users_values_also_after_a_restart(tmp_path):
    table = {"in": only("both"), "out": only("both", "down", "flock/#")}
    for is_restarted in False, True:
        async with node_with(tmp_path, WITH_VALUES, table) as device, client_at(device) as client:
            if not is_restarted:
                client.send(*(publish(each, b"1", 1, retain=True) for each in ("both", "own")))
                for topic in "down", "shut", "flock/v1/home/alert/a/hot":
                    await device.node.publish(topic, b"1", qos=1, retained=True)
            await asyncio.sleep(0.1)
            assert Values.table.keys() == {"both", "own", "down"}
            assert not device.node.demand.has_subscribers("down")


async def test_out_with_retain_keeps_the_last_message_without_a_subscriber(tmp_path):
    table = {"in": [], "out": only("t", retain=True, qos=1)}
    async with node_with(tmp_path, WITH_VALUES, table) as device:
        for payload in b"1", b"2":
            await device.node.publish("t", payload, qos=2)
        assert device.node.statistics().broker.subscriptions == 0
        assert await values_at(device) == [("t", b"2", 1, True)]
        assert Values.table["t"].data == b"2"


async def test_message_too_large_for_the_fleet_deletes_only_a_value_that_it_replaces(
    tmp_path, monkeypatch
):
    monkeypatch.setattr(topic_bridge, "MESSAGE_BYTES_MAX", 100)
    large = bytes(101)
    async with (
        node_with(tmp_path) as device,
        client_at(device, "t") as inside,
        client_at(device, "t", port=device.port) as outside,
    ):
        await device.node.publish("t", b"small", qos=1, retained=True)
        for retain, value in (False, b"small"), (True, None):
            inside.send(publish("t", large, 2, retain=retain, packet_id=1 + retain))
            await asyncio.sleep(0.1)
            assert (device.node.retained_value("t") or None) == value
        await device.node.publish("t", b"next")
        await asyncio.sleep(0.1)
        assert inside.payloads("t") == [b"small", large, large, b"next"]
        assert [each[1:3] for each in outside.got] == [(b"small", 1), (b"", 1), (b"next", 0)]
        assert device.counters.unfit == 2


async def test_private_value_without_room_is_delivered_and_counted(tmp_path, monkeypatch):
    monkeypatch.setattr(private_values, "BYTES_MAX", 1_000)
    async with (
        node_with(tmp_path, WITH_VALUES, {"in": []}) as device,
        client_at(device, "t") as client,
    ):
        client.send(publish("t", b"1", retain=True), publish("t", bytes(1_000), retain=True))
        assert (await values_at(device), Values.table) == ([], {})
        assert (len(client.got), device.counters.unfit) == (2, 1)


async def test_message_above_the_rate_still_reaches_the_other_port(tmp_path):
    async with (
        node_with(tmp_path, amqtt={"messages_s": 1}) as device,
        client_at(device, "t") as inside,
        client_at(device, "t", port=device.port) as outside,
    ):
        for payload, qos in (b"1", 0), (b"dropped", 0), (b"2", 1):
            await device.node.publish("t", payload, qos=qos)
        inside.send(publish("t", b"own", 1, retain=True))
        await asyncio.sleep(2)
    assert inside.payloads("t") == [b"1", b"own", b"2"]
    assert outside.payloads("t") == [b"1", b"dropped", b"2", b"own"]


async def test_command_is_exempt_from_the_rate(tmp_path):
    async with (
        node_with(tmp_path, amqtt={"messages_s": 1}) as device,
        client_at(device, "speed") as motor,
    ):
        for payload in b"1", b"2", b"3":
            device.node.leased_topics.publish("speed", payload, 500, b"stop")
            await asyncio.sleep(0.01)
        await asyncio.sleep(0.6)
        assert motor.payloads("speed") == [b"1", b"2", b"3", b"stop"]


async def test_will_enters_the_fleet_only_on_a_topic_of_in(tmp_path):
    async with (
        node_with(tmp_path, amqtt={"in": only("open")}) as device,
        client_at(device, "#") as inside,
        client_at(device, "#", port=device.port) as outside,
    ):
        for topic in "open", "shut":
            async with client_at(device, will=(topic, b"gone", 1, False)):
                pass
        await asyncio.sleep(1)
    assert inside.got == [("open", b"gone", 1, False), ("shut", b"gone", 1, False)]
    assert outside.got == inside.got[:1]


async def test_shared_subscription_ends_when_out_no_longer_covers_it(tmp_path):
    async with (
        node_with(tmp_path, amqtt={"out": only("jobs", "t")}) as device,
        client_at(device, "$share/crew/jobs", 1, reads=False, **CART) as cart,
    ):
        await cart.subscribe("t", 1)
    async with (
        node_with(tmp_path, amqtt={"out": only("t")}) as device,
        client_at(device, "$share/crew/jobs", 1, port=device.port) as worker,
        client_at(device, **CART) as cart,
    ):
        for topic in "jobs", "jobs", "t":
            await device.node.publish(topic, b"1", qos=1)
        await asyncio.sleep(1)
    assert (len(worker.got), cart.got) == (2, [("t", b"1", 1, False)])


async def test_in_does_not_apply_to_messages_and_wills_at_flockmqs_own_port(tmp_path):
    async with (
        node_with(tmp_path, amqtt={"in": [], "out": only("t")}) as device,
        client_at(device, "t") as inside,
        client_at(device, "t", port=device.port) as outside,
    ):
        async with client_at(device, port=device.port, will=("t", b"gone", 1, False)) as cart:
            cart.send(publish("t", b"here"))
            await asyncio.sleep(0.1)
        await asyncio.sleep(1)
    assert inside.payloads("t") == outside.payloads("t") == [b"here", b"gone"]


async def test_message_above_the_rate_is_retained_without_waiting_for_a_subscriber(tmp_path):
    table = {"in": [], "out": only("t", retain=True, qos=1), "messages_s": 1}
    async with node_with(tmp_path, WITH_VALUES, table) as device:
        for payload in b"1", b"2":
            await device.node.publish("t", payload, qos=1)
        await asyncio.sleep(2)
        assert Values.table["t"].data == b"2"


async def test_will_is_not_older_than_its_connection(tmp_path):
    async with node_with(tmp_path, amqtt={"in": only("t")}) as device:
        got, began_ns = [], time.monotonic_ns()
        device.node.subscribe(got.extend, prefixes=("t",))
        async with client_at(device, will=("t", b"gone", 1, False)):
            pass
        await asyncio.sleep(1)
    (will,) = got
    assert not will.published_ns or will.published_ns >= began_ns
