"""One plugin, with each event and each member of `BrokerContext`, sees the same in stock amqtt and in a device."""

import asyncio
import contextlib

import pytest
import yaml
from amqtt.broker import Broker, BrokerContext
from amqtt.events import BrokerEvents, MQTTEvents
from amqtt.plugins.base import BaseAuthPlugin, BasePlugin, BaseTopicPlugin

from flockmq_broker.mqtt import packets
from tests.agent.fleet.network.embedded_amqtt.devices import (
    client_at,
    configured,
    node_with,
    port_of,
    publish,
)
from tests.support.waiting import until

pytestmark = pytest.mark.virtual_time

MEMBERS = {
    "add_subscription", "broadcast_message", "get_session", "retain_message", "retained_messages", "sessions",
    "subscriptions",
}  # fmt: skip
"""The members of `BrokerContext` that the witness or the scenario uses."""


def described(session):
    return session and (session.client_id, session.username, session.clean_session)


class Witness(BasePlugin):
    """Records each event with its arguments, and what the context shows of its client."""

    latest = None

    def __init__(self, context):
        super().__init__(context)
        self.events, self.packets, self.tables, self.later = [], set(), [], []
        Witness.latest = self

    def note(self, event, client_id=None, *details):
        self.events.append((event, described(self.context.get_session(client_id)), *details))

    def events_of(self, kinds):
        return [each for each in self.events if each[0] in kinds]

    def note_tables(self):
        context = self.context
        subscriptions = {
            topic_filter: sorted((each.client_id, qos) for each, qos in members)
            for topic_filter, members in context.subscriptions.items()
            if members  # stock amqtt keeps the empty list of a filter
        }
        values = {
            topic: (bytes(each.data), each.qos, described(each.source_session))
            for topic, each in context.retained_messages.items()
        }
        states = {each.client_id: each.transitions.state for each in context.sessions}
        self.tables.append((states, subscriptions, values))

    async def on_broker_pre_start(self):
        self.note(BrokerEvents.PRE_START)

    async def on_broker_post_start(self):
        self.note(BrokerEvents.POST_START)

    async def on_broker_pre_shutdown(self):
        self.note(BrokerEvents.PRE_SHUTDOWN)

    async def on_broker_post_shutdown(self):
        self.note(BrokerEvents.POST_SHUTDOWN)

    async def on_broker_client_connected(self, client_id, client_session):
        self.note(BrokerEvents.CLIENT_CONNECTED, client_id, client_session.parent)

    async def on_broker_client_disconnected(self, client_id, client_session):
        self.note(BrokerEvents.CLIENT_DISCONNECTED, client_id, client_session.transitions.state)

    async def on_broker_client_subscribed(self, client_id, topic, qos):
        self.note(BrokerEvents.CLIENT_SUBSCRIBED, client_id, topic, qos)

    async def on_broker_client_unsubscribed(self, client_id, topic):
        self.note(BrokerEvents.CLIENT_UNSUBSCRIBED, client_id, topic)

    async def on_broker_message_received(self, *, client_id, message):
        self.note(BrokerEvents.MESSAGE_RECEIVED, client_id, *self.fields(message))
        await asyncio.sleep(0.1)  # as for a database
        self.later.append(described(self.context.get_session(client_id)))

    async def on_broker_message_broadcast(self, *, client_id, message):
        self.note(BrokerEvents.MESSAGE_BROADCAST, client_id, *self.fields(message))

    async def on_broker_retained_message(self, *, client_id, retained_message):
        self.note(BrokerEvents.RETAINED_MESSAGE, client_id, *self.fields(retained_message))

    async def on_mqtt_packet_received(self, *, packet, session=None):
        self.packets.add((MQTTEvents.PACKET_RECEIVED, type(packet).__name__, described(session)))

    async def on_mqtt_packet_sent(self, *, packet, session=None):
        self.packets.add((MQTTEvents.PACKET_SENT, type(packet).__name__, described(session)))

    @staticmethod
    def fields(message):
        return message.topic, bytes(message.data), message.qos, bool(message.retain)


class Login(BaseAuthPlugin):
    """Stock amqtt keeps no session for a client that its anonymous plugin has admitted."""

    async def authenticate(self, *, session):
        return session.username == "anna"


class Taboo(BaseTopicPlugin):
    async def topic_filtering(self, *, session=None, topic=None, action=None):
        return topic != "taboo"


@contextlib.asynccontextmanager
async def stock(_, text):
    broker = Broker(yaml.safe_load(text))
    await broker.start()
    try:
        yield broker._servers["default"].instance.sockets[0].getsockname()[1]
    finally:
        await broker.shutdown()


@contextlib.asynccontextmanager
async def device(folder, text):
    async with node_with(folder, text) as running:
        yield port_of(running)


async def scenario(port, witness):
    """Act as clients and as the plugin. Return what the clients have got."""
    context = witness.context

    def client(name, *subscription, **options):
        return client_at(None, *subscription, port=port, client_id=name, username="anna", **options)

    async def settle():
        await asyncio.sleep(2.3)  # stock amqtt removes clean sessions once a second
        witness.note_tables()

    async def send_and_leave(*message, **options):
        async with client("sensor") as sensor:
            sensor.send(publish(*message, **options))
            if message[2]:
                await until(lambda: sensor.acknowledged, "the acknowledgement")
            sensor.send(packets.DISCONNECT_PACKET)
            await asyncio.sleep(0.001)
        await settle()

    async with client("board", "orders/#", 1, clean=False) as board:
        await settle()
        board.send(packets.DISCONNECT_PACKET)
        await settle()
    await send_and_leave("door", b"open", 0)
    await send_and_leave("taboo", b"1", 1)
    await send_and_leave("lamp", b"on", 1, retain=True)
    await send_and_leave("fan", b"on", 0, retain=True)
    await send_and_leave("fan", b"", 0, retain=True)
    await context.broadcast_message("orders/1", b"go", 1)
    await settle()
    async with client("board", clean=False) as board:
        await settle()
        await context.add_subscription("board", "news", 1)
        await context.add_subscription("absent", "other", 1)
        await context.retain_message("news", b"kept", 1)
        await context.broadcast_message("news", b"live", 1)
        await settle()
        board.send(packets.encode_unsubscribe(2, ["orders/#", "news"]), packets.PINGREQ_PACKET)
        await settle()
        board.send(packets.DISCONNECT_PACKET)
        await settle()
    await context.retain_message("news", b"")  # stock amqtt would send it to any new client
    async with client("late", "lamp", 1, will=("gone", b"1", 1, True)) as late:
        await settle()
    await asyncio.sleep(5)
    return [each[:2] for each in board.got], [each for each in late.got if each[0] == "lamp"]


@pytest.mark.slow_cases
@pytest.mark.parametrize("more", [(), ("Taboo",)], ids=["alone", "with a topic plugin"])
async def test_plugin_sees_what_stock_amqtt_shows_it(tmp_path, more):
    text = configured({f"{__name__}.{each}": {} for each in ("Login", "Witness", *more)})
    seen = []
    for broker in stock, device:
        async with broker(tmp_path, text) as port:
            got = await scenario(port, Witness.latest)
        seen.append((Witness.latest, got))
    (expected, expected_got), (witness, got) = seen
    assert {name for name in vars(BrokerContext) if name[0] != "_"} == MEMBERS
    fired = {each[0] for each in (*expected.events, *expected.packets)}
    assert fired >= {*BrokerEvents, *MQTTEvents}
    # In stock amqtt, the end of a connection may overtake its last message, and a handler may lose its session.
    for kinds in (
        {BrokerEvents.CLIENT_DISCONNECTED},
        set(BrokerEvents) - {BrokerEvents.CLIENT_DISCONNECTED},
    ):
        assert witness.events_of(kinds) == expected.events_of(kinds)
    assert witness.later == [("sensor", "anna", True)] * 5
    assert witness.tables == expected.tables
    assert witness.packets == expected.packets
    assert got == expected_got
