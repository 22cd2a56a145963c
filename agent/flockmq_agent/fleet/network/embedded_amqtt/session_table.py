"""`SessionTable`: takes over, resumes, expires and evicts amqtt's sessions.

Decides: each login keeps the `Session` that the plugins have judged, and inherits the subscriptions and messages of the
stored one. amqtt does the reverse, so that a login inherits the certificate and the rights of its predecessor. Another
user inherits a session only if it may read all of it. Anonymous sessions persist like others.

Assumes: only logins that the plugins have accepted come here. On failure: the unacknowledged messages of a session that
ends without its client's wish are counted as lost.
"""

from __future__ import annotations

import time
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Final

from amqtt.contexts import Action

from flockmq_agent.fleet.network.embedded_amqtt.client import Client
from flockmq_agent.fleet.network.embedded_amqtt.outbox import Outbox
from flockmq_broker.api.mqtt import MIB
from flockmq_broker.api.node import Message
from flockmq_broker.api.runtime import get_logger

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable

    from amqtt.broker import Broker
    from amqtt.mqtt.protocol.broker_handler import BrokerProtocolHandler
    from amqtt.session import Session

    from flockmq_agent.fleet.network.embedded_amqtt.connection import Connection
    from flockmq_agent.fleet.network.embedded_amqtt.crossing import TopicRights
    from flockmq_agent.fleet.network.embedded_amqtt.routing import Routing

__all__ = ["ABSENT_MAX", "SessionTable"]

logger = get_logger(__name__)

ABSENT_MAX: Final = 1024
"""Sessions without a connection, as at the node's own port. Beyond it, the one that has been away longest ends."""
_QUEUED_BYTES_MAX: Final = 64 * MIB
"""All outboxes together, half of what the node's own port may use. Beyond it, the largest is halved."""


class SessionTable:
    """The clients of one broker. It keeps amqtt's own tables, which plugins read, in step."""

    def __init__(
        self,
        broker: Broker,
        routing: Routing,
        rights: TopicRights,
        is_exclusive: Callable[[str], bool],
    ) -> None:
        self._broker = broker
        self._routing = routing
        self._rights = rights
        self._is_exclusive = is_exclusive
        self.clients: dict[str, Client] = {}
        self.owners: dict[str, Connection] = {}
        """By client id: the one connection that may use the session."""
        self.evicted = 0

    def add(self, session: Session) -> Client:
        """Create the client of a new session."""
        client = self.clients[session.client_id] = Client(session, Outbox(self._is_exclusive))
        return client

    @asynccontextmanager
    async def opened(
        self, session: Session, handler: BrokerProtocolHandler, connection: Connection
    ) -> AsyncIterator[Client]:
        """Give an accepted login its session, once all packets of an earlier connection with its id are handled."""
        client_id = session.client_id
        while (earlier := self.owners.get(client_id)) is not None:
            logger.info("a new connection takes over amqtt's client %s", connection.name)
            earlier.abort()
            await earlier.has_ended.wait()
        self.owners[client_id] = connection
        client = None
        try:
            client = await self._resume_or_add(session)
            self._broker.sessions[client_id] = session, handler
            session.inflight_out, client.connection = client.outbox.in_flight, connection
            session.transitions.connect()
            client.outbox.on_connected(_take_restored(session))
            yield client
        finally:
            del self.owners[client_id]
            if client is not None:
                self._on_disconnected(client, connection.fault)

    def _on_disconnected(self, client: Client, fault: str) -> None:
        client.connection = None
        client.outbox.on_disconnected()
        client.session.transitions.disconnect()
        if fault and client.session.clean_session:
            self._routing.count_loss_of(client, client.outbox.waiting, fault)

    async def _resume_or_add(self, session: Session) -> Client:
        tls = session.ssl_object
        identity = session.username, session.password, tls and tls.getpeercert(binary_form=True)
        if (stored := self.clients.get(session.client_id)) is not None:
            if session.clean_session or stored.session.clean_session:
                self._end(stored)
            elif stored.identity == identity or await self._may_inherit(session, stored):
                if stored.identity in {identity, None}:
                    session.attributes = stored.session.attributes | session.attributes
                self._resume(stored, session)
            else:
                self._end(stored, "a user with other rights has taken its client id")
        client = self.clients.get(session.client_id) or self.add(session)
        client.identity = identity
        return client

    async def _may_inherit(self, session: Session, stored: Client) -> bool:
        """Return whether a login may use all filters and messages of a session, also those that come meanwhile."""
        allowed: set[tuple[Action, str]] = set()
        while True:
            needed = {(Action.SUBSCRIBE, each) for each in stored.filters}
            needed |= {(Action.RECEIVE, each) for each in stored.outbox.topics()}
            if needed <= allowed:
                return True
            for action, topic in needed - allowed:
                if not await self._rights.may(session, action, topic):
                    return False
            allowed |= needed

    def _resume(self, client: Client, session: Session) -> None:
        stored, client.session = client.session, session
        session.parent = 1  # amqtt's name for Session Present
        session.inflight_in = stored.inflight_in
        session.retained_messages = stored.retained_messages
        for topic_filter in client.filters:
            entries = self._broker.subscriptions.get(topic_filter, [])
            entries[:] = [(session if each is stored else each, qos) for each, qos in entries]
        self._routing.resume(client)

    def _end(self, client: Client, cause_of_loss: str = "") -> None:
        if cause_of_loss:
            self._routing.count_loss_of(client, client.outbox.waiting, cause_of_loss)
        for topic_filter in list(client.filters):
            self._routing.unsubscribe(client, topic_filter)
        del self.clients[client.session.client_id]
        self._broker.sessions.pop(client.session.client_id, None)

    def enforce_limits(self) -> None:
        """End clean, expired and surplus sessions without a connection, and limit the memory of the others."""
        expiry_s, absent = self._broker.config.session_expiry_interval, []
        for client in [each for name, each in self.clients.items() if name not in self.owners]:
            away_s = int(time.time()) - client.session.last_disconnect_time
            if client.session.clean_session:
                self._end(client)
            elif expiry_s is not None and away_s > expiry_s:
                self._end(client, "its session has expired")
            else:
                absent.append(client)
        # The sessions of plugins are the oldest, but would not return.
        absent.sort(key=lambda each: (each.identity is None, each.session.last_disconnect_time))
        for client in absent[:-ABSENT_MAX]:
            logger.warning("amqtt has too many sessions, and ends that of %s", client.name)
            self.evicted += 1
            self._end(client, "there were too many sessions")
        clients = self.clients.values()
        while sum(each.outbox.size_bytes for each in clients) > _QUEUED_BYTES_MAX:
            self._routing.shed(max(clients, key=lambda each: each.outbox.size_bytes))


def _take_restored(session: Session) -> list[Message]:
    """Remove and return the messages that a persistence plugin has put into a session."""
    queue = session.retained_messages
    restored = [queue.get_nowait() for _ in range(queue.qsize())]
    return [Message(each.topic, bytes(each.data), each.qos or 0) for each in restored]
