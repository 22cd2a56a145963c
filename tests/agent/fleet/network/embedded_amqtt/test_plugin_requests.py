"""What amqtt's plugins ask of the server: to publish, to retain and to subscribe."""

import asyncio

import pytest
from amqtt.broker import RetainedApplicationMessage
from amqtt.plugins.base import BasePlugin, BaseTopicPlugin

from flockmq_broker.base.errors import Refused, TooLong
from tests.agent.fleet.network.embedded_amqtt.devices import (
    ANONYMOUS,
    client_at,
    configured,
    node_with,
    publish,
)

pytestmark = pytest.mark.virtual_time

CART = {"client_id": "cart", "clean": False}


class Asker(BasePlugin):
    """Lends its context to the test."""

    context = None

    async def on_broker_post_start(self):
        Asker.context = self.context


class Restorer(BasePlugin):
    async def on_broker_post_start(self):
        await self.context.add_subscription("cart", None, None)
        queue = self.context.get_session("cart").retained_messages
        for topic, qos in ("a", None), ("invalid/#", 1), ("b", 2), ("c", 1):
            await queue.put(RetainedApplicationMessage(None, topic, b"old", qos))
        for topic, qos in ("own", 1), ("plain", None), ("invalid/#", 1):
            self.context.retained_messages[topic] = RetainedApplicationMessage(
                None, topic, b"old", qos
            )


class Taboo(BaseTopicPlugin):
    async def topic_filtering(self, *, session=None, topic=None, action=None):
        return topic != "taboo"


def asking(folder, *more, **table):
    plugins = {f"{__name__}.{each}": {} for each in ("Asker", *more)}
    return node_with(folder, configured({ANONYMOUS: {}} | plugins), table)


async def test_message_keeps_its_qos_is_not_retained_and_an_invalid_one_is_counted(tmp_path):
    async with (
        asking(tmp_path) as device,
        client_at(device, "#", port=device.port) as outside,
        client_at(device, "$own/#") as inside,
    ):
        for topic, qos in ("t", 0), ("t", None), ("t", 3), ("t/#", 1), ("t", 2), ("$own/t", 1):
            await Asker.context.broadcast_message(topic, b"1", qos)
        await asyncio.sleep(0.1)
        assert outside.got == [("t", b"1", qos, False) for qos in (0, 1, 2)]
        assert inside.got == [("$own/t", b"1", 1, False)]
        assert device.counters.unfit == 2
        assert not device.node.retained_value("t")
        assert not Asker.context.retained_messages


@pytest.mark.parametrize(
    ("qos", "refusal", "arrives"), [(1, Refused, True), (0, Refused, False), (1, TooLong, False)]
)
async def test_only_a_reliable_message_waits_for_a_full_node(
    tmp_path, monkeypatch, qos, refusal, arrives
):
    def refuse_once(*_, **__):
        monkeypatch.undo()
        raise refusal("full")

    async with asking(tmp_path) as device, client_at(device, "t") as client:
        monkeypatch.setattr(device.node.clients.router.ingress, "client_publish", refuse_once)
        await Asker.context.broadcast_message("t", b"1", qos)
        await asyncio.sleep(0.1)
        assert (len(client.got), device.counters.refused) == (arrives, not arrives)


async def test_value_keeps_its_qos_supersedes_the_fleets_and_can_be_deleted(tmp_path):
    async with asking(tmp_path) as device:
        await device.node.publish("a", b"fleet", qos=1, retained=True)
        for value in ("a", b"1", None), ("b", b"2", 2), ("c", b"3", 1), ("c", None), ("d/#", b"4"):
            await Asker.context.retain_message(*value)
        async with client_at(device, "#") as late:
            await asyncio.sleep(0.1)
        assert sorted(late.got) == [("a", b"1", 0, True), ("b", b"2", 2, True)]
    async with asking(tmp_path) as device, client_at(device, "#") as late:
        await asyncio.sleep(0.1)
        assert sorted(late.got) == [("a", b"1", 0, True), ("b", b"2", 2, True)]


@pytest.mark.slow_cases
@pytest.mark.parametrize(
    ("table", "crosses"), [({}, True), ({"in": []}, False), ({"out": []}, True)]
)
async def test_value_crosses_like_a_clients_but_goes_to_no_present_subscriber(
    tmp_path, table, crosses
):
    async with asking(tmp_path, **table) as device, client_at(device, "t") as present:
        await Asker.context.retain_message("t", b"1", 1)
        await asyncio.sleep(0.1)
        assert (present.got, device.node.retained_value("t") == b"1") == ([], crosses)
    async with asking(tmp_path, **table) as device, client_at(device, "t") as late:
        await asyncio.sleep(0.1)
        assert late.got == [("t", b"1", 1, True)]


async def test_subscription_of_a_connected_client_gets_the_values_once(tmp_path):
    async with asking(tmp_path, "Taboo") as device, client_at(device, client_id="cart") as cart:
        await device.node.publish("t", b"value", qos=2, retained=True)
        await asyncio.sleep(0.1)
        for topic_filter in "t", "t", "taboo", "t/#/invalid":
            await Asker.context.add_subscription("cart", topic_filter, 1)
        await asyncio.sleep(0.1)
        assert cart.got == [("t", b"value", 1, True)]
        assert list(Asker.context.subscriptions) == ["t"]


async def test_subscription_of_an_absent_client_collects_only_new_messages(tmp_path):
    async with asking(tmp_path) as device:
        await device.node.publish("t", b"value", qos=1, retained=True)
        await Asker.context.add_subscription("cart", "t", 7)
        await device.node.publish("t", b"new", qos=2)
        await asyncio.sleep(0.1)
        login = Asker.context.get_session("cart")
        assert (login.transitions.state, login.retained_messages_count) == ("disconnected", 1)
        assert Asker.context.subscriptions == {"t": [(login, 2)]}
        async with client_at(device, **CART) as cart:
            await asyncio.sleep(0.1)
        assert cart.got == [("t", b"new", 2, False)]


async def test_restored_messages_keep_their_order_and_restored_values_yield(tmp_path):
    async with asking(tmp_path, **{"in": []}) as device, client_at(device) as desk:
        desk.send(publish("own", b"new", 1, retain=True))
        await asyncio.sleep(0.1)
    async with (
        asking(tmp_path, "Restorer", **{"in": []}) as device,
        client_at(device, **CART) as cart,
        client_at(device, "#") as late,
    ):
        await asyncio.sleep(0.1)
    assert cart.got == [("a", b"old", 1, False), ("b", b"old", 2, False), ("c", b"old", 1, False)]
    assert sorted(late.got) == [("own", b"new", 1, True), ("plain", b"old", 0, True)]


async def test_restored_value_yields_to_that_of_the_fleet(tmp_path):
    async with asking(tmp_path) as device:
        await device.node.publish("plain", b"fleet", qos=1, retained=True)
    async with asking(tmp_path, "Restorer") as device, client_at(device, "plain") as late:
        await asyncio.sleep(0.1)
    assert late.payloads("plain") == [b"fleet"]
