"""`AmqttBroker`: amqtt's own broker, which reads its configuration and runs its plugins in a thread of its own.

It creates each listener's address and TLS context, and its plugins admit each client. The connections themselves
belong to the device's server (`listeners.py`), which also does what plugins ask for (`plugin_requests.py`).

Assumes: the pinned release of amqtt, whose methods are overridden here and in `plugin_session.py`. On failure: if one
of them is missing, amqtt's own delivery would run unnoticed, so `PluginError` ends the start.
"""

from __future__ import annotations

import asyncio
import socket
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, Final, TypeVar

import amqtt
from amqtt.broker import Broker
from amqtt.contexts import ListenerType
from amqtt.errors import BrokerError
from amqtt.mqtt.packet import MQTTFixedHeader
from amqtt.plugins.topic_checking import TopicAccessControlListPlugin, TopicTabooPlugin
from amqtt.session import Session as AmqttSession

from flockmq_broker.base.errors import PluginError
from flockmq_broker.base.runtime.tasks import start_task
from flockmq_broker.base.values.redaction import root_reason
from flockmq_broker.mqtt import packets
from flockmq_broker.server.admission.plugin_judge import PluginJudge
from flockmq_broker.server.admission.topic_access import SUBSCRIBE
from flockmq_broker.server.clients.amqtt_port.plugin_events import PluginEvents
from flockmq_broker.server.clients.amqtt_port.plugin_session import PluginSession, made_up_login
from flockmq_broker.server.limits import READ_BYTES

if TYPE_CHECKING:
    import ssl
    from collections.abc import Awaitable, Callable, Coroutine

    from amqtt.adapters import ReaderAdapter, WriterAdapter
    from amqtt.contexts import BrokerConfig

    from flockmq_broker.server.clients.amqtt_port.listeners import Listeners
    from flockmq_broker.server.clients.amqtt_port.plugin_requests import PluginRequests, Restored
    from flockmq_broker.server.clients.sessions.router import Router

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


def _switch_context(renewed: ssl.SSLContext, connection: ssl.SSLObject, *_: object) -> None:
    connection.context = renewed


class AmqttBroker(Broker):  # type: ignore[misc]  # amqtt ships no types, so its base is Any
    """amqtt's broker. Create it in amqtt's thread; the node calls its coroutines through `call`."""

    def __init__(
        self,
        config: BrokerConfig,
        listeners: Listeners,
        requests: PluginRequests,
        router: Router,
        node_loop: asyncio.AbstractEventLoop,
    ) -> None:
        for kind, names in _REQUIRED.items():
            if missing := [name for name in names if not hasattr(kind, name)]:
                raise PluginError(
                    f"amqtt {amqtt.__version__} lacks {kind.__name__}.{missing[0]}; install the version that "
                    "flockmq requires"
                )
        super().__init__(config)
        self.events = PluginEvents(self)
        manager = self.plugins_manager
        judges = {type(plugin) for plugin in manager.plugins if hasattr(plugin, "topic_filtering")}
        self.checks_topics = bool(manager.is_topic_filtering_enabled() and judges)
        self.asks_each_message = self.checks_topics and not judges <= _STATELESS
        """Whether a topic plugin may count messages, as for a quota. Each then costs a switch of threads."""
        # Logins may wait for each other's password hashes, so they get all the time that their connection has.
        limits = router.limits
        self.judge = PluginJudge(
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

    def call(self, work: Coroutine[Any, Any, T]) -> asyncio.Future[T]:
        """Run a coroutine in amqtt's thread."""
        return asyncio.wrap_future(asyncio.run_coroutine_threadsafe(work, self._own_loop))

    def _in_node(self, work: Coroutine[Any, Any, T]) -> asyncio.Future[T]:
        return asyncio.wrap_future(asyncio.run_coroutine_threadsafe(work, self._node_loop))

    async def _request(self, step: Callable[..., Awaitable[None]], *arguments: object) -> None:
        await self._in_node(self._requests.run(partial(step, *arguments)))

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

    async def _session_monitor(self) -> None:
        """Do nothing, since the server ends sessions."""

    # Listeners.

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

    async def _client_connected(
        self, listener_name: str, reader: ReaderAdapter, writer: WriterAdapter
    ) -> None:
        """Join the streams of an external listener, which a plugin runs, to the server by a socket pair."""
        here, there = socket.socketpair()
        peer, tls = writer.get_peer_info() or ("an unknown address", 0), writer.get_ssl_info()
        await self._in_node(self._listeners.serve(there, listener_name, peer, tls))
        from_server, to_server = await asyncio.open_connection(sock=here)

        async def pass_requests() -> None:
            with suppress(Exception):  # the streams of a plugin may raise anything at their end
                while (header := await MQTTFixedHeader.from_stream(reader)) is not None:
                    size = header.remaining_length
                    to_server.write(header.to_bytes() + (await reader.read(size) if size else b""))
                    await to_server.drain()
            with suppress(OSError):
                to_server.write_eof()

        requests = asyncio.create_task(pass_requests())
        try:
            with suppress(Exception):
                while data := await from_server.read(READ_BYTES):
                    writer.write(data)
                    await writer.drain()
                await writer.close()
        finally:
            requests.cancel()
            to_server.close()

    # Sessions that plugins have restored.

    async def take_restored(self, client_id: str) -> Restored:
        """Remove and return the messages that plugins have queued for a client."""
        if (stored := self.sessions.get(client_id)) is None:
            return []
        queue = stored[0].retained_messages
        messages = [queue.get_nowait() for _ in range(queue.qsize())]
        return [(message.topic, bytes(message.data), message.qos or 0) for message in messages]

    # Requests of the plugins.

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
        if self._requests.crossing.filter_problem(session.served, topic_filter) or (
            self.checks_topics
            and not await self._in_node(self.judge.may(session, SUBSCRIBE, topic_filter))
        ):
            return packets.SUBACK_REFUSED
        self.events.set_filter(session, topic_filter, qos)
        await self._request(self._requests.subscribe, session, topic_filter, qos)
        return qos
