"""Reasons why a message does not arrive: each is staged on real brokers, and `flockmq trace` names it."""

import asyncio
import re
import time
from contextlib import AsyncExitStack
from types import SimpleNamespace

import pytest

from flockmq.cli.commands.trace.trace_text import DeviceTraceResult, TraceState, lines_of
from flockmq.testing import run
from flockmq_broker.mqtt.client_packets import NO_LOCAL
from flockmq_broker.mqtt.properties import (
    MAXIMUM_PACKET_SIZE,
    MESSAGE_EXPIRY,
    RECEIVE_MAXIMUM,
    SESSION_EXPIRY,
)
from flockmq_broker.optional.bridge.client.mqtt_client import BrokerAddress
from flockmq_broker.optional.bridge.connection import BridgeAt, Filter
from flockmq_broker.server.clients.queues.queued_message import has_expired
from flockmq_broker.server.links.link import Neighbour
from flockmq_broker.storage.delivery_log.losses import CursorKind, LossCause
from tests.broker.node.fleet import established, start
from tests.broker.server.clients.client5 import client5, publish5
from tests.support.ports import closed_port
from tests.support.waiting import until

LAMP = "home/lamp"
NORTH = "flock/v1/north/sensor/cam"
HERE = "tests.broker.server.clients.example_plugins."
GATEWAY = "flock/v1/south/wanted/a", b'{"filters":[],"joins":true}'


class Stage:
    """Nodes and clients that a reason needs; the first node is `a`."""

    def __init__(self, directory, stack):
        self._directory = directory
        self._stack = stack
        self.nodes = []

    async def node(self, name="a", **options):
        node = await start(name, self._directory, **options)
        self._stack.push_async_callback(node.stop)
        self.nodes.append(node)
        return node

    async def bridge(self, topic_filter):
        """Start a node with a bridge to a broker that is not there."""
        address = BrokerAddress("127.0.0.1", self._stack.enter_context(closed_port()))
        out = (Filter(topic_filter, 1),)
        await self.node(bridges=[BridgeAt("plant", "home", address, (), out)])

    async def client(self, name, *filters, **options):
        """Connect a client to `a` with (filter, options) pairs."""
        a = self.nodes[0] if self.nodes else await self.node()
        client = client5(SimpleNamespace(broker=a), name, **options)
        client = await self._stack.enter_async_context(client)
        if filters:
            await client.subscribe(*filters)
        return client

    async def absent(self, name, *filters):
        """Let a client with a session subscribe and leave. Returns its session."""
        client = await self.client(name, *filters, values=[(SESSION_EXPIRY, 1000)])
        client.writer.transport.abort()
        session = self.nodes[0].clients.sessions[name]
        await until(lambda: session.output is None, "the client has left")
        return session


async def nobody_subscribed(stage):
    await stage.node()


async def typing_error(stage):
    await stage.client("panel", ("home/lamps", 1))


async def other_case(stage):
    await stage.client("panel", ("Home/Lamp", 1))


async def ends_above(stage):
    await stage.client("panel", ("home", 1))


async def asks_below(stage):
    await stage.client("panel", ("home/lamp/+", 1))


async def slash_too_many(stage):
    await stage.client("panel", ("/home/lamp", 1))


async def shell_wildcard(stage):
    await stage.client("panel", ("home/*", 1))


async def client_is_away(stage):
    await stage.absent("panel", (LAMP, 1))
    await stage.nodes[0].publish(LAMP, b"on", qos=1)


async def away_at_qos_0(stage):
    await stage.absent("panel", (LAMP, 0))


async def expired_while_away(stage):
    session = await stage.absent("panel", (LAMP, 1))
    client = await stage.client("switch")
    client.send(publish5(LAMP, qos=1, packet_id=1, values=[(MESSAGE_EXPIRY, 1)]))
    await until(lambda: any(has_expired(each[0]) for each in session.queue.messages), "its end")


async def queue_was_full(stage):
    session = await stage.absent("panel", (LAMP, 1))
    await stage.nodes[0].publish(LAMP, b"on", qos=1)
    dropped = session.queue.drop_older_half()
    stage.nodes[0].clients.log.lose(
        CursorKind.CLIENT, "panel", dropped, (0, 0), LossCause.MEMORY_FULL
    )


async def read_too_slowly(stage):
    await stage.client("panel", (LAMP, 1))
    stage.nodes[0].clients.sessions["panel"].cut_off("9 messages wait")


async def reads_slowly(stage):
    await stage.client("panel", (LAMP, 1), values=[(RECEIVE_MAXIMUM, 1)])
    for _ in range(3):
        await stage.nodes[0].publish(LAMP, b"on", qos=1)


async def same_client_id(stage):
    for _ in range(6):
        await stage.client("panel", (LAMP, 1))


async def no_local(stage):
    await stage.client("panel", (LAMP, NO_LOCAL | 1))


async def too_long_for_client(stage):
    await stage.client("panel", (LAMP, 1), values=[(MAXIMUM_PACKET_SIZE, 100)])
    await stage.nodes[0].publish(LAMP, bytes(200), qos=1)


async def shared_with_others(stage):
    for name in ("one", "two"):
        await stage.client(name, (f"$share/team/{LAMP}", 1))


async def all_members_are_away(stage):
    await stage.absent("one", (f"$share/team/{LAMP}", 1))


async def plugin_refuses(stage):
    await stage.node(plugins={HERE + "OnlyNames": {"names": ["guest"]}, HERE + "Secrets": {}})
    await stage.client("panel", ("home/+", 1), login=("guest", b""))


async def only_a_device_publishes(stage):
    await stage.node()


async def publisher_may_not(stage):
    client = await stage.client("script")
    client.send(publish5("flock/v1/town/sensor/cam/door", qos=1, packet_id=1))
    await client.packet()


async def needs_an_operator(stage):
    await stage.node()


async def stays_on_the_device(stage):
    await stage.node()


async def for_one_device(stage):
    await stage.node()


async def of_another_site(stage):
    a = await stage.node()
    a.publish_nowait(GATEWAY[0], GATEWAY[1], qos=1, retained=True)
    await until(lambda: a.site_filter.gateways, "the gateway")
    await stage.client("panel", ("flock/v1/+/sensor/#", 1))


async def newer_value(stage):
    a, b = await stage.node(), await stage.node("b")
    old = await b.publish(LAMP, b"old", qos=1, retained=True)
    await until(lambda: a.clock() > old, "a later millisecond")
    await a.publish(LAMP, b"new", qos=1, retained=True)
    b.dial(Neighbour("a", "127.0.0.1", a.port))
    await until(lambda: established(a) == {"b"} and b.retained_value(LAMP) == b"new", "one value")
    await until(
        lambda: next(filter(None, a._mesh.progress.last_arrivals(LAMP))).origin == "b", "the older"
    )


async def value_was_deleted(stage):
    a = await stage.node()
    for payload in (b"on", b""):
        await a.publish(LAMP, payload, qos=1, retained=True)


async def was_not_retained(stage):
    a = await stage.node()
    await a.publish(LAMP, b"on", qos=1)


async def no_room_to_retain(stage):
    a = await stage.node()
    a._problems.report_not_retained(LAMP)


async def not_in_the_bridge(stage):
    await stage.bridge("plant/#")


async def bridge_is_cut(stage):
    await stage.bridge("home/#")


REASONS = [
    (nobody_subscribed, LAMP, "nobody gets it, since nobody has subscribed"),
    (typing_error, LAMP, "panel asks for home/lamps, which nearly matches: a typing error?"),
    (other_case, LAMP, "panel asks for Home/Lamp, .*: upper and lower case differ"),
    (ends_above, LAMP, "panel asks for home, .*: home/# would also match the subtopics"),
    (asks_below, LAMP, r"panel asks for home/lamp/\+, .*: it matches only subtopics"),
    (slash_too_many, LAMP, "panel asks for /home/lamp, .*: a / or a space is missing"),
    (shell_wildcard, LAMP, r"panel asks for home/\*, .* # for all below, not \*"),
    (client_is_away, LAMP, "panel is away; messages that wait for it: 1"),
    (
        away_at_qos_0,
        LAMP,
        "panel is away, and nothing is queued for it, since it subscribes at QoS 0",
    ),
    (expired_while_away, LAMP, "panel is away, and 1 of 1 messages have expired since it left"),
    (queue_was_full, LAMP, "panel has lost 1 of its messages, as all queues together were full"),
    (read_too_slowly, LAMP, "panel was disconnected, since it reads too slowly: 9 messages wait"),
    (reads_slowly, LAMP, "panel reads slowly: 2 messages wait for it"),
    (same_client_id, LAMP, "panel has the same client id as another client"),
    (no_local, LAMP, "panel gets only what others publish"),
    (too_long_for_client, LAMP, "panel does not accept the last message: 200 bytes are too long"),
    (shared_with_others, LAMP, r"two shares \$share/team/home/lamp with others"),
    (all_members_are_away, LAMP, r"one is away, and so are all members of \$share/team/home/lamp"),
    (plugin_refuses, "home/secret", "panel may not read the topic: a plugin does not allow it"),
    (only_a_device_publishes, "flock/v1/town/sensor/cam/door", "only the device cam publishes"),
    (
        publisher_may_not,
        "flock/v1/town/sensor/cam/door",
        "script has published .*, but is not allowed to",
    ),
    (needs_an_operator, "flock/v1/town/model/cars", "accept only what an operator has signed"),
    (stays_on_the_device, "local/lamp", "stay on the device where they are published"),
    (for_one_device, "flock/v1/town/call/cam/look/a/1", "only the device cam gets messages"),
    (of_another_site, "flock/v1/north/lamp", "belongs to the site north and never leaves"),
    (of_another_site, f"{NORTH}/door", "belongs to the site north; a imports it for subscribers"),
    (
        of_another_site,
        f"{NORTH}/door",
        r"panel asks for .*: a wildcard at the site level matches only",
    ),
    (of_another_site, LAMP, "topics of programs reach other sites only"),
    (newer_value, LAMP, "the last message, from b, was dropped: the value from a is newer"),
    (value_was_deleted, LAMP, "the retained value was deleted or has expired"),
    (was_not_retained, LAMP, "was not retained, so clients that subscribed later do not get it"),
    (no_room_to_retain, LAMP, "the table of retained values is full"),
    (not_in_the_bridge, LAMP, "the bridge plant: no filter in `in` or `out` matches"),
    (bridge_is_cut, LAMP, "the bridge plant: it is not connected: "),
]


@pytest.mark.parametrize(("prepare", "topic", "text"), REASONS)
def test_trace_reports_why_a_message_is_not_delivered(prepare, topic, text, tmp_path):
    async def scenario():
        async with AsyncExitStack() as stack:
            stage = Stage(tmp_path, stack)
            await prepare(stage)
            answers = [await node.trace(topic) for node in stage.nodes]
        found = [
            DeviceTraceResult(each.device, TraceState.ANSWERED, answer=each) for each in answers
        ]
        return "\n".join(lines_of(topic, found, time.time_ns() // 1_000_000))

    runner = asyncio.run if prepare is plugin_refuses else run  # virtual time waits for no plugin
    told = runner(scenario())
    assert re.search(text, told), told


@pytest.mark.virtual_time
async def test_last_message_is_found_behind_later_ones_on_other_topics(tmp_path):
    async with AsyncExitStack() as stack:
        a = await Stage(tmp_path, stack).node()
        for topic in (LAMP, "home/door", "home/window"):
            await a.publish(topic, b"on", qos=1)
        assert (await a.trace(LAMP)).last is not None


@pytest.mark.virtual_time
async def test_loss_of_a_client_is_not_named_for_a_topic_that_it_does_not_read(tmp_path):
    async with AsyncExitStack() as stack:
        await queue_was_full(stage := Stage(tmp_path, stack))
        assert "has lost" in str(await stage.nodes[0].trace(LAMP))
        assert "has lost" not in str(await stage.nodes[0].trace("yard/gate"))


@pytest.mark.virtual_time
async def test_topic_of_the_broker_is_closed_to_all_clients(tmp_path):
    async with AsyncExitStack() as stack:
        a = await Stage(tmp_path, stack).node()
        assert "no client may publish" in str(await a.trace("$SYS/broker/uptime"))
