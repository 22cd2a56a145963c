"""The MQTT client of the commands.

It is loaded in a tenth of the time of aiomqtt, and returns the reason code with which a broker refuses a message. Paho
hides that of a message at QoS 2 (PUBREC).
"""

from __future__ import annotations

import asyncio
from collections import deque
from itertools import cycle
from typing import TYPE_CHECKING, Final, NamedTuple, Self, TypeVar

from flockmq.agent.errors import NoDevice
from flockmq.broker.errors import MalformedPacket
from flockmq.broker.mqtt import packets
from flockmq.broker.mqtt.client.answers import (
    read_connack,
    read_disconnect,
    read_puback,
    read_suback,
)
from flockmq.broker.mqtt.client.packet_connection import PacketConnection
from flockmq.broker.mqtt.properties import split_properties, take_block
from flockmq.broker.mqtt.reason_codes import SUCCESS
from flockmq.broker.mqtt.reason_texts import FAILURE, reason_text
from flockmq.broker.runtime.host_lookup import Lookup

if TYPE_CHECKING:
    from collections.abc import Awaitable, Sequence
    from types import TracebackType

    from flockmq.agent.cli.fleet_tls import BackboneTls, FleetTls

__all__ = ["HUNG_UP", "ConnectionEnded", "DeviceClient", "Message"]

T = TypeVar("T")

HUNG_UP: Final = "it closes the connection"
"""Why there is no connection if the broker ends it before it answers."""
ACKNOWLEDGED_S: Final = 30.0
"""A device that is full lets publishers wait for 10 s, then disconnects them (`refused_stall_s`)."""
PACKET_BYTES_MAX: Final = 256 * 1024 * 1024
"""The longest packet of MQTT. What a device knows of a large fleet is longer than messages of its clients may be."""
MESSAGES_MAX: Final = 10_000
"""Messages at QoS 0 that wait for the command; later ones are lost. The broker waits with others, since they are only
acknowledged when the command takes them. Guess."""
KEEP_ALIVE_S: Final = 60
"""As Mosquitto's clients. A command whose output nobody reads for half as long again is disconnected."""
PINGS_MAX: Final = 3
"""A broker that has sent nothing during so many, two a minute, is gone."""
_ONLY_IF_NEW, _NO_RETAINED = 1 << 4, 2 << 4
"""Retain handling in the options of a subscription (MQTT 5, 3.8.3.1)."""
NO_PROPERTIES: Final = b"\x00"
UNSUPPORTED_VERSION: Final = 132
_REFUSALS: Final = {1: UNSUPPORTED_VERSION, 2: 133, 3: 136, 4: 134, 5: 135}
"""By return code of a CONNACK of MQTT 3.1.1: the reason code of MQTT 5 for the same."""


class ConnectionEnded(Exception):
    """There is no connection to the broker, or no longer.

    Attributes:
        code: The reason code of MQTT 5 with which the broker has refused or ended it; 0 without one.
    """

    def __init__(self, text: str, code: int = 0) -> None:
        super().__init__(text)
        self.code = code


class Message(NamedTuple):
    """A received message."""

    topic: str
    payload: bytes
    retained: bool
    """Whether it is a value from before the subscription."""
    qos: int = 0
    properties: bytes = b""
    """Those of MQTT 5, encoded, without their length."""
    packet_id: int = 0


class DeviceClient(PacketConnection):
    """One connection to a broker. Use it as an asynchronous context manager.

    Args:
        host: The broker's host.
        port: Its port.
        identifier: The client id.
        mqtt5: Whether to use MQTT 5, which gives reasons.
        timeout: Seconds for the connection.
        tls: What the device's certificate must satisfy; None for plain MQTT.
        username: The login; None without one.
        password: Its password.
        kept_s: How long the broker keeps the session; None: not at all. The caller must `acknowledge` its messages.
        streams: Whether the caller takes all messages, so none is lost: the broker has to wait instead.
    """

    def __init__(
        self,
        host: str,
        port: int,
        *,
        identifier: str,
        mqtt5: bool,
        timeout: float,
        tls: FleetTls | BackboneTls | None,
        username: str | None,
        password: str | None,
        kept_s: int | None = None,
        streams: bool = False,
    ) -> None:
        super().__init__(PACKET_BYTES_MAX)
        self._lookup = Lookup(host, port)
        self._timeout_s = timeout
        self._tls = tls
        self._mqtt5 = mqtt5
        self._is_kept = kept_s is not None
        self._streams = streams
        secret = None if password is None else password.encode()
        self._connect_packet = packets.encode_connect(
            identifier,
            KEEP_ALIVE_S,
            mqtt5=mqtt5,
            clean_session=kept_s is None,
            session_expiry_s=kept_s or 0,
            username=username,
            password=secret,
        )
        self._ids = cycle(range(1, 0x10000))
        self._answers: dict[int, asyncio.Future[bytes]] = {}
        """By packet id: the broker's reason codes."""
        self._messages: deque[Message] = deque()
        self._arrived = asyncio.Event()
        self._room = asyncio.Event()
        """Whether the connection accepts more."""
        self._room.set()
        self._loop = asyncio.get_running_loop()
        self._ping: asyncio.TimerHandle | None = None
        self._pings = 0
        """Since the broker last sent anything."""
        self._code = 0
        """The reason code with which the broker has refused or ended the connection."""
        self.closing_reason = ""
        """The text with which it did so, if it uses MQTT 5."""

    async def __aenter__(self) -> Self:
        """Connect.

        Raises:
            ConnectionEnded: The broker cannot be reached, or refuses the client.
        """
        context = None if self._tls is None else self._tls.context
        try:
            async with asyncio.timeout(self._timeout_s):
                await self._lookup.connect(lambda: self, context)
                await self.ready
        except TimeoutError:
            self.abandon()
            raise ConnectionEnded("Operation timed out") from None
        except (OSError, ValueError) as error:
            self.abandon()
            raise ConnectionEnded(str(error)) from None
        except BaseException:
            self.abandon()
            raise
        if self._code:
            self.abort()
            raise self._ended()
        self._keep_alive()
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        """Disconnect when everything is sent."""
        if self._ping is not None:
            self._ping.cancel()
        if self._transport is not None:
            self.write(packets.DISCONNECT_PACKET)
            self._transport.close()
            await asyncio.wait([self.closed], timeout=self._timeout_s)
            self.abort()

    async def send(
        self,
        topic: str,
        payload: bytes,
        qos: int,
        *,
        retained: bool,
        properties: bytes = NO_PROPERTIES,
        timeout_s: float = ACKNOWLEDGED_S,
    ) -> int:
        """Publish a message. Returns the broker's reason code; always 0 at QoS 0, and before MQTT 5.

        Args:
            topic: The topic.
            payload: The payload.
            qos: 0 to 2.
            retained: Whether it is retained.
            properties: Those of MQTT 5, encoded.
            timeout_s: How long the broker may take.

        Raises:
            ConnectionEnded: The connection has closed.
            NoDevice: The broker does not acknowledge the message.
        """
        if not self._room.is_set():
            await self._until(self._room.wait(), timeout_s)
        if self.closed.done():
            raise self._ended()
        packet_id = self._free_id() if qos else 0
        field, flags = packets.string_field(topic), qos << 1 | retained
        block = properties if self._mqtt5 else b""
        self.write(packets.publish_frame(flags, field, payload, packet_id, block))
        return (await self._answer(packet_id, timeout_s))[0] if qos else SUCCESS

    async def publish(
        self, topic: str, payload: bytes, *, retained: bool = False, timeout_s: float | None = None
    ) -> None:
        """Publish a message at QoS 1, and wait until the broker has acknowledged it; see `send`."""
        timeout_s = timeout_s or ACKNOWLEDGED_S
        await self.send(topic, payload, 1, retained=retained, timeout_s=timeout_s)

    async def subscribe(self, *topic_filters: str) -> None:
        """Subscribe at QoS 1; retained values arrive first. Raises as `send`."""
        await self.subscribe_all(topic_filters, 1)

    async def subscribe_all(
        self,
        topic_filters: Sequence[str],
        qos: int,
        *,
        as_published: bool = False,
        live_only: bool = False,
    ) -> str:
        """Subscribe. Returns the first filter that the broker refuses, with its reason; empty if there is none.

        Args:
            topic_filters: What to subscribe to.
            qos: The highest QoS of the messages.
            as_published: Get the retained flag as it was published, not only on values from before the subscription.
                MQTT 3.1.1 does not offer that.
            live_only: Do not get values from before the subscription. MQTT 3.1.1 does not offer that either, and sends
                them again to a kept session.
        """
        packet_id, mqtt5 = self._free_id(), self._mqtt5
        handling = _NO_RETAINED if live_only else _ONLY_IF_NEW if self._is_kept else 0
        filters = [(each, qos | handling if mqtt5 else qos) for each in topic_filters]
        self.write(
            packets.encode_subscribe(
                packet_id, filters, mqtt5=mqtt5, retain_as_published=as_published
            )
        )
        codes = await self._answer(packet_id, ACKNOWLEDGED_S)
        for topic_filter, code in zip(topic_filters, codes, strict=False):
            if code >= FAILURE:
                return f"{topic_filter}: {reason_text(code)}"
        return ""

    async def unsubscribe(self, topic_filters: Sequence[str]) -> None:
        """Remove filters from the session. Raises as `send`."""
        packet_id = self._free_id()
        self.write(packets.encode_unsubscribe(packet_id, topic_filters, mqtt5=self._mqtt5))
        await self._answer(packet_id, ACKNOWLEDGED_S)

    @property
    def messages(self) -> Self:
        """The messages of all subscriptions. Raises `ConnectionEnded` when the connection has closed."""
        return self

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Message:
        while not self._messages:
            self.pause(paused=False)
            self._arrived.clear()
            await self._until(self._arrived.wait(), None)
        message = self._messages.popleft()
        if not self._is_kept:
            self._acknowledge(message)
        return message

    def acknowledge(self, message: Message) -> None:
        """Acknowledge a message of a kept session, which the broker keeps until then; others need no call."""
        if self._is_kept:
            self._acknowledge(message)

    def _acknowledge(self, message: Message) -> None:
        if message.qos:
            kind = packets.PUBACK if message.qos == 1 else packets.PUBREC
            self.write(packets.encode_ack(kind, message.packet_id))

    def _free_id(self) -> int:
        return next(each for each in self._ids if each not in self._answers)

    async def _answer(self, packet_id: int, timeout_s: float) -> bytes:
        """Return the reason codes with which the broker answers a packet."""
        self._answers[packet_id] = self._loop.create_future()
        self.pause(paused=False)
        try:
            return await self._until(self._answers[packet_id], timeout_s)
        finally:
            del self._answers[packet_id]

    async def _until(self, event: Awaitable[T], timeout_s: float | None) -> T:
        """Return the result of an event for which the broker lets this client wait."""
        waiting = asyncio.ensure_future(event)
        try:
            await asyncio.wait(
                (waiting, self.closed), timeout=timeout_s, return_when=asyncio.FIRST_COMPLETED
            )
            if waiting.done():
                return waiting.result()
        finally:
            waiting.cancel()
        if self.closed.done():
            raise self._ended()
        raise NoDevice(
            f"the broker has not acknowledged a message for {timeout_s:.0f} s; is the device overloaded?"
        )

    def _ended(self) -> ConnectionEnded:
        return ConnectionEnded(reason_text(self._code) if self._code else HUNG_UP, self._code)

    # Called by the connection.

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Check which device this is, and send CONNECT."""
        super().connection_made(transport)
        if self._tls is not None:
            where = str(transport.get_extra_info("peername")[0])
            try:
                self._tls.check(transport.get_extra_info("peercert"), where)
            except ConnectionError as error:
                # After the handshake's last message, or the device would count a broken one.
                self._loop.call_soon(self.fail, error)
                return
        self.write(self._connect_packet)

    def packet(self, kind: int, flags: int, body: bytes) -> None:
        """Handle what the broker sends."""
        self._pings = 0
        if not self.ready.done():
            self._code = self._read_connack(kind, body)
            self.ready.set_result(None)
        elif kind == packets.PUBLISH:
            self._on_publish(flags, body)
        elif kind in {packets.PUBACK, packets.PUBREC, packets.PUBCOMP}:
            packet_id, code = packets.parse_packet_id(body[:2]), SUCCESS
            if self._mqtt5:
                packet_id, code = read_puback(body)
            if kind == packets.PUBREC and code < FAILURE:
                self.write(packets.encode_ack(packets.PUBREL, packet_id))
            else:
                self._on_answer(packet_id, bytes((code,)))
        elif kind == packets.PUBREL:
            self.write(packets.encode_ack(packets.PUBCOMP, packets.parse_packet_id(body[:2])))
        elif kind in {packets.SUBACK, packets.UNSUBACK}:
            self._on_answer(packets.parse_packet_id(body[:2]), read_suback(body, mqtt5=self._mqtt5))
        elif kind == packets.DISCONNECT:
            self._code, self.closing_reason = read_disconnect(body)
            self.abort()

    def _on_answer(self, packet_id: int, codes: bytes) -> None:
        if packet_id in self._answers and not self._answers[packet_id].done():
            self._answers[packet_id].set_result(codes)

    def _on_publish(self, flags: int, body: bytes) -> None:
        """Queue a message. Its length has no other limit than that of MQTT."""
        start = 2 + int.from_bytes(body[:2], "big")
        topic, qos = body[2:start].decode(errors="replace"), flags >> 1 & 3
        packet_id, block = 0, b""
        if qos:
            packet_id, start = packets.parse_packet_id(body[start : start + 2]), start + 2
        if self._mqtt5:
            block, start = take_block(body, start)
            split_properties(block)  # raises here what it would raise in the command
        is_full = len(self._messages) >= MESSAGES_MAX
        if qos or self._streams or not is_full:
            self._messages.append(
                Message(topic, body[start:], bool(flags & 1), qos, block, packet_id)
            )
            self._arrived.set()
        if is_full and self._streams and not self._answers:
            self.pause(paused=True)

    def _read_connack(self, kind: int, body: bytes) -> int:
        """Return the reason code of MQTT 5 with which the broker refuses the client; 0 if it does not."""
        if kind != packets.CONNACK or len(body) < 2:
            raise MalformedPacket("another packet before CONNACK")
        if self._mqtt5 and len(body) > 2:
            return read_connack(body).reason_code
        if self._mqtt5:
            return UNSUPPORTED_VERSION  # a CONNACK of MQTT 3.1.1
        return _REFUSALS.get(body[1], FAILURE) if body[1] else SUCCESS

    def connection_lost(self, exc: Exception | None) -> None:
        """Note that the connection has closed, and why."""
        self._room.set()
        self.lost(ConnectionError(str(exc) if exc is not None else HUNG_UP))

    def pause_writing(self) -> None:
        """Let `send` wait."""
        self._room.clear()

    def resume_writing(self) -> None:
        """Let `send` continue."""
        self._room.set()

    def _keep_alive(self) -> None:
        if self._pings == PINGS_MAX and not self._messages:  # else its answers may be unread
            self.abort()
            return
        self._pings = min(self._pings + 1, PINGS_MAX)
        self.write(packets.PINGREQ_PACKET)
        self._ping = self._loop.call_later(KEEP_ALIVE_S / 2, self._keep_alive)
