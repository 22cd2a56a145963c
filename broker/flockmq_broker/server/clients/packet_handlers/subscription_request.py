"""Applies one SUBSCRIBE or UNSUBSCRIBE packet to a session, and answers it.

A packet may have thousands of filters, and each is matched against all retained values. So `subscribe` and
`unsubscribe` are generators that yield before each filter, and the connection runs them as its time slices allow.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Protocol

from flockmq_broker.mqtt import client_packets, packets, tolerant
from flockmq_broker.mqtt.reason_codes import (
    NO_SUBSCRIPTION_EXISTED,
    SUCCESS,
)
from flockmq_broker.server.admission.topic_access import (
    SUBSCRIBE,
    TopicAccess,
    until_answered,
)
from flockmq_broker.server.clients.routing import subscriptions
from flockmq_broker.server.clients.sessions.past_subscriptions import live_filter
from flockmq_broker.server.clients.shared_subscriptions.filters import matched_filter
from flockmq_broker.server.links.link import (
    link_peer,
)

if TYPE_CHECKING:
    from collections.abc import Iterator

    from flockmq_broker.server.clients.amqtt_interface import ClientHooks
    from flockmq_broker.server.clients.packet_handlers.acknowledgements import Acknowledgements
    from flockmq_broker.server.clients.routing.router import Router
    from flockmq_broker.server.clients.sessions.session import Session
    from flockmq_broker.server.transport.byte_stream import ConnectionTable


class Requester(Protocol):
    """What a request needs of the `Connection` on which it has arrived."""

    name: str

    @property
    def is_link(self) -> bool:
        """Whether the connection carries the frames of a neighbour."""

    def become_link(self, peer: str, suback: bytes) -> None:
        """Send the SUBACK, and carry the mesh's frames from now on."""

    def answer(self, session: Session, packet: bytes) -> None:
        """Send a SUBACK or UNSUBACK once the change is stored."""

    def close(self, reason: str) -> None:
        """Close the connection."""


class SubscriptionRequest:
    """The body of one packet. It is parsed as it is used, so each method may raise `MalformedPacket`."""

    def __init__(
        self,
        body: bytes,
        session: Session,
        connection: Requester,
        connections: ConnectionTable,
        router: Router,
        acks: Acknowledgements,
        amqtt: ClientHooks | None,
        *,
        is_tolerant: bool,
    ) -> None:
        self._body, self._session, self._connection = body, session, connection
        self._limits, self._counters = connections.limits, connections.counters
        self._router, self._acks, self._amqtt = router, acks, amqtt
        self._is_tolerant = is_tolerant

    async def denied_filters(self, access: TopicAccess) -> set[str]:
        """Return the filters of a SUBSCRIBE that the ACL or a plugin forbids. Raises PluginFailedError."""
        limits = self._limits
        denied: set[str] = set()
        for topic_filter, _ in self._read_subscribe():
            ask = partial(_may_subscribe, access, live_filter(topic_filter))
            if not await until_answered(ask, limits, limits.plugin_outage_s):
                denied.add(topic_filter)
        return denied

    def subscribe(self, denied: set[str]) -> Iterator[None]:
        """Subscribe to all but the denied filters. A neighbour's link topic turns the connection into a link."""
        session = self._session
        packet_id, amqtt = self._read_packet_id(), self._amqtt
        codes, peer = bytearray(), None
        for topic_filter, options in self._read_subscribe():
            if (amqtt is not None and amqtt.refuses_link(topic_filter)) or topic_filter in denied:
                self._counters.subscriptions_refused += 1
                codes.append(packets.SUBACK_REFUSED)
                continue
            yield
            linked = link_peer(self._connection.name, topic_filter, self._router.device)
            peer = linked or peer
            codes.append(
                0
                if linked
                else subscriptions.subscribe(self._router, session, topic_filter, options)
            )
            if amqtt is not None and codes[-1] != packets.SUBACK_REFUSED:
                amqtt.on_filter(topic_filter, codes[-1])
        encode = partial(packets.encode_suback, packet_id, bytes(codes), mqtt5=session.mqtt5)
        suback = self._acks.with_remark(session, encode)
        if peer is None or self._connection.is_link:
            self._connection.answer(session, suback)
        else:
            self._connection.become_link(peer, suback)

    def unsubscribe(self) -> Iterator[None]:
        """Remove the filters. A neighbour that unsubscribes from its link topic ends the link."""
        session, body = self._session, self._body
        packet_id, codes = self._read_packet_id(), bytearray()
        if self._is_tolerant:
            filters = tolerant.read_unsubscribe(body)
        else:
            filters = client_packets.read_unsubscribe(body, mqtt5=session.mqtt5)
        for topic_filter in filters:
            yield
            if self._connection.is_link and link_peer(
                self._connection.name, topic_filter, self._router.device
            ):
                self._connection.close("the link's subscription has ended")
                return
            existed = subscriptions.unsubscribe(self._router, session, topic_filter)
            codes.append(SUCCESS if existed else NO_SUBSCRIPTION_EXISTED)
            if self._amqtt is not None:
                self._amqtt.on_filter(topic_filter, None)
        self._connection.answer(
            session, packets.encode_unsuback(packet_id, bytes(codes), mqtt5=session.mqtt5)
        )

    def _read_packet_id(self) -> int:
        body = self._body
        return tolerant.packet_id(body) if self._is_tolerant else packets.parse_packet_id(body[:2])

    def _read_subscribe(self) -> Iterator[tuple[str, int]]:
        if self._is_tolerant:
            return tolerant.read_subscribe(self._body)
        return client_packets.read_subscribe(self._body, mqtt5=self._session.mqtt5)


async def _may_subscribe(access: TopicAccess, topic_filter: str) -> bool:
    """Return whether ACL and plugins allow a subscription. Raises PluginFailedError."""
    matched = matched_filter(topic_filter)
    is_shared = matched != topic_filter
    return (not is_shared or access.may_join_shared(matched)) and await access.decide(
        SUBSCRIBE, matched
    )
