"""`AmqttPort`: joins amqtt's broker to the device's server.

| amqtt's thread                                    | the node's event loop                                    |
|---------------------------------------------------|----------------------------------------------------------|
| `amqtt_broker.py` binds the configured listeners  | `listeners.py` accepts their connections                 |
| the plugins check logins and topics               | `client.py` asks them; `Connection` serves the client    |
| `plugin_events.py` fires the plugins' events      | `topic_bridge.py` applies `in` and `out` (`rules.py`)    |
| the plugins publish, retain and subscribe         | `plugin_requests.py` passes that to the router           |

`session_names.py` says when the two ports share their sessions.

Assumes: before the node starts, the caller creates the port, and calls `make_broker`, `examine` and `attach` in order.
"""

from __future__ import annotations

import asyncio
import secrets
from contextlib import suppress
from typing import TYPE_CHECKING

from flockmq_broker.server.admission.admitted_client import AmqttLogin
from flockmq_broker.server.admission.topic_access import PluginFailedError
from flockmq_broker.server.clients.amqtt_port.amqtt_broker import AmqttBroker
from flockmq_broker.server.clients.amqtt_port.backlog import Backlog
from flockmq_broker.server.clients.amqtt_port.client import AmqttClient, PortContext
from flockmq_broker.server.clients.amqtt_port.device_user import DeviceUser
from flockmq_broker.server.clients.amqtt_port.listeners import Listeners
from flockmq_broker.server.clients.amqtt_port.plugin_requests import PluginRequests
from flockmq_broker.server.clients.amqtt_port.plugin_session import made_up_login
from flockmq_broker.server.clients.amqtt_port.private_values import PrivateValues
from flockmq_broker.server.clients.amqtt_port.session_names import SessionNames
from flockmq_broker.server.clients.amqtt_port.topic_bridge import TopicBridge
from flockmq_broker.server.clients.broker import AMQTT_VALUES, EmbeddedBroker
from flockmq_broker.server.links.port_notice import PortNotice

if TYPE_CHECKING:
    import ssl
    from collections.abc import Collection, Sequence

    from amqtt.contexts import BrokerConfig

    from flockmq_broker.server.clients.amqtt_port.rules import ForwardingRules
    from flockmq_broker.server.clients.connection import Connection
    from flockmq_broker.server.clients.sessions.session import Session


class AmqttPort:
    """Creates, connects, starts and closes the components of amqtt's port.

    Args:
        server: The device's server, which starts and closes the port.
        rules: Which topics are forwarded between the port's clients and the fleet.
        name: The name under which its backlog is stored.
        public: The listeners that machines of an open network can reach.
        messages_s: The rate limit for messages from the fleet to the port's clients, per second; None for no limit.
        is_guarded: Whether the port's clients share the server's limits, proxies and sessions, and need a login of the
            server even if they have one of amqtt's plugins.
        has_moved_server: Whether `[amqtt]` sets `port`, which may be the number at which commands expect the server.
    """

    _context: PortContext
    user: DeviceUser
    names: SessionNames

    def __init__(
        self,
        server: EmbeddedBroker,
        rules: ForwardingRules,
        name: str,
        *,
        public: Collection[str],
        messages_s: float | None,
        is_guarded: bool,
        has_moved_server: bool,
    ) -> None:
        router = server.router
        rules.is_open = rules.is_open and messages_s is None
        values = PrivateValues(router.log.entries, AMQTT_VALUES, server.take_amqtt_values())
        self._topic_bridge = TopicBridge(
            router, rules, Backlog(router, rules, name, messages_s), values
        )
        self._requests = PluginRequests(router, self._topic_bridge)
        proxies = server.proxies if is_guarded else None
        self._listeners = Listeners(router, proxies, self._connect, is_guarded=is_guarded)
        self.ports = self._listeners.ports
        """The port of each listener that is bound."""
        self.admits_strangers = False
        """The result of `examine`."""
        self._public = public
        self._server = server
        self._name = name
        self._is_guarded = is_guarded
        self._has_moved_server = has_moved_server

    def make_broker(
        self, config: BrokerConfig, node_loop: asyncio.AbstractEventLoop
    ) -> AmqttBroker:
        """Create amqtt's broker, and load its plugins. Call it in amqtt's thread."""
        return AmqttBroker(config, self._listeners, self._requests, self._server.router, node_loop)

    async def examine(self, broker: AmqttBroker) -> None:
        """Find out whether the plugins accept a client without a login, or with an invented one."""
        for secret in (None, secrets.token_hex(8)):
            with suppress(PluginFailedError):  # a plugin that needs its database does check logins
                login = made_up_login("flockmq-check", secret, secret)
                if await broker.authorizer.admits(login, is_probe=True):
                    self.admits_strangers = True
                    return

    async def attach(self, broker: AmqttBroker, name: str | None, passwords: Sequence[str]) -> None:
        """Log in at the plugins as `username` of `[amqtt]`, and let the server serve amqtt's listeners."""
        server, router, topic_bridge = self._server, self._server.router, self._topic_bridge
        self.user = DeviceUser(broker, topic_bridge.rules, name, passwords)
        await self.user.log_in()
        has_own_logins = server.has_access_control and not (
            self._is_guarded or self.admits_strangers
        )
        equals_own_port = topic_bridge.rules.is_open and not has_own_logins
        self.names = SessionNames(
            router.sessions,
            has_same_rights=equals_own_port and self.admits_strangers and not broker.checks_topics,
            is_shared=self._is_guarded and not self._public,
        )
        slots = {
            name: asyncio.Semaphore(listener.max_connections)
            for name, listener in broker.listeners_config.items()
            if listener.max_connections > 0
        }
        self._context = PortContext(
            router,
            server.admission.authenticator,
            server.admission.trust,
            broker,
            topic_bridge,
            self._requests,
            self.user,
            self.names,
            AmqttLogin("", is_amqtt_only=True, is_guarded=self._is_guarded),
            self._public,
            equals_own_port,
            has_own_logins,
            slots,
            PortNotice(0),
        )
        server.amqtt, router.on_removed = self, self._on_removed
        router.use_topic_bridge(topic_bridge)
        topic_bridge.start(broker.events, self._name)

    async def start(self) -> None:
        """Accept clients. The server calls this when it has started."""
        context, server = self._context, self._server
        sends_away = self._has_moved_server and not context.equals_own_port
        context.notice = PortNotice(server.link_port, server.port if sends_away else 0)
        self._requests.start(context.login, context.names)
        self._topic_bridge.show_stored_values()
        await self._listeners.start()

    async def close(self) -> None:
        """Close all listeners and connections, and ignore the plugins' further requests. Idempotent."""
        self._topic_bridge.close()
        self._requests.close()
        await self._listeners.close()

    def count_connections(self) -> int:
        """Return the number of open connections."""
        return len(self._listeners.connections.open)

    def _connect(self, listener: str, tls: ssl.SSLObject | None) -> Connection:
        client = AmqttClient(self._context, listener, tls)
        return self._server.connection_at(self._listeners.connections, client)

    def _on_removed(self, session: Session) -> None:
        if (login := self._requests.logins.pop(session.client_id, None)) is not None:
            self._context.broker.events.on_removed(login)
