"""A lightweight MQTT client for the commands that query a device or publish.

This client exists beside aiomqtt for two reasons. Importing it takes 4 ms instead of 27 ms (measured on a server), and
commands that scripts call in a loop pay that on every start. It also returns the reason code with which a broker
refuses a message, which paho hides at QoS 2 (PUBREC). Commands that print a stream of messages use aiomqtt
(`listening_client.py`).

The framing and the packet codecs are the broker's (`PacketConnection`). The bridges' `Client` adds nothing that a
command needs: it leaves packet ids and acknowledgements to its caller, and drops a broker after a few silent seconds.
"""

from __future__ import annotations

import asyncio
from collections import deque
from itertools import cycle
from typing import TYPE_CHECKING, Final, NamedTuple, Self, TypeVar

from flockmq_agent.contract.errors import NoDevice, NotAcceptedError
from flockmq_broker.api.errors import MalformedPacket
from flockmq_broker.api.mqtt import (
    FAILURE,
    KEEP_ALIVE_S,
    SUCCESS,
    PacketConnection,
    packets,
    read_connack,
    read_disconnect,
    read_puback,
    read_reason_string,
    read_suback,
    reason_text,
    take_block,
)
from flockmq_broker.api.runtime import HostLookup, time_limit

if TYPE_CHECKING:
    from collections.abc import Awaitable
    from types import TracebackType

    from flockmq.cli.connection.fleet_tls import BackboneTls, FleetTls

T = TypeVar("T")

HUNG_UP: Final = "it closes the connection"
"""The error text when the broker closes the connection without answering."""
ACKNOWLEDGED_S: Final = 30.0
"""Timeout for acknowledgements. An overloaded device stalls publishers for 10 s, then disconnects them
(`refused_stall_s`)."""
PACKET_BYTES_MAX: Final = 256 * 1024 * 1024
"""MQTT's maximum packet size. The world of a large fleet exceeds the size limit for clients' messages."""
MESSAGES_MAX: Final = 10_000
"""Maximum queued messages before further QoS 0 messages are dropped. The broker holds back messages of higher QoS,
since they are acknowledged only when the command reads them. The value is an estimate, not measured."""
NO_PROPERTIES: Final = b"\x00"
UNSUPPORTED_VERSION: Final = 132
_REFUSALS: Final = {1: UNSUPPORTED_VERSION, 2: 133, 3: 136, 4: 134, 5: 135}
"""Maps the CONNACK return codes of MQTT 3.1.1 to the equivalent reason codes of MQTT 5."""


class ConnectionEndedError(Exception):
    """The connection to the broker failed or was closed.

    Attributes:
        code: The MQTT 5 reason code with which the broker refused or closed the connection; 0 if it gave none.
        is_port_closed: Whether the host has answered that nothing listens on the port.
    """

    def __init__(self, text: str, code: int = 0, cause: BaseException | None = None) -> None:
        super().__init__(text)
        self.code = code
        self.is_port_closed = isinstance(cause, ConnectionRefusedError)


class Message(NamedTuple):
    """A received message."""

    topic: str
    payload: bytes
    retained: bool
    """Whether the message is a retained value published before the subscription."""


class DeviceClient(PacketConnection):
    """One connection to a broker. Use it as an asynchronous context manager.

    Args:
        host: The broker's host.
        port: The broker's port.
        identifier: The client id.
        mqtt5: Whether to use MQTT 5, which has reason codes.
        timeout: Connection timeout in seconds.
        tls: TLS context and certificate check; None for plain MQTT.
        username: The user name; None to connect anonymously.
        password: The user's password.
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
        self._lookup = HostLookup(host, port)
        self._timeout_s = timeout
        self._tls = tls
        self._mqtt5 = mqtt5
        secret = None if password is None else password.encode()
        self._connect_packet = packets.encode_connect(
            identifier, KEEP_ALIVE_S, mqtt5=mqtt5, username=username, password=secret
        )
        self._ids = cycle(range(1, 0x10000))
        self._answers: dict[int, asyncio.Future[int]] = {}
        """Pending acknowledgements by packet id; each future receives the broker's reason code."""
        self._messages: deque[tuple[Message, int]] = deque()
        """Received messages, each with the packet id to acknowledge (0 at QoS 0)."""
        self._arrived = asyncio.Event()
        self._writable = asyncio.Event()
        """Set while the transport accepts more data."""
        self._writable.set()
        self._loop = asyncio.get_running_loop()
        self._ping: asyncio.TimerHandle | None = None
        self._code = 0
        """The reason code with which the broker has refused or ended the connection."""
        self.closing_reason = ""
        """The reason string of the broker's DISCONNECT (MQTT 5 only)."""
        self.refusal = ""
        """The reason string of the last acknowledgement of a message (MQTT 5 only)."""

    async def __aenter__(self) -> Self:
        """Connect.

        Raises:
            ConnectionEndedError: The broker cannot be reached, or refuses the client.
        """
        context = None if self._tls is None else self._tls.context
        named = self._tls is not None and self._tls.sends_host
        try:
            async with time_limit(self._timeout_s):
                await self._lookup.connect(lambda: self, context, named=named)
                await self.ready
        except TimeoutError:
            self.abandon()
            raise ConnectionEndedError("Operation timed out") from None
        except (OSError, ValueError) as error:
            self.abandon()
            raise ConnectionEndedError(str(error), cause=error) from None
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
        """Flush pending data, and disconnect."""
        if self._ping is not None:
            self._ping.cancel()
        if error is not None and self.undelivered_bytes:
            self.abort()  # or an order that has timed out could still arrive after the command has exited
        elif self._transport is not None:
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
        """Publish a message. Return the broker's reason code, which is always 0 at QoS 0 and with MQTT 3.1.1.

        Args:
            topic: The topic.
            payload: The payload.
            qos: 0 to 2.
            retained: The retain flag.
            properties: Encoded MQTT 5 properties.
            timeout_s: Timeout for the acknowledgement.

        Raises:
            ConnectionEndedError: The connection has closed.
            NoDevice: The broker does not acknowledge the message.
        """
        if not self._writable.is_set():
            await self._until(self._writable.wait(), timeout_s)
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
        """Subscribe at QoS 1; retained values arrive first.

        Raises:
            NotAcceptedError: The broker refuses all filters.
            ConnectionEndedError: The connection has closed.
            NoDevice: The broker does not answer.
        """
        packet_id, filters = self._free_id(), [(topic_filter, 1) for topic_filter in topic_filters]
        self.write(packets.encode_subscribe(packet_id, filters, mqtt5=self._mqtt5))
        if await self._answer(packet_id, ACKNOWLEDGED_S) >= FAILURE:
            raise NotAcceptedError(
                f"the broker refuses to subscribe to {topic_filters[0]}, which this command needs; if a plugin or an "
                "ACL limits this client's topics, use an operator's --identity"
            )

    @property
    def messages(self) -> Self:
        """The messages of all subscriptions. Raises `ConnectionEndedError` when the connection has closed."""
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
        return next(packet_id for packet_id in self._ids if packet_id not in self._answers)

    async def _answer(self, packet_id: int, timeout_s: float) -> int:
        """Return the reason code with which the broker answers a packet."""
        self._answers[packet_id] = self._loop.create_future()
        try:
            return await self._until(self._answers[packet_id], timeout_s)
        finally:
            del self._answers[packet_id]

    async def _until(self, event: Awaitable[T], timeout_s: float | None) -> T:
        """Await an event that depends on the broker; raise if the connection closes or the timeout expires first."""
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

    def _ended(self) -> ConnectionEndedError:
        return ConnectionEndedError(reason_text(self._code) if self._code else HUNG_UP, self._code)

    # Protocol callbacks.

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Check the device's certificate, and send CONNECT."""
        super().connection_made(transport)
        if self._tls is not None:
            where = str(transport.get_extra_info("peername")[0])
            try:
                self._tls.check(transport.get_extra_info("peercert"), where)
            except ConnectionError as error:
                # Close only after the handshake's last message, or the device would count a failed handshake.
                self._loop.call_soon(self.fail, error)
                return
        self.write(self._connect_packet)

    def packet(self, kind: int, flags: int, body: bytes) -> None:
        """Handle a packet from the broker."""
        if not self.ready.done():
            self._code = self._read_connack(kind, body)
            self.ready.set_result(None)
        elif kind == packets.PUBLISH:
            self._on_publish(flags, body)
        elif kind in {packets.PUBACK, packets.PUBREC, packets.PUBCOMP}:
            packet_id, code = packets.parse_packet_id(body[:2]), SUCCESS
            if self._mqtt5:
                packet_id, code = read_puback(body)
                self.refusal = read_reason_string(body)
            if kind == packets.PUBREC and code < FAILURE:
                self.write(packets.encode_ack(packets.PUBREL, packet_id))
            else:
                self._on_answer(packet_id, code)
        elif kind == packets.SUBACK:
            best_code = min(read_suback(body, mqtt5=self._mqtt5), default=SUCCESS)
            self._on_answer(packets.parse_packet_id(body[:2]), best_code)
        elif kind == packets.DISCONNECT:
            self._code, self.closing_reason = read_disconnect(body)
            self.abort()

    def _on_answer(self, packet_id: int, code: int) -> None:
        if packet_id in self._answers and not self._answers[packet_id].done():
            self._answers[packet_id].set_result(code)

    def _on_publish(self, flags: int, body: bytes) -> None:
        """Queue a received message. Only MQTT's own size limit applies."""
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
        """Return the MQTT 5 reason code of a CONNACK; 0 if the broker accepts the client."""
        if kind != packets.CONNACK or len(body) < 2:
            raise MalformedPacket("an unexpected packet before CONNACK")
        if self._mqtt5 and len(body) > 2:
            return read_connack(body).reason_code
        if self._mqtt5:
            return UNSUPPORTED_VERSION  # a CONNACK of MQTT 3.1.1
        return _REFUSALS.get(body[1], FAILURE) if body[1] else SUCCESS

    def connection_lost(self, exc: Exception | None) -> None:
        """Record that the connection has closed, and why."""
        self._writable.set()
        self.lost(ConnectionError(str(exc) if exc is not None else HUNG_UP))

    def pause_writing(self) -> None:
        """Block `send` while the write buffer is full."""
        self._writable.clear()

    def resume_writing(self) -> None:
        """Unblock `send`."""
        self._writable.set()

    def _keep_alive(self) -> None:
        self.write(packets.PINGREQ_PACKET)
        self._ping = self._loop.call_later(KEEP_ALIVE_S / 2, self._keep_alive)
