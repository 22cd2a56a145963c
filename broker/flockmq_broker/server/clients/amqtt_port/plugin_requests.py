"""`PluginRequests`: does in the node's event loop what amqtt's plugins ask for: publish, retain and subscribe.

Decides: requests take effect in their order. Those that come while the plugins start wait for the node's start, and
those after its stop are ignored.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import TYPE_CHECKING, TypeAlias

from flockmq_broker.base.errors import OperationPending, Refused, TooLong
from flockmq_broker.base.runtime.tasks import start_task
from flockmq_broker.mqtt.client_packets import RETAIN_HANDLING_SHIFT, SEND_NO_RETAINED
from flockmq_broker.mqtt.packets import string_field
from flockmq_broker.server.admission.admitted_client import AdmittedClient, AmqttLogin
from flockmq_broker.server.clients.amqtt_port.plugin_session import PluginSession, server_id
from flockmq_broker.server.clients.routing import subscriptions
from flockmq_broker.server.clients.sessions.session import Session
from flockmq_broker.topics.topic_names import is_publishable

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from flockmq_broker.server.clients.amqtt_port.session_names import SessionNames
    from flockmq_broker.server.clients.amqtt_port.topic_bridge import TopicBridge
    from flockmq_broker.server.clients.routing.router import Router

Restored: TypeAlias = list[tuple[str, bytes, int]]
"""Topic, payload and QoS of the messages that a plugin has put into a session's queue."""


class PluginRequests:
    """The requests of one port's plugins. Create it before the node starts."""

    _login: AmqttLogin
    _names: SessionNames

    def __init__(self, router: Router, topic_bridge: TopicBridge) -> None:
        self.topic_bridge = topic_bridge
        self.logins: dict[str, PluginSession] = {}
        """By the name of a session: how the plugins know it."""
        self._router = router
        self._stored = set(router.sessions)
        self._publisher = Session("a plugin of amqtt", router.limits, router.counters, None)
        self._turns = asyncio.Lock()
        self._requests: set[asyncio.Task[None]] = set()
        self._has_started = asyncio.Event()
        self._is_closed = False

    def start(self, login: AmqttLogin, names: SessionNames) -> None:
        """Begin to execute requests. Plugins publish with `login`, as an anonymous program of the device."""
        self._login, self._names = login, names
        self._publisher.client = self.topic_bridge.retainer.client = AdmittedClient(amqtt=login)
        self._has_started.set()

    def close(self) -> None:
        """Cancel the waiting requests."""
        self._is_closed = True
        for request in self._requests:
            request.cancel()

    async def run(self, step: Callable[[], Awaitable[None]]) -> None:
        """Run one of the methods below, in the order of the calls. Before the start, return without waiting for it."""
        if self._is_closed:
            return
        request = start_task(self._run_in_turn(step), "a request of amqtt's plugins")
        self._requests.add(request)
        request.add_done_callback(self._requests.discard)
        if self._has_started.is_set():
            await asyncio.wait([request])

    async def _run_in_turn(self, step: Callable[[], Awaitable[None]]) -> None:
        async with self._turns:
            await self._has_started.wait()
            await step()
            self._router.ingress.request_flush()

    async def publish(self, topic: str, payload: bytes, qos: int) -> None:
        """Publish a plugin's message. Above QoS 0, wait while the node is full."""
        router = self._router
        if qos not in {0, 1, 2} or not is_publishable(topic):
            router.publisher.count_invalid(self._publisher, f"QoS {qos} on {topic[:80]!r}")
            return
        if topic.startswith("$"):
            self.topic_bridge.deliver(topic, payload, qos, retained=False)
            return
        await self._publish(self._publisher, topic, payload, qos, retained=False)

    async def retain(self, topic: str, payload: bytes, qos: int) -> None:
        """Retain a plugin's value. It crosses and is stored like a client's, unless its topic begins with `$`."""
        if qos not in {0, 1, 2} or not is_publishable(topic):
            return
        if topic.startswith("$"):
            self.topic_bridge.retain(topic, payload, qos)
        else:
            await self._publish(self.topic_bridge.retainer, topic, payload, qos, retained=True)

    async def _publish(
        self, publisher: Session, topic: str, payload: bytes, qos: int, *, retained: bool
    ) -> None:
        router = self._router
        while True:
            await self.topic_bridge.decide(topic)
            try:
                with suppress(OperationPending):  # a plugin gets no acknowledgement
                    router.publisher.publish(publisher, topic, payload, qos, retained=retained)
            except Refused as error:
                if (qos or retained) and not isinstance(error, TooLong):
                    await asyncio.sleep(router.limits.refused_retry_s)
                    continue
                router.counters.refused += 1
            return

    async def restore_value(self, topic: str, payload: bytes, qos: int) -> None:
        """Retain a value that a persistence plugin has restored. A value that the device has takes precedence."""
        if is_publishable(topic) and topic not in self.topic_bridge.values:
            self.topic_bridge.retain(topic, payload, qos, is_old=True)

    async def subscribe(self, login: PluginSession, topic_filter: str, qos: int) -> None:
        """Subscribe a session for a plugin."""
        session = self._session_of(login)
        if session.subscriptions.get(topic_filter) != qos:
            handling = SEND_NO_RETAINED << RETAIN_HANDLING_SHIFT if session.output is None else 0
            subscriptions.subscribe(self._router, session, topic_filter, qos | handling)
            self._router.flush_session(session)

    async def restore(self, login: PluginSession, messages: Restored) -> None:
        """Adopt a session that a plugin has restored. If the server has stored it too, skip its duplicate messages."""
        session = self._session_of(login)
        if session.client_id not in self._stored:
            self.queue_first(session, messages)

    def queue_first(self, session: Session, messages: Restored) -> None:
        """Put a plugin's messages at the front of a session's queue."""
        for topic, payload, qos in reversed(messages):
            if is_publishable(topic) and self._router.may_wait(topic):
                flags = (2 if qos == 2 else 1) << 1  # the queue has no QoS 0
                session.queue.add(flags, string_field(topic), payload, front=True)

    def _session_of(self, login: PluginSession) -> Session:
        """Return the server's session of a login. That of an absent client is created if necessary."""
        if login.served is not None and not login.served.is_removed:
            return login.served
        router, client_id = self._router, server_id(login.client_id)
        client = self._names.with_login(AdmittedClient(), self._login, client_id, resumes=True)
        name = client.session_name(client_id)
        if (session := router.sessions.get(name)) is None:
            session = router.create_session(name, clean=False)
            router.records.on_resumed(session)  # a plugin names its sessions on purpose
            router.expiry.client_left(session)
        if session.output is None:
            session.client, session.sent_id = client, client_id
            login.served, self.logins[name] = session, login
        return session
