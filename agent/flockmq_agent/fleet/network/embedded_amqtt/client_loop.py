"""`ClientLoop`: serves one connection from its CONNACK to its end, and fires amqtt's events for the plugins.

Decides: a client's requests take effect in the order in which it sent them, also after its connection is lost. A
message is acknowledged once the node has it. One at QoS 2 is passed on when it first arrives, and its packet id is kept
until PUBREL. Pings and the client's acknowledgements do not queue behind requests, which may wait for this very client.

Why not amqtt's loop: it starts a task for each packet and has a queue for each kind, so requests overtake each other,
and those before a close are cancelled. It acknowledges a message before routing it, and leaves a repeated PUBREL
unanswered.
"""

from __future__ import annotations

import asyncio
import time
from collections import deque
from functools import partial
from typing import TYPE_CHECKING, Final

from amqtt.contexts import Action
from amqtt.events import BrokerEvents, MQTTEvents
from amqtt.mqtt import packet as kinds
from amqtt.mqtt.connack import CONNECTION_ACCEPTED, ConnackPacket
from amqtt.mqtt.pingresp import PingRespPacket
from amqtt.mqtt.puback import PubackPacket
from amqtt.mqtt.pubcomp import PubcompPacket
from amqtt.mqtt.pubrec import PubrecPacket
from amqtt.mqtt.pubrel import PubrelPacket
from amqtt.mqtt.suback import SubackPacket
from amqtt.mqtt.unsuback import UnsubackPacket
from amqtt.session import IncomingApplicationMessage

from flockmq_agent.fleet.network.embedded_amqtt.connection import LINGER_S
from flockmq_agent.fleet.network.embedded_amqtt.decoding import read_packet
from flockmq_broker.api.mqtt import MIB, packets
from flockmq_broker.api.node import Message, is_link_request

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from amqtt.broker import Broker
    from amqtt.mqtt.packet import MQTTPacket

    from flockmq_agent.fleet.network.embedded_amqtt.client import Client
    from flockmq_agent.fleet.network.embedded_amqtt.connection import Connection
    from flockmq_agent.fleet.network.embedded_amqtt.crossing import TopicRights
    from flockmq_agent.fleet.network.embedded_amqtt.routing import Routing

__all__ = ["ClientLoop"]

_REQUESTS_BYTES: Final = MIB
"""Requests that are read and not handled. Beyond it, the client is not read from."""
_PACKET_BYTES: Final = 1000
"""Memory of amqtt's objects for a packet. An estimate."""
_REPLIES_MAX: Final = 65_536
"""Replies that the socket does not take: more than a client has packet ids. Beyond it, the client is closed."""


class ClientLoop:
    """Reads, handles and answers the packets of a client that has its session."""

    def __init__(
        self,
        broker: Broker,
        routing: Routing,
        rights: TopicRights,
        client: Client,
        connection: Connection,
        tell_ports: Callable[[Connection, str], Awaitable[None]],
    ) -> None:
        self._broker = broker
        self._routing = routing
        self._rights = rights
        self._client = client
        self._session = client.session
        self._outbox = client.outbox
        self._connection = connection
        self._tell_ports = tell_ports
        self._fire = broker.plugins_manager.fire_event
        self._uplink = routing.uplink()
        self._requests: asyncio.Queue[tuple[MQTTPacket, int, int] | None] = asyncio.Queue()
        """Each packet with its size and the time of its arrival; None after the last."""
        self._requests_bytes = 0
        self._replies = deque([ConnackPacket.build(self._session.parent, CONNECTION_ACCEPTED)])
        self._is_reading = self._is_handling = True

    async def run(self) -> None:
        """Serve the client until it disconnects or is lost, and until the node has its messages and its will."""
        async with asyncio.TaskGroup() as tasks:
            writing, reading = tasks.create_task(self._write()), tasks.create_task(self._read())
            await self._handle_requests()
            has_disconnected = await reading
            if not has_disconnected:
                await self._publish_will()
            await self._uplink.flush()
            self._is_handling = False
            self._outbox.changed.set()
            await asyncio.wait([writing], timeout=LINGER_S)
            writing.cancel()

    # Reading.

    async def _read(self) -> bool:
        """Read all packets. Return whether the last one was a DISCONNECT."""
        try:
            while True:
                packet = await read_packet(self._connection)
                await self._fire(MQTTEvents.PACKET_RECEIVED, packet=packet, session=self._session)
                if packet.fixed_header.packet_type == kinds.DISCONNECT:
                    return True
                self._on_packet(packet)
        except EOFError:
            return False
        finally:
            self._is_reading = False
            self._connection.stop_timer()
            self._requests.put_nowait(None)

    def _on_packet(self, packet: MQTTPacket) -> None:
        match packet.fixed_header.packet_type:
            case kinds.PUBLISH | kinds.PUBREL | kinds.SUBSCRIBE | kinds.UNSUBSCRIBE:
                size_bytes = packet.fixed_header.remaining_length + _PACKET_BYTES
                self._requests.put_nowait((packet, size_bytes, self._connection.arrived_ns))
                self._requests_bytes += size_bytes
                if self._requests_bytes > _REQUESTS_BYTES:
                    self._connection.may_read.clear()
            case kinds.PUBACK:
                self._outbox.on_received(packet.packet_id, qos=1)
            case kinds.PUBREC:
                self._outbox.on_received(packet.packet_id, qos=2)
                self._reply(PubrelPacket.build(packet.packet_id))
            case kinds.PUBCOMP:
                self._outbox.on_completed(packet.packet_id)
            case kinds.PINGREQ:
                self._reply(PingRespPacket.build())

    # Requests.

    async def _handle_requests(self) -> None:
        while (request := await self._requests.get()) is not None:
            packet, size_bytes, arrived_ns = request
            packet_id = packet.variable_header.packet_id
            match packet.fixed_header.packet_type:
                case kinds.PUBLISH:
                    await self._on_publish(packet, arrived_ns)
                case kinds.PUBREL:
                    self._session.inflight_in.pop(packet_id, None)
                    await self._acknowledge(PubcompPacket.build(packet_id))
                case kinds.SUBSCRIBE:
                    await self._on_subscribe(packet_id, packet.payload.topics)
                case kinds.UNSUBSCRIBE:
                    await self._on_unsubscribe(packet_id, packet.payload.topics)
            self._requests_bytes -= size_bytes
            if self._requests_bytes <= _REQUESTS_BYTES // 2:
                self._connection.may_read.set()

    async def _on_publish(self, packet: MQTTPacket, arrived_ns: int) -> None:
        packet_id, qos, unreleased = packet.packet_id, packet.qos, self._session.inflight_in
        if qos < 2 or packet_id not in unreleased:
            await self._route(packet, arrived_ns)
        if qos == 1:
            await self._acknowledge(PubackPacket.build(packet_id))
        elif qos == 2:
            unreleased[packet_id] = IncomingApplicationMessage(packet_id, "", 2, b"", retain=False)
            await self._acknowledge(PubrecPacket.build(packet_id))

    async def _route(self, packet: MQTTPacket, arrived_ns: int) -> None:
        topic, payload, qos, retained = (
            packet.topic_name,
            packet.data,
            packet.qos,
            packet.retain_flag,
        )
        shown = IncomingApplicationMessage(packet.packet_id, topic, qos, payload, retained)
        shown.publish_packet = packet
        about = {"client_id": self._session.client_id, "message": shown}
        await self._fire(BrokerEvents.MESSAGE_RECEIVED, **about)
        if await self._may_publish(topic):
            await self._fire(BrokerEvents.MESSAGE_BROADCAST, **about)
            self._client.note_topic(topic)
            message = Message(topic, bytes(shown.data), qos, retained)
            await self._routing.publish(self._uplink, message, arrived_ns)

    async def _publish_will(self) -> None:
        session = self._session
        if session.will_flag and await self._may_publish(session.will_topic):
            payload, is_retained = bytes(session.will_message), bool(session.will_retain)
            will = Message(session.will_topic, payload, session.will_qos, is_retained)
            await self._routing.publish(self._uplink, will, time.monotonic_ns())

    async def _may_publish(self, topic: str) -> bool:
        if not topic or topic.startswith("$") or "#" in topic or "+" in topic:
            self._routing.count_invalid(topic)
            return False
        return await self._rights.may(self._session, Action.PUBLISH, topic)

    async def _on_subscribe(self, packet_id: int, filters: list[tuple[str, int]]) -> None:
        client_id, codes = self._session.client_id, []
        await self._uplink.flush()  # so that the retained values include its own
        self._outbox.hold(is_held=True)  # they follow the SUBACK
        for topic_filter, asked in filters:
            qos, code = min(asked, 2), packets.SUBACK_REFUSED
            if is_link_request(client_id, topic_filter):
                await self._tell_ports(self._connection, client_id)
            else:
                code = await self._broker.add_subscription((topic_filter, qos), self._session)
            if code != packets.SUBACK_REFUSED:
                await self._fire(
                    BrokerEvents.CLIENT_SUBSCRIBED, client_id=client_id, topic=topic_filter, qos=qos
                )
            codes.append(code)
        self._reply(SubackPacket.build(packet_id, codes))
        self._outbox.hold(is_held=False)

    async def _on_unsubscribe(self, packet_id: int, filters: list[str]) -> None:
        client_id = self._session.client_id
        for each in filters:
            self._routing.unsubscribe(self._client, each)
            await self._fire(BrokerEvents.CLIENT_UNSUBSCRIBED, client_id=client_id, topic=each)
        self._reply(UnsubackPacket.build(packet_id))

    # Writing.

    async def _acknowledge(self, packet: MQTTPacket) -> None:
        await self._uplink.when_taken(partial(self._reply, packet))

    def _reply(self, packet: MQTTPacket) -> None:
        self._replies.append(packet)
        self._outbox.changed.set()
        if len(self._replies) > _REPLIES_MAX:
            self._connection.abort("it does not read the replies to its packets")

    async def _write(self) -> None:
        """Write the replies, and the session's messages for as long as the client can acknowledge them."""
        while self._replies or self._is_handling:
            if self._replies:
                packet = self._replies.popleft()
            elif not self._is_reading or (packet := self._outbox.next_packet()) is None:
                self._outbox.changed.clear()
                await self._outbox.changed.wait()
                continue
            await packet.to_stream(self._connection)
            await self._fire(MQTTEvents.PACKET_SENT, packet=packet, session=self._session)
