"""Embeds amqtt's broker, so that an existing amqtt configuration and its plugins work on a device.

Only a device with an `[amqtt]` table uses this module. amqtt then decides who may connect and to which topics, while
flockmq's own server (`clients/broker.py`) moves the messages:

1. amqtt reads its configuration, loads the plugins, and works out each listener's address and TLS context.
2. `_create_server_instance` binds that address, and hands the socket to the server (`listeners.py`).
3. The server accepts a client there, and asks the plugins about its login and its topics (`client.py`).
4. The client's packets are handled like those of any other. Plugins hear of them as events (`plugin_events.py`), and
   whatever they publish, retain or subscribe goes back to the server (`plugin_requests.py`).

The work is divided in this way because amqtt acknowledges a message before handing it on, whereas a device must store
it first. amqtt has no public hook for that division, so this module and `plugin_session.py` override some private
methods of its pinned release. If another release lacked one, amqtt's own delivery would run unnoticed. The constructor
checks for that, and raises `PluginError`.
"""

from __future__ import annotations

import asyncio
import socket
from functools import partial
from typing import TYPE_CHECKING, Any, Final, TypeVar

import amqtt
from amqtt.broker import Broker
from amqtt.contexts import BrokerConfig, ListenerType
from amqtt.errors import BrokerError
from amqtt.plugins.topic_checking import TopicAccessControlListPlugin, TopicTabooPlugin
from amqtt.session import Session as AmqttSession

from flockmq_broker.base.errors import PluginError
from flockmq_broker.base.runtime.tasks import start_task
from flockmq_broker.base.values.redaction import root_reason
from flockmq_broker.mqtt import packets
from flockmq_broker.server.admission.plugin_authorizer import PluginAuthorizer
from flockmq_broker.server.admission.topic_access import SUBSCRIBE
from flockmq_broker.server.clients.amqtt_port.plugin_events import PluginEvents
from flockmq_broker.server.clients.amqtt_port.plugin_session import PluginSession, made_up_login
from flockmq_broker.server.clients.amqtt_port.stream_relay import relay_streams

if TYPE_CHECKING:
    import ssl
    from collections.abc import Awaitable, Callable, Coroutine

    from amqtt.adapters import ReaderAdapter, WriterAdapter

    from flockmq_broker.server.clients.amqtt_port.listeners import Listeners
    from flockmq_broker.server.clients.amqtt_port.plugin_requests import PluginRequests, Restored
    from flockmq_broker.server.clients.routing.router import Router

T = TypeVar("T")

_REQUIRED: Final = {
    Broker: (
        "_create_server_instance", "_client_connected", "_session_monitor", "_create_ssl_context",
        "internal_message_broadcast", "retain_message", "add_subscription", "create_offline_session",
    ),
    AmqttSession: ("_init_states",),
}  # fmt: skip
"""The methods that are overridden, and the private ones that are called."""
_STATELESS: Final = {TopicAccessControlListPlugin, TopicTabooPlugin}
"""The topic plugins that always give the same answer to the same question."""


class AmqttBroker(Broker):  # type: ignore[misc]  # amqtt ships no types, so its base is Any
    """amqtt's broker, with its delivery of messages replaced by calls to the device's server.

    It has a thread and an event loop of its own, so that a plugin that blocks cannot delay the mesh. Create it in that
    thread. The node runs its coroutines through `call`.
    """

    def __init__(
        self,
        config: BrokerConfig,
        listeners: Listeners,
        requests: PluginRequests,
        router: Router,
        node_loop: asyncio.AbstractEventLoop,
    ) -> None:
        _check_amqtt_release()
        super().__init__(config)
        self.events = PluginEvents(self)
        manager = self.plugins_manager
        topic_plugins = {
            type(plugin) for plugin in manager.plugins if hasattr(plugin, "topic_filtering")
        }
        self.checks_topics = bool(manager.is_topic_filtering_enabled() and topic_plugins)
        self.asks_each_message = self.checks_topics and not topic_plugins <= _STATELESS
        """Whether a topic plugin may count messages, as for a quota. Each then costs a switch of threads."""
        # Logins may wait for each other's password hashes, so they get all the time that their connection has.
        limits = router.limits
        self.authorizer = PluginAuthorizer(
            manager,
            self.call,
            router.counters,
            login_s=limits.authentication_s,
            topic_s=limits.plugin_answer_s,
        )
        self._listeners = listeners
        self._requests = requests
        self._tls: dict[str, ssl.SSLContext] = {}
        self._node_loop = node_loop
        self._own_loop = asyncio.get_running_loop()
        self._firing: asyncio.Task[None] | None = None

    # Start and stop.

    async def start(self) -> None:
        """Bind the listeners, start the plugins, and give the server the values and sessions that they restore."""
        await super().start()
        self._firing = start_task(self.events.fire_forever(), "amqtt's events")
        for topic, value in list(self.retained_messages.items()):
            await self._request(
                self._requests.restore_value, topic, bytes(value.data), value.qos or 0
            )
        for login, _ in list(self.sessions.values()):
            messages = await self.take_restored(login.client_id)
            await self._request(self._requests.restore, login, messages)

    async def shutdown(self) -> None:
        """Fire the remaining events, and stop the plugins."""
        try:
            await self.events.catch_up(0)
        finally:
            self.events.close()
            if self._firing is not None:
                self._firing.cancel()
        await super().shutdown()

    async def take_restored(self, client_id: str) -> Restored:
        """Remove and return the messages that plugins have queued for a client."""
        if (stored := self.sessions.get(client_id)) is None:
            return []
        queue = stored[0].retained_messages
        messages = [queue.get_nowait() for _ in range(queue.qsize())]
        return [(message.topic, bytes(message.data), message.qos or 0) for message in messages]

    async def _session_monitor(self) -> None:
        """Do nothing, since the server ends sessions."""

    # Listeners: amqtt binds them, and the server accepts their clients.

    async def _create_server_instance(
        self,
        listener_name: str,
        listener_type: ListenerType,
        address: str | None,
        port: int,
        ssl_context: ssl.SSLContext | None,
    ) -> None:
        """Bind the addresses that amqtt would bind, and hand the sockets to the server."""
        host = address and address.strip("[]")  # amqtt leaves the brackets of IPv6 in
        server = await self._own_loop.create_server(
            asyncio.Protocol, host, port, reuse_address=True, start_serving=False
        )
        try:
            sockets = [listening.dup() for listening in server.sockets]
        finally:
            server.close()
        is_websocket = listener_type == ListenerType.WS
        self._listeners.add(listener_name, sockets, ssl_context, is_websocket=is_websocket)
        if ssl_context is not None:
            self._tls[listener_name] = ssl_context

    async def _client_connected(
        self, listener_name: str, reader: ReaderAdapter, writer: WriterAdapter
    ) -> None:
        """Join the streams of an external listener, which a plugin runs, to the server by a socket pair."""
        relay_end, server_end = socket.socketpair()
        peer, tls = writer.get_peer_info() or ("an unknown address", 0), writer.get_ssl_info()
        await self._in_node(self._listeners.serve(server_end, listener_name, peer, tls))
        await relay_streams(reader, writer, relay_end)

    def renew_certificates(self) -> dict[str, str]:
        """Give new connections the present files of each listener with TLS. Any thread may call it.

        Returns the error of each listener whose files cannot be used. Such a listener keeps what it has.
        """
        errors = {}
        for name, serving in self._tls.items():
            try:
                renewed = self._create_ssl_context(self.listeners_config[name])
            except (OSError, BrokerError) as error:
                errors[name] = root_reason(error)
            else:
                # A server cannot replace its context, but each handshake can, with or without a server name.
                serving.sni_callback = partial(_switch_context, renewed)
        return errors

    # The methods that plugins call. Each acts on the device's server instead of amqtt's own sessions.

    async def internal_message_broadcast(
        self, topic: str, data: bytes, qos: int | None = None
    ) -> None:
        """Publish a plugin's message, like one of amqtt's clients."""
        await self._request(self._requests.publish, topic, bytes(data), 1 if qos is None else qos)

    async def retain_message(
        self,
        source_session: AmqttSession | None,
        topic_name: str,
        data: bytes | None,
        qos: int | None = None,
    ) -> None:
        """Retain a plugin's value, like one of amqtt's clients, but without sending it to them."""
        await super().retain_message(source_session, topic_name, data, qos)
        await self._request(self._requests.retain, topic_name, bytes(data or b""), qos or 0)

    def create_offline_session(self, client_id: str) -> tuple[None, PluginSession]:
        """Create a session for an offline client, as a plugin asks. The server creates its own on first use."""
        login = made_up_login(client_id, None, None)
        login.clean_session, login.is_of_plugin = None, True
        login.set_connected(is_connected=False)
        return None, login

    async def add_subscription(self, subscription: tuple[str, int], session: PluginSession) -> int:
        """Subscribe a session for a plugin. Return the code that a SUBACK would have."""
        topic_filter, qos = subscription[0], min(subscription[1], 2)
        if self._requests.topic_bridge.filter_problem(session.served, topic_filter) or (
            self.checks_topics
            and not await self._in_node(self.authorizer.may(session, SUBSCRIBE, topic_filter))
        ):
            return packets.SUBACK_REFUSED
        self.events.set_filter(session, topic_filter, qos)
        await self._request(self._requests.subscribe, session, topic_filter, qos)
        return qos

    # Calls between amqtt's thread and the node's.

    def call(self, work: Coroutine[Any, Any, T]) -> asyncio.Future[T]:
        """Run a coroutine in amqtt's thread."""
        return asyncio.wrap_future(asyncio.run_coroutine_threadsafe(work, self._own_loop))

    def _in_node(self, work: Coroutine[Any, Any, T]) -> asyncio.Future[T]:
        """Run a coroutine in the node's thread, which alone may touch the server."""
        return asyncio.wrap_future(asyncio.run_coroutine_threadsafe(work, self._node_loop))

    async def _request(self, step: Callable[..., Awaitable[None]], *arguments: object) -> None:
        await self._in_node(self._requests.run(partial(step, *arguments)))


def _check_amqtt_release() -> None:
    """Raise PluginError if the installed amqtt lacks a method on which this module relies."""
    for kind, names in _REQUIRED.items():
        if missing := [name for name in names if not hasattr(kind, name)]:
            raise PluginError(
                f"amqtt {amqtt.__version__} lacks {kind.__name__}.{missing[0]}; install the version that "
                "flockmq requires"
            )


def _switch_context(renewed: ssl.SSLContext, connection: ssl.SSLObject, *_: object) -> None:
    connection.context = renewed
