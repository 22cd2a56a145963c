"""The steps between a client's authentication and its CONNACK: its session is fetched, and the limits are checked.

`connection.py` takes these steps in order, and tells the client to try again later if one of them returns False.
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from hashlib import blake2b
from typing import TYPE_CHECKING

from flockmq_broker.base.runtime.time_limits import time_limit
from flockmq_broker.mqtt import packets, properties
from flockmq_broker.mqtt.reason_codes import SUCCESS
from flockmq_broker.server.admission.topic_access import PluginFailedError
from flockmq_broker.server.clients.routing.topic_rights import restrict_session, review_refusals
from flockmq_broker.server.links.link import claimed_device
from flockmq_broker.server.transport.connection_slots import COMMANDS_PREFIX, SlotKind
from flockmq_broker.server.transport.sockets import is_local, peer_address

if TYPE_CHECKING:
    import asyncio

    from flockmq_broker.mqtt.client_packets import Connect, ConnectOptions
    from flockmq_broker.server.admission.admitted_client import AdmittedClient
    from flockmq_broker.server.clients.routing.router import Router
    from flockmq_broker.server.clients.sessions.session import Session
    from flockmq_broker.server.transport.byte_stream import ConnectionTable


class Arrival:
    """An authenticated client that has no session yet. `client_id` is the id that it sent, or an assigned one."""

    def __init__(
        self,
        connect: Connect,
        client_id: str,
        client: AdmittedClient,
        transport: asyncio.Transport,
        router: Router,
        connections: ConnectionTable,
    ) -> None:
        self.connect, self.client_id, self.client = connect, client_id, client
        self._transport, self._router, self._connections = transport, router, connections
        self._limits = connections.limits
        self._is_link = claimed_device(client_id) is not None
        self.name = client_id if self._is_link else client.session_name(client_id)
        """The name of the client's session."""
        self.migration = None if self._is_link else router.migration
        self.address = ""
        """The client's address, after `fetch_session`; empty on this machine."""
        self.keep_alive_s = connect.keep_alive_s
        if connect.options is not None:  # only MQTT 5 can be told of a shorter one
            self.keep_alive_s = min(connect.keep_alive_s, self._limits.keep_alive_s_max)

    async def fetch_session(self) -> bool:
        """Let the previous connection finish, and fetch the session if another device has it."""
        previous = self._router.sessions.get(self.name)
        if previous is not None and previous.output is not None:
            with suppress(TimeoutError):  # the old connection may be stuck on a stalled peer
                async with time_limit(self._limits.refused_stall_s):
                    await previous.output.finish()
        self.address = "" if is_local(self._transport) else peer_address(self._transport)
        if self.migration is None or not self.address:
            return True
        return await self.migration.fetch_session(
            self.name, self.client, self.address, clean=self.connect.clean
        )

    async def restrict_session(self) -> bool:
        """Apply the client's present rights to the session that it resumes. Return False if a plugin fails."""
        if self.client.access is not None and not self.connect.clean:
            try:
                await restrict_session(self._router, self.name, self.client.access)
            except PluginFailedError:
                return False
        return True

    def is_within_member_limit(self) -> bool:
        """Return whether the client's certificate, if it has one, may have another connection."""
        holder, limit = self.client.holder, self._limits.connections_per_member_max
        if holder is None or self._is_link:
            return True
        if self._router.connections_of(holder) - self._router.is_connected(self.name) < limit:
            return True
        who = self.client.described(self.client_id)
        self._connections.count_refused(
            f"client {self.client_id}: {who} has {limit} connections already"
        )
        return False

    def slot_kind(self) -> SlotKind:
        """Return the kind of connection slot that the client may take."""
        if self._is_link:
            return SlotKind.NEIGHBOUR
        if self.client.is_operator(self._router.device) or (
            self.client_id.startswith(COMMANDS_PREFIX) and is_local(self._transport)
        ):
            return SlotKind.OPERATOR
        return SlotKind.CLIENT

    def has_room_for_will(self) -> bool:
        """Return whether the client's will, if it has one, can be registered."""
        if self.connect.will is None or self._router.wills.has_room(self.name, self.connect.will):
            return True
        self._connections.counters.wills_refused += 1
        return False

    def apply_identity(self, session: Session) -> None:
        """Give the opened session this client's identity and rights, in place of those of its last connection."""
        client = self.client
        session.client, session.sent_id = client, self.client_id
        self._router.records.on_admitted(session, has_amqtt=self._router.topic_bridge is not None)
        session.writable_topics.clear()
        if client.access is not None:
            client.access.on_decided = partial(_write_allowed, self._router, session)
            client.access.all_clients = self._router.all_access
            review_refusals(self._router, session, client.access)

    def connack(self, options: ConnectOptions, *, session_present: bool = False) -> bytes:
        """Encode an MQTT 5 CONNACK with the broker's limits and the session's properties.

        No maximum packet size is announced. A longer packet would have to end the connection (3.2.2.3.6), and many
        clients, such as paho for Python, would send it again after each reconnect.
        """
        values: list[tuple[int, properties.Value]] = [
            (properties.RECEIVE_MAXIMUM, self._limits.incoming_qos2_max),
            (properties.TOPIC_ALIAS_MAXIMUM, self._limits.topic_aliases_max),
        ]
        if not self.connect.client_id:
            values.append((properties.ASSIGNED_CLIENT_ID, self.client_id))
        if self.keep_alive_s < self.connect.keep_alive_s:
            values.append((properties.SERVER_KEEP_ALIVE, self.keep_alive_s))
        if options.wants_response_information:
            digest = blake2b(self.name.encode(), digest_size=8).hexdigest()
            topic = f"response/{self._router.device}/{digest}"
            values.append((properties.RESPONSE_INFORMATION, topic))
        return packets.encode_connack(SUCCESS, values, session_present=session_present)


def _write_allowed(router: Router, session: Session) -> None:
    """Write messages that waited for the topic-access plugins."""
    router.shared_subscriptions.hand_out()
    router.writes.touch(session)
    router.ingress.request_flush()
