"""`FleetBroker`: amqtt's broker, with its routing replaced by `routing.py` and its sockets guarded by `connection.py`.

amqtt keeps its listeners, its protocol handling, its sessions and its plugins with all their events.

Why a subclass and not a plugin: the event `MESSAGE_BROADCAST` has QoS and retain flag, but cannot keep a forged command
from amqtt's subscribers, and does not come for wills. A plugin's `broadcast_message` ignores the subscriber's QoS, and
ends in amqtt's unbounded queues.

Assumes: amqtt 0.12, whose methods are overridden here and nowhere else.
"""

from __future__ import annotations

import asyncio
import resource
import time
from typing import TYPE_CHECKING, Any, Final

from amqtt.broker import Broker
from amqtt.contexts import Action
from amqtt.events import BrokerEvents
from amqtt.mqtt.disconnect import DisconnectPacket

from flockmq_agent.fleet.network.embedded_amqtt.connection import (
    PACKET_BYTES_MAX,
    Connection,
    LoopWatch,
    VersionRefusedError,
)
from flockmq_agent.fleet.network.embedded_amqtt.crossing import DeviceUser, may
from flockmq_agent.fleet.network.embedded_amqtt.routing import Client, Routing
from flockmq_broker.api.mqtt import MIB
from flockmq_broker.api.node import Message
from flockmq_broker.api.runtime import get_logger

if TYPE_CHECKING:
    from amqtt.adapters import ReaderAdapter, WriterAdapter
    from amqtt.mqtt.protocol.broker_handler import BrokerProtocolHandler
    from amqtt.session import Session

    from flockmq_agent.fleet.network.embedded_amqtt.crossing import TopicFilters
    from flockmq_agent.fleet.network.embedded_amqtt.node_link import NodeLink, Uplink
    from flockmq_agent.fleet.network.embedded_amqtt.settings import Settings

__all__ = ["FleetBroker"]

logger = get_logger(__name__)

_CONNECTIONS_MAX: Final = max(256, resource.getrlimit(resource.RLIMIT_NOFILE)[0] - 768)
"""Leaves 768 of the process's open files, usually 1024, to the node's connections and files."""
_ABSENT_MAX: Final = 1024
"""Sessions without a connection, as at the node's own port. Beyond it, the one that has been away longest ends."""
_QUEUED_BYTES_MAX: Final = 64 * MIB
"""All outboxes together, half of what the node's own port may use. Beyond it, the largest is halved."""
_CHECK_S: Final = 1.0
"""Interval for checking these limits."""
_LOGIN_CHECKS: Final = 10
"""Checks after which a refused password is tried again."""
_REFUSED: Final = 0x80
_CLIENT: Final = "flockmq.client"
"""The key of a `Client` in the attributes of its session."""


class _Visit(Connection):
    """A connection with what the broker keeps for it."""

    def __init__(
        self, reader: ReaderAdapter, writer: WriterAdapter, watch: LoopWatch, uplink: Uplink
    ) -> None:
        super().__init__(reader, writer, watch)
        self.uplink = uplink
        self.client: Client | None = None
        self.will: Message | None = None
        self.has_left = asyncio.Event()


def _client(session: Session) -> Client:
    client: Client | None = session.attributes.get(_CLIENT)
    if client is None:
        client = session.attributes[_CLIENT] = Client(session)
    return client


class FleetBroker(Broker):  # type: ignore[misc]  # amqtt ships no types, so its base is Any
    """amqtt's broker as a port to the fleet. Create and use it in amqtt's thread."""

    def __init__(
        self, settings: Settings, node: NodeLink, filters: TopicFilters, username: str | None
    ) -> None:
        super().__init__(settings.broker)
        self.user = DeviceUser(self.plugins_manager, filters, username, settings.passwords)
        self.routing = Routing(self, node, filters, self.user)
        self._is_used = asyncio.Event()
        self.is_open = asyncio.Event()
        """Set while clients are served."""
        self._node = node
        self._watch = LoopWatch()
        self._visits: set[_Visit] = set()
        self._latest: dict[str, _Visit] = {}
        """By client id: the connection that has the session, or waits for it."""
        self._plugin_uplink = self.routing.uplink()

    def ports(self) -> dict[str, int]:
        """Return the port of each listener that is open."""
        servers = {name: each.instance for name, each in self._servers.items() if each.instance}
        return {name: next(iter(each.sockets)).getsockname()[1] for name, each in servers.items()}

    @property
    def has_unsent(self) -> bool:
        """Whether messages wait for a connected client."""
        outboxes = (each.client.outbox for each in self._visits if each.client is not None)
        return self.routing.is_delivering or any(each.size_bytes for each in outboxes)

    async def close_connections(self) -> None:
        """Stop listening, and close all connections without their wills."""
        self.is_open.clear()
        for server in self._servers.values():
            if server.instance:
                server.instance.close()
        for each in self._visits:
            each.will = None
        await asyncio.gather(*(each.close() for each in self._visits))

    async def _session_monitor(self) -> None:
        """Run amqtt's monitor and the checks of limits, but only while there are sessions, so that idling is free."""
        await self.is_open.wait()
        while True:
            monitor, checks = asyncio.create_task(super()._session_monitor()), 0
            try:
                while self.sessions or self._visits or self.user.is_refused:
                    await asyncio.sleep(_CHECK_S)
                    checks += 1
                    if self.user.is_refused and not checks % _LOGIN_CHECKS:
                        await self.user.identify()
                    await self._check_sessions([_client(one) for one, _ in self.sessions.values()])
            finally:
                monitor.cancel()
            self._is_used.clear()
            await self._is_used.wait()

    async def _check_sessions(self, clients: list[Client]) -> None:
        while sum(each.outbox.size_bytes for each in clients) > _QUEUED_BYTES_MAX:
            self.routing.shed(max(clients, key=lambda each: each.outbox.size_bytes))
        for each in clients:
            unreleased = each.session.inflight_in
            if sum(len(one.data) for one in unreleased.values()) > 2 * PACKET_BYTES_MAX:
                unreleased.clear()
                if each.connection is not None:
                    each.connection.abort("it does not release its messages of QoS 2")
        for topic_filter in [each for each, sessions in self.subscriptions.items() if not sessions]:
            del self.subscriptions[topic_filter]  # amqtt leaves it after UNSUBSCRIBE
        absent = [each.session for each in clients if each.connection is None]
        if len(absent) > _ABSENT_MAX:
            absent.sort(key=lambda each: each.last_disconnect_time or 0)
            for session in absent[:-_ABSENT_MAX]:
                logger.warning("amqtt has too many sessions, and ends %s", session.client_id)
                await self._delete_session(session.client_id)

    # Connections.

    async def _client_connected(
        self, listener_name: str, reader: ReaderAdapter, writer: WriterAdapter
    ) -> None:
        """Serve a client through a `Connection`, and clean up however it ends."""
        visit = _Visit(reader, writer, self._watch, self.routing.uplink())
        self._visits.add(visit)
        self._is_used.set()
        try:
            if len(self._visits) > _CONNECTIONS_MAX:
                visit.abort(f"{_CONNECTIONS_MAX} clients are connected already")
                return
            await self.is_open.wait()
            await super()._client_connected(listener_name, visit, visit)
        except VersionRefusedError:
            self._servers[listener_name].release_connection()
        finally:
            visit.release()
            if (client := visit.client) is not None:
                client.connection = None
                if client.session.transitions.is_connected():  # as after a refused login
                    client.session.transitions.disconnect()
            if self._latest.get(visit.name) is visit:
                del self._latest[visit.name]
            visit.has_left.set()
            await visit.uplink.flush()
            self._visits.remove(visit)

    async def _initialize_client_session(
        self, reader: _Visit, writer: _Visit, remote_address: str, remote_port: int
    ) -> tuple[BrokerProtocolHandler, Session]:
        """Read CONNECT, and end the client's earlier connection, which amqtt would leave open."""
        found = await super()._initialize_client_session(
            reader, writer, remote_address, remote_port
        )
        handler, session = found
        visit, client = reader, _client(session)
        visit.name = session.client_id
        earlier, self._latest[visit.name] = self._latest.get(visit.name), visit
        if earlier is not None:
            earlier.abort()
            await earlier.has_left.wait()
            if session.clean_session:  # the earlier one may have been logging in
                await self._delete_session(visit.name)
        visit.client, client.connection = client, visit
        session.delivered_message_queue = visit.inbox
        # amqtt misses a DISCONNECT that it reads before its message loop runs. Only a resumed session must read.
        if not (session.inflight_in or session.inflight_out or session.retained_messages_count):
            visit.may_read.clear()
        return handler, session

    async def _client_message_loop(self, session: Session, handler: BrokerProtocolHandler) -> None:
        """Enforce the keep-alive and send the session's outbox while amqtt serves the client."""
        visit, outbox = handler.reader, _client(session).outbox
        if session.will_flag and _is_publishable(session.will_topic):
            payload, is_retained = bytes(session.will_message), bool(session.will_retain)
            visit.will = Message(session.will_topic, payload, session.will_qos, is_retained)
        visit.start_keep_alive(session.keep_alive)
        outbox.is_connected = True
        send = outbox.send_forever(handler, lambda: visit.heard_s, self._node.is_exclusive)
        sending = asyncio.create_task(send)
        visit.may_read.set()
        try:
            await super()._client_message_loop(session, handler)
        finally:
            outbox.is_connected = False
            sending.cancel()
            await asyncio.gather(sending, return_exceptions=True)

    async def _handle_disconnect(
        self, session: Session, handler: BrokerProtocolHandler, waiter: asyncio.Future[Any]
    ) -> None:
        """Route the client's last messages, which amqtt would drop, and then its will."""
        visit = handler.reader
        await self._handle_message_delivery(session, handler, None)
        will = None if isinstance(waiter.result(), DisconnectPacket) else visit.will
        if will and await may(self.plugins_manager, session, Action.PUBLISH, will.topic):
            await self.routing.publish(visit.uplink, will, time.monotonic_ns())
        without_will = asyncio.get_running_loop().create_future()
        without_will.set_result(DisconnectPacket())
        await super()._handle_disconnect(session, handler, without_will)

    # Messages.

    async def _handle_message_delivery(
        self, session: Session, handler: BrokerProtocolHandler, _: object
    ) -> bool:
        """Route the messages that a client has sent, with amqtt's events and checks."""
        visit, plugins = handler.reader, self.plugins_manager
        while (received := visit.next_message()) is not None:
            sent, arrived_ns = received
            about = {"client_id": session.client_id, "message": sent}
            await plugins.fire_event(BrokerEvents.MESSAGE_RECEIVED, **about)
            if not _is_publishable(sent.topic):
                visit.abort(f"it publishes on {sent.topic[:80]!r}")
            elif await may(plugins, session, Action.PUBLISH, sent.topic):
                await plugins.fire_event(BrokerEvents.MESSAGE_BROADCAST, **about)
                message = Message(sent.topic, bytes(sent.data), sent.qos, sent.retain)
                await self.routing.publish(visit.uplink, message, arrived_ns)
        return True

    async def internal_message_broadcast(
        self, topic: str, data: bytes, qos: int | None = None
    ) -> None:
        """Route a plugin's message."""
        message = Message(topic, bytes(data), 1 if qos is None else qos)
        await self.routing.publish(self._plugin_uplink, message, time.monotonic_ns())

    # Subscriptions.

    async def add_subscription(self, subscription: tuple[str, int], session: Session) -> int:
        """Subscribe at the node too. The values for the subscription wait until its SUBACK is sent."""
        client, topic_filter = _client(session), subscription[0]
        if not self.routing.accepts(client, topic_filter):
            return _REFUSED
        self._is_used.set()
        qos: int = await super().add_subscription(subscription, session)
        if qos != _REFUSED:
            if client.connection is not None and client.connection.task is asyncio.current_task():
                client.outbox.hold(is_held=True)  # a plugin's subscription has no SUBACK
            await self.routing.subscribe(client, topic_filter, qos)
        return qos

    async def _publish_retained_messages_for_subscription(
        self, _: tuple[str, int], session: Session
    ) -> None:
        """Send the values that `add_subscription` has queued. amqtt would send those of all clients' filters."""
        _client(session).outbox.hold(is_held=False)

    def _del_subscription(self, a_filter: str, session: Session) -> int:
        """Unsubscribe at the node too."""
        self.routing.unsubscribe(_client(session), a_filter)
        return int(super()._del_subscription(a_filter, session))


def _is_publishable(topic: str) -> bool:
    return bool(topic) and not topic.startswith("$") and "#" not in topic and "+" not in topic
