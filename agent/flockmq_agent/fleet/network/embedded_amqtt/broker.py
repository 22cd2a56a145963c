"""`FleetBroker`: amqtt's broker as a port to the fleet.

amqtt keeps its configuration, its listeners, its codec, and its plugins with all their events. What fails the
conformance tests is replaced: the end of a packet (`connection.py`), take-over and resumption (`session_table.py`), the
order of requests (`client_loop.py`), and delivery (`routing.py`, `outbox.py`).

Decides: the plugins judge a login by its own connection, before it touches any stored session.

Why a subclass and not a plugin: the event `MESSAGE_BROADCAST` has QoS and retain flag, but cannot keep a forged command
from amqtt's subscribers, and does not come for wills. A plugin's `broadcast_message` ignores the subscriber's QoS, and
ends in amqtt's unbounded queues.

Assumes: amqtt 0.12, whose methods are overridden here and nowhere else.
"""

from __future__ import annotations

import asyncio
import resource
import time
from contextlib import suppress
from functools import cache
from typing import TYPE_CHECKING, Final

from amqtt.adapters import WebSocketsWriter
from amqtt.broker import Broker
from amqtt.events import BrokerEvents

from flockmq_agent.fleet.network.embedded_amqtt.client import shown_id
from flockmq_agent.fleet.network.embedded_amqtt.client_loop import ClientLoop
from flockmq_agent.fleet.network.embedded_amqtt.connection import CONNECT_S, Connection, LoopWatch
from flockmq_agent.fleet.network.embedded_amqtt.crossing import DeviceUser, TopicRights
from flockmq_agent.fleet.network.embedded_amqtt.decoding import read_connect
from flockmq_agent.fleet.network.embedded_amqtt.routing import Routing
from flockmq_agent.fleet.network.embedded_amqtt.session_table import SessionTable
from flockmq_agent.fleet.network.embedded_amqtt.streams import WebSocketReader
from flockmq_broker.api.mqtt import packets
from flockmq_broker.api.node import (
    PORT_QUERY_PREFIX,
    Message,
    PortNotice,
    claimed_device,
    port_query_id,
)
from flockmq_broker.api.runtime import get_logger, root_reason

if TYPE_CHECKING:
    from amqtt.adapters import ReaderAdapter, WriterAdapter
    from amqtt.contexts import Action
    from amqtt.mqtt.protocol.broker_handler import BrokerProtocolHandler
    from amqtt.session import Session
    from websockets.asyncio.server import ServerConnection

    from flockmq_agent.fleet.network.embedded_amqtt.crossing import TopicFilters
    from flockmq_agent.fleet.network.embedded_amqtt.node_link import NodeLink
    from flockmq_agent.fleet.network.embedded_amqtt.settings import Settings

__all__ = ["FleetBroker"]

logger = get_logger(__name__)

_NODE_FILES: Final = 768
"""The process's open files that are left to the node's connections and files."""
_CONNECTIONS_MIN: Final = 256
_START_POLL_S: Final = 0.05
_CHECK_S: Final = 1.0
"""Interval for checking the limits of sessions."""
_LOGIN_CHECKS: Final = 10
"""Checks after which a refused password is tried again."""


@cache
def _connections_max() -> int:
    """Raise the limit of open files by the node's share, so that amqtt serves as many clients as it would alone."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    with suppress(OSError, ValueError):
        resource.setrlimit(resource.RLIMIT_NOFILE, (min(soft + _NODE_FILES, hard), hard))
    return max(_CONNECTIONS_MIN, resource.getrlimit(resource.RLIMIT_NOFILE)[0] - _NODE_FILES)


class FleetBroker(Broker):  # type: ignore[misc]  # amqtt ships no types, so its base is Any
    """amqtt's broker as a port to the fleet. Create and use it in amqtt's thread."""

    def __init__(
        self, settings: Settings, node: NodeLink, filters: TopicFilters, username: str | None
    ) -> None:
        super().__init__(settings.broker)
        self.rights = TopicRights(self.plugins_manager)
        self.user = DeviceUser(self.rights, filters, username, settings.passwords)
        self.routing = Routing(self, node, filters, self.user, self.rights)
        self.table = SessionTable(self, self.routing, self.rights, node.is_exclusive)
        self.own_ports: PortNotice | None = None
        """None until the node has started."""
        self._is_used = asyncio.Event()
        self.is_open = asyncio.Event()
        """Set while clients are served."""
        self._watch = LoopWatch()
        self._connections: set[Connection] = set()
        self._silent: list[Connection] = []
        """Connections without a CONNECT yet, oldest first. At the limit, they make room for new ones."""
        self._plugin_uplink = self.routing.uplink()

    def ports(self) -> dict[str, int]:
        """Return the port of each listener that is open."""
        servers = {name: each.instance for name, each in self._servers.items() if each.instance}
        return {name: next(iter(each.sockets)).getsockname()[1] for name, each in servers.items()}

    @property
    def has_message_plugin(self) -> bool:
        """Whether a plugin's class has a method for the events of messages."""
        events = BrokerEvents.MESSAGE_RECEIVED, BrokerEvents.MESSAGE_BROADCAST
        plugins = self.plugins_manager.plugins
        return any(hasattr(type(each), f"on_{event}") for each in plugins for event in events)

    @property
    def has_unsent(self) -> bool:
        """Whether messages wait for a connected client."""
        outboxes = (each.outbox for each in self.table.clients.values() if each.connection)
        return self.routing.is_delivering or any(each.size_bytes for each in outboxes)

    async def close_connections(self) -> None:
        """Stop listening, and close all connections without their wills."""
        self.is_open.clear()
        for server in self._servers.values():
            if server.instance:
                server.instance.close()
        for client in self.table.clients.values():
            client.session.will_flag = False
        await asyncio.gather(*(each.close() for each in self._connections))
        await asyncio.gather(*(each.has_ended.wait() for each in self.table.owners.values()))

    async def _session_monitor(self) -> None:
        """Check the limits, but only while there are sessions, so that idling is free."""
        await self.is_open.wait()
        checks = 0
        while True:
            while self.sessions or self._connections or self.user.is_refused:
                await asyncio.sleep(_CHECK_S)
                checks += 1
                if self.user.is_refused and not checks % _LOGIN_CHECKS:
                    await self.user.identify()
                self.table.enforce_limits()
            self._is_used.clear()
            await self._is_used.wait()

    # Connections.

    async def ws_connected(self, websocket: ServerConnection, listener_name: str) -> None:
        """Serve a client of a WebSocket listener."""
        websocket.ping_timeout = None  # the client's keep-alive says how long it may be busy
        reader, writer = WebSocketReader(websocket), WebSocketsWriter(websocket)
        await self._client_connected(listener_name, reader, writer)

    async def _client_connected(
        self, listener_name: str, reader: ReaderAdapter, writer: WriterAdapter
    ) -> None:
        """Serve a client within the limits of connections, and clean up however it ends."""
        connection = Connection(reader, writer, self._watch)
        self._connections.add(connection)
        self._is_used.set()
        try:
            if len(self._connections) > _connections_max():
                surplus = self._silent.pop(0) if self._silent else connection
                surplus.abort(f"{_connections_max()} clients are connected already")
                if surplus is connection:
                    return
            await self.is_open.wait()
            listener = self._servers[listener_name]
            await listener.acquire_connection()
            try:
                await self._serve(connection, listener_name)
            finally:
                listener.release_connection()
            await connection.close()
        finally:
            connection.release()
            self._connections.remove(connection)

    async def _serve(self, connection: Connection, listener_name: str) -> None:
        self._silent.append(connection)
        try:
            handler, session = await read_connect(connection, self.plugins_manager)
        except EOFError:
            return
        finally:
            if connection in self._silent:
                self._silent.remove(connection)
        connection.name = shown_id(session)
        if session.client_id.startswith(PORT_QUERY_PREFIX):
            await self._tell_ports(connection, session.client_id)
            return
        if session.keep_alive:
            session.keep_alive += self.config.timeout_disconnect_delay or 0
        handler.attach(session, None, connection)
        if not await self._is_admitted(session, listener_name):
            if claimed_device(session.client_id) and session.username is None:
                await self._tell_ports(connection, session.client_id)
            await handler.mqtt_connack_authorize(authorize=False)
            return
        if connection.fault or not self.is_open.is_set():
            return
        about = {"client_id": session.client_id, "client_session": session}
        async with self.table.opened(session, handler, connection) as client:
            await self.plugins_manager.fire_event(BrokerEvents.CLIENT_CONNECTED, **about)
            connection.start_keep_alive(session.keep_alive)
            await ClientLoop(
                self, self.routing, self.rights, client, connection, self._tell_ports
            ).run()
        handler.detach()  # the stored session must not keep the connection's buffers
        await self.plugins_manager.fire_event(BrokerEvents.CLIENT_DISCONNECTED, **about)

    async def _tell_ports(self, connection: Connection, client_id: str) -> None:
        """Send the port notice. Behind a tunnel, the plain port might lead to another device, and is left out."""
        while self.own_ports is None and self.is_open.is_set():  # noqa: ASYNC110 - the node's thread sets it
            await asyncio.sleep(_START_POLL_S)
        if (notice := self.own_ports) is not None:
            if client_id != port_query_id(connection.get_peer_info()[1], connection.own_host):
                notice = PortNotice(notice.link_port)
            connection.write(notice.encode())

    async def _is_admitted(self, session: Session, listener_name: str) -> bool:
        try:
            async with asyncio.timeout(CONNECT_S):
                return bool(await self._authenticate(session, self.listeners_config[listener_name]))
        except Exception as error:  # noqa: BLE001 - a plugin may raise anything
            reason = root_reason(error)
            logger.warning(
                "amqtt refuses %s, as a plugin has failed: %s", shown_id(session), reason
            )
            return False

    # Messages and subscriptions.

    async def internal_message_broadcast(
        self, topic: str, data: bytes, qos: int | None = None
    ) -> None:
        """Route a plugin's message."""
        message = Message(topic, bytes(data), 1 if qos is None else qos)
        await self.routing.publish(self._plugin_uplink, message, time.monotonic_ns())

    def create_offline_session(self, client_id: str) -> tuple[BrokerProtocolHandler, Session]:
        """Create a session for a plugin."""
        handler, session = super().create_offline_session(client_id)
        self.table.add(session)
        self._is_used.set()
        return handler, session

    async def _topic_filtering(self, session: Session, topic: str, action: Action) -> bool:
        return await self.rights.may(session, action, topic)

    async def add_subscription(self, subscription: tuple[str, int], session: Session) -> int:
        """Subscribe in amqtt's table and at the node. Return the code for the SUBACK."""
        client, topic_filter = self.table.clients[session.client_id], subscription[0]
        if not self.routing.accepts(client, topic_filter):
            return packets.SUBACK_REFUSED
        qos: int = await super().add_subscription(subscription, session)
        if qos != packets.SUBACK_REFUSED:
            await self.routing.subscribe(client, topic_filter, qos)
        return qos
