"""The MQTT client of the commands that ask a device, or publish.

It is loaded in a tenth of the time of aiomqtt, and returns the reason code with which a broker refuses a message. Paho
hides that of a message at QoS 2 (PUBREC). Commands that print a stream of messages use aiomqtt (`listening_client.py`).
"""

from __future__ import annotations

import asyncio
from collections import deque
from itertools import cycle
from typing import TYPE_CHECKING, Final, NamedTuple, Self, TypeVar

from flockmq_agent.contract.errors import NoDevice
from flockmq_broker.base.errors import MalformedPacket
from flockmq_broker.base.runtime.host_lookup import Lookup
from flockmq_broker.mqtt import packets
from flockmq_broker.mqtt.broker_packets import read_connack, read_disconnect, read_puback
from flockmq_broker.mqtt.packet_connection import KEEP_ALIVE_S, PacketConnection
from flockmq_broker.mqtt.properties import take_block
from flockmq_broker.mqtt.reason_codes import SUCCESS
from flockmq_broker.mqtt.reason_texts import FAILURE, reason_text

if TYPE_CHECKING:
    from collections.abc import Awaitable
    from types import TracebackType

    from flockmq_agent.cli.connection.fleet_tls import BackboneTls, FleetTls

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
    ) -> None:
        super().__init__(PACKET_BYTES_MAX)
        self._lookup = Lookup(host, port)
        self._timeout_s = timeout
        self._tls = tls
        self._mqtt5 = mqtt5
        secret = None if password is None else password.encode()
        self._connect_packet = packets.encode_connect(
            identifier, KEEP_ALIVE_S, mqtt5=mqtt5, username=username, password=secret
        )
        self._ids = cycle(range(1, 0x10000))
        self._answers: dict[int, asyncio.Future[int]] = {}
        """By packet id: the broker's reason code."""
        self._messages: deque[tuple[Message, int]] = deque()
        """What has arrived, each with the packet id to acknowledge; 0 for none."""
        self._arrived = asyncio.Event()
        self._room = asyncio.Event()
        """Whether the connection accepts more."""
        self._room.set()
        self._loop = asyncio.get_running_loop()
        self._ping: asyncio.TimerHandle | None = None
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
        return await self._answer(packet_id, timeout_s) if qos else SUCCESS

    async def publish(
        self, topic: str, payload: bytes, *, retained: bool = False, timeout_s: float | None = None
    ) -> None:
        """Publish a message at QoS 1, and wait until the broker has acknowledged it; see `send`."""
        timeout_s = timeout_s or ACKNOWLEDGED_S
        await self.send(topic, payload, 1, retained=retained, timeout_s=timeout_s)

    async def subscribe(self, *topic_filters: str) -> None:
        """Subscribe at QoS 1; retained values arrive first. Raises as `send`."""
        packet_id, filters = self._free_id(), [(each, 1) for each in topic_filters]
        self.write(packets.encode_subscribe(packet_id, filters, mqtt5=self._mqtt5))
        await self._answer(packet_id, ACKNOWLEDGED_S)

    @property
    def messages(self) -> Self:
        """The messages of all subscriptions. Raises `ConnectionEnded` when the connection has closed."""
        return self

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Message:
        while not self._messages:
            self._arrived.clear()
            await self._until(self._arrived.wait(), None)
        message, packet_id = self._messages.popleft()
        if packet_id:
            self.write(packets.encode_ack(packets.PUBACK, packet_id))
        return message

    def _free_id(self) -> int:
        return next(each for each in self._ids if each not in self._answers)

    async def _answer(self, packet_id: int, timeout_s: float) -> int:
        """Return the reason code with which the broker answers a packet."""
        self._answers[packet_id] = self._loop.create_future()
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
                self._on_answer(packet_id, code)
        elif kind == packets.SUBACK:
            self._on_answer(packets.parse_packet_id(body[:2]), SUCCESS)
        elif kind == packets.DISCONNECT:
            self._code, self.closing_reason = read_disconnect(body)
            self.abort()

    def _on_answer(self, packet_id: int, code: int) -> None:
        if packet_id in self._answers and not self._answers[packet_id].done():
            self._answers[packet_id].set_result(code)

    def _on_publish(self, flags: int, body: bytes) -> None:
        """Queue a message. Its length has no other limit than that of MQTT."""
        start = 2 + int.from_bytes(body[:2], "big")
        topic, packet_id = body[2:start], 0
        if flags & 0x06:
            packet_id, start = packets.parse_packet_id(body[start : start + 2]), start + 2
        if self._mqtt5:
            _, start = take_block(body, start)
        if packet_id or len(self._messages) < MESSAGES_MAX:
            message = Message(topic.decode(errors="replace"), body[start:], bool(flags & 1))
            self._messages.append((message, packet_id))
            self._arrived.set()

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
        self.write(packets.PINGREQ_PACKET)
        self._ping = self._loop.call_later(KEEP_ALIVE_S / 2, self._keep_alive)
