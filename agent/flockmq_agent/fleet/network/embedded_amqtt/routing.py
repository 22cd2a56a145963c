"""`Routing`: passes messages between amqtt's sessions and the node.

Decides: a message that crosses both ways goes to the node, and reaches amqtt's own subscribers from there. So all
subscribers of the device see one order, and the node is the only store of its retained value. Other messages, and those
that the node refuses, are delivered and retained in amqtt alone, unless their topic is a command's or one of
flockmq's own.

Assumes: all calls come from amqtt's thread. On failure: a session whose outbox is full loses its older messages, and
its connection. The loss is counted.
"""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final, NamedTuple

from amqtt.broker import RetainedApplicationMessage
from amqtt.contexts import Action
from amqtt.events import BrokerEvents
from amqtt.session import IncomingApplicationMessage

from flockmq_agent.fleet.network.embedded_amqtt.crossing import CLIENT_ID
from flockmq_agent.fleet.network.embedded_amqtt.node_link import Uplink
from flockmq_broker.api.mqtt import MIB
from flockmq_broker.api.node import Message, Publish, Subscribed, Trie
from flockmq_broker.api.runtime import get_logger
from flockmq_broker.api.topics import check_topic_filter, forbidden_character, topic_matcher

if TYPE_CHECKING:
    from amqtt.broker import Broker

    from flockmq_agent.fleet.network.embedded_amqtt.client import Client
    from flockmq_agent.fleet.network.embedded_amqtt.crossing import (
        DeviceUser,
        TopicFilters,
        TopicRights,
    )
    from flockmq_agent.fleet.network.embedded_amqtt.node_link import NodeLink
    from flockmq_agent.fleet.network.embedded_amqtt.outbox import Outbox

__all__ = ["Routing"]

logger = get_logger(__name__)

_SUBSCRIPTIONS_MAX: Final = 20_000
_LEVELS_MAX: Final = 100_000
_SHAPES_MAX: Final = 512
"""Limits for the filters of all sessions (see `Trie`): about half of the node's, towards which they count."""
_OWN_TOPICS: Final = ("flock/v1/", "local/flockmq/")
"""What the node refuses here, such as a forged model version, no client of amqtt may take for the fleet's."""
_RETAINED_BYTES_MAX: Final = 32 * MIB
"""Values that amqtt retains itself. An estimate."""
_LAG_POLL_S: Final = 0.01


@dataclass(eq=False)
class _Request:
    """A subscription that begins when its `Subscribed` comes from the node."""

    client: Client
    topic_filter: str
    qos: int
    is_renewal: bool
    done: asyncio.Event = field(default_factory=asyncio.Event)


class _Resumption(NamedTuple):
    """A resumed subscription, which needs only the current commands of its `Subscribed`."""

    client: Client
    topic_filter: str


class Routing:
    """Routes the messages of one amqtt broker."""

    def __init__(
        self,
        broker: Broker,
        node: NodeLink,
        filters: TopicFilters,
        user: DeviceUser,
        rights: TopicRights,
    ) -> None:
        self._broker = broker
        self._plugins = broker.plugins_manager
        self._node = node
        self._filters = filters
        self._user = user
        self._rights = rights
        self._trie: Trie[Client] = Trie()
        self._lagging: set[Outbox] = set()
        self._retained_bytes = 0
        self.is_delivering = False
        self.lost = 0
        """Messages at QoS 1 and 2 that were dropped, and values that were not retained."""
        self.last_loss = self.advice = ""

    # Subscriptions.

    def accepts(self, client: Client, topic_filter: str) -> bool:
        """Return whether a filter is valid, and within the limits."""
        try:
            check_topic_filter(topic_filter)
        except ValueError:
            return False
        trie = self._trie
        return topic_filter in client.filters or (
            trie.count < _SUBSCRIPTIONS_MAX
            and trie.levels < _LEVELS_MAX
            and trie.shapes < _SHAPES_MAX
        )

    async def subscribe(self, client: Client, topic_filter: str, qos: int) -> None:
        """Subscribe, and queue the retained and current values for a connected client."""
        request = _Request(client, topic_filter, qos, topic_filter in client.filters)
        client.filters.add(topic_filter)
        own_values = list(filter(topic_matcher(topic_filter), self._broker.retained_messages))
        self._node.subscribe(topic_filter, request, own_values)
        await request.done.wait()

    def resume(self, client: Client) -> None:
        """Queue the current commands for a returning client, which may have missed a fallback."""
        for topic_filter in client.filters:
            self._node.subscribe(topic_filter, _Resumption(client, topic_filter), [])
            self._node.remove_filter(topic_filter)

    def subscribers(self, topic: str) -> list[tuple[Client, int]]:
        """Return the clients whose filters match a topic, each with its QoS."""
        return [(client, qos) for client, qos, _ in self._trie.match(topic)[0]]

    def unsubscribe(self, client: Client, topic_filter: str) -> None:
        """Remove a subscription, if there is one, at the node and in amqtt's table."""
        if topic_filter in client.filters:
            client.filters.remove(topic_filter)
            self._trie.remove(topic_filter, client)
            self._node.remove_filter(topic_filter)
            entries = self._broker.subscriptions.pop(topic_filter, ())
            if others := [each for each in entries if each[0] != client.session]:
                self._broker.subscriptions[topic_filter] = others

    async def _on_subscribed(self, subscribed: Subscribed) -> None:
        match subscribed.token:
            case _Request() as request:
                await self._begin(request, subscribed)
                request.done.set()
            case _Resumption(client, topic_filter) if topic_filter in client.filters:
                for each in subscribed.values:
                    if each.is_command and await self._user.may_leave(each.topic):
                        await self._queue(client, each._replace(qos=0))

    async def _begin(self, request: _Request, subscribed: Subscribed) -> None:
        client, topic_filter = request.client, request.topic_filter
        if request.is_renewal:
            self._node.remove_filter(topic_filter)
        for topic in subscribed.superseded:
            if not self._filters.is_retained_in_amqtt(topic) and await self._user.may_leave(topic):
                await self._retain(Message(topic, b"", 0))
        if topic_filter not in client.filters:  # the session has ended meanwhile
            return
        self._trie.add(topic_filter, client, request.qos)
        if not client.outbox.is_connected:
            return
        matches = topic_matcher(topic_filter)
        values = {
            topic: Message(topic, bytes(each.data), each.qos or 0, retained=True)
            for topic, each in self._broker.retained_messages.items()
            if matches(topic)
        }
        for each in subscribed.values:
            if await self._user.may_leave(each.topic):
                values[each.topic] = each
        for each in values.values():
            await self._queue(client, each._replace(qos=min(each.qos, request.qos)))

    # Messages.

    def uplink(self) -> Uplink:
        """Return a new way to the node, for one publisher."""
        return Uplink(self._node, self._on_refused)

    async def publish(self, uplink: Uplink, message: Message, arrived_ns: int) -> None:
        """Route a message of a client or plugin. Above QoS 0, wait for its subscribers that lag."""
        topic = message.topic
        while message.qos and self._lagging and self._waits_for_subscriber(topic):  # noqa: ASYNC110 - lagging also ends by time
            await asyncio.sleep(_LAG_POLL_S)
        qos_max = await self._user.entering_qos(topic)
        if qos_max is None:
            await self._deliver_here(message)
            return
        returns = message.qos <= qos_max and await self._user.may_leave(topic)
        await uplink.send(Publish(message, min(message.qos, qos_max), returns, arrived_ns))
        if not returns:
            await self._deliver_here(message)
        elif message.retained:
            await self._announce_retained(message, None)

    def _waits_for_subscriber(self, topic: str) -> bool:
        return any(qos and each.outbox.is_lagging for each, qos in self.subscribers(topic))

    async def deliver_forever(self) -> None:
        """Deliver what the node passes on."""
        while True:
            self._lagging = {each for each in self._lagging if each.is_lagging}
            batch = await self._node.fetch(is_behind=bool(self._lagging))
            self.is_delivering = True
            for each in batch:
                if isinstance(each, Subscribed):
                    await self._on_subscribed(each)
                elif each.is_own:
                    await self._deliver(each)
                elif await self._user.may_leave(each.topic):
                    await self._deliver_from_mesh(each)
            self.is_delivering = False

    async def _deliver_from_mesh(self, message: Message) -> None:
        topic, payload, qos, retained, *_ = message
        shown = IncomingApplicationMessage(None, topic, qos, payload, retained)
        for event in (BrokerEvents.MESSAGE_RECEIVED, BrokerEvents.MESSAGE_BROADCAST):
            await self._plugins.fire_event(event, client_id=CLIENT_ID, message=shown)
        if self._filters.is_retained_in_amqtt(topic) and not message.is_command:
            await self._retain(message)
        elif retained:
            await self._announce_retained(message, None)
        await self._deliver(message)

    async def _announce_retained(self, message: Message, client_id: str | None) -> None:
        """Tell the plugins of a retained value, or of a message that waits for an absent client."""
        await self._plugins.fire_event(
            BrokerEvents.RETAINED_MESSAGE,
            client_id=client_id,
            retained_message=RetainedApplicationMessage(None, *message[:3]),
        )

    async def _on_refused(self, message: Message) -> None:
        if not message.topic.startswith(_OWN_TOPICS):
            await self._deliver_here(message)

    async def _deliver_here(self, message: Message) -> None:
        if forbidden_character(message.topic):  # many subscribers would disconnect on it
            self.count_invalid(message.topic)
            return
        if self._node.is_exclusive(message.topic) and await self._user.may_leave(message.topic):
            return
        if message.retained:
            await self._retain(message)
        await self._deliver(message)

    async def _deliver(self, message: Message) -> None:
        for client, granted, _ in self._trie.match(message.topic)[0]:
            live = message
            if message.retained or granted < message.qos:
                live = message._replace(qos=min(message.qos, granted), retained=False)
            await self._queue(client, live)

    async def _queue(self, client: Client, message: Message) -> None:
        session, outbox = client.session, client.outbox
        if not await self._rights.may(session, Action.RECEIVE, message.topic):
            return
        if client.session is not session:  # a new login, with its own rights, came meanwhile
            await self._queue(client, message)
            return
        if not outbox.is_connected:
            if not message.qos or session.clean_session:
                return
            await self._announce_retained(message, session.client_id)
        if message.qos and outbox.is_full:
            self.shed(client)
        outbox.add(message)
        if message.qos and outbox.is_lagging:
            self._lagging.add(outbox)

    def shed(self, client: Client) -> None:
        """Drop the older half of a session's messages, and disconnect its client."""
        self.count_loss_of(client, client.outbox.drop_older_half(), "its queue was full")
        if client.connection is not None:
            client.connection.abort("it does not read what it is sent")

    def count_loss_of(self, client: Client, messages: int, cause: str) -> None:
        """Count and log the lost messages of one session."""
        client.lost += messages
        advice = (
            "connect clients that are slow or long away to flockmq's own port, which queues on disk"
        )
        self._count_loss(messages, f"for {client.name}, as {cause}", advice)

    def count_invalid(self, topic: str) -> None:
        """Count and log a message that is dropped for its topic."""
        advice = "publish on topics without wildcards, control characters and a leading $"
        self._count_loss(1, f"on {topic[:80]!r}", advice)

    def _count_loss(self, messages: int, whose: str, advice: str) -> None:
        """Count and log lost messages."""
        if messages:
            self.lost += messages
            self.last_loss, self.advice = whose, advice
            logger.warning("amqtt drops %d messages %s", messages, whose)

    async def _retain(self, message: Message) -> None:
        """Let amqtt retain or delete a value. One that does not fit deletes its predecessor, which is outdated."""
        topic, payload, qos, *_ = message
        if (old := self._broker.retained_messages.get(topic)) is not None:
            self._retained_bytes -= Message(topic, old.data, 0).size_bytes
        if payload and self._retained_bytes + message.size_bytes > _RETAINED_BYTES_MAX:
            self._count_loss(1, "that it has no room to retain", "delete some retained values")
            payload = b""
        self._retained_bytes += message.size_bytes if payload else 0
        await self._broker.retain_message(None, topic, payload, qos)
