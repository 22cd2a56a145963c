"""A minimal Python broker that gives a message the same guarantees as a device does, and does nothing else.

The broker finds a topic's subscribers, assigns packet ids, and keeps each message until it is acknowledged. Between
brokers, frames are numbered and checksummed, so that none is forwarded twice, and each broker stores them before its
clients get them. The first broker syncs its file before it acknowledges. There are no wildcards, permissions, sessions,
limits or repairs.

It supports only the load of `bench.benchmarks.clients`.
"""

from __future__ import annotations

import asyncio
import os
import sys
import time
from functools import partial
from typing import Final, cast

from websockets import Subprotocol
from websockets.frames import Frame, Opcode
from websockets.http11 import Request
from websockets.server import ServerProtocol

from bench.bare.frames import FrameReader, encode_frame
from bench.bare.synced_file import SyncedFile
from bench.bare.variants import VARIANTS, Variant
from bench.common.role import BenchRole
from flockmq_broker.mqtt import packets

__all__ = ["BareBroker"]

POLL_S: Final = 0.02
"""How long a broker busy-polls after a message: across the load's pauses, but not while other systems are measured."""


class _Broker:
    """The state that the connections of one broker share."""

    def __init__(self, file: str) -> None:
        self.file = SyncedFile(file, Variant())
        self.subscribers: dict[str, list[_Client]] = {}
        self.next: asyncio.Transport | None = None
        """The next broker in the row."""
        self._frames = 0
        self._polls_until_s = 0.0

    def publish(self, messages: list[tuple[str, bytes, int]], encoded: bytes) -> None:
        """Publish a client's messages, whose packets are `encoded`. As on a device, they are stored last."""
        self._deliver(messages)
        self._frames += 1
        self._pass_on(encode_frame(self._frames, encoded))

    def on_frame(self, _: int, body: bytes, frame: bytes) -> None:
        """Handle a frame of the previous broker."""
        messages, at = [], 0
        while at < len(body):
            begins, ends = _body(body, at)
            messages.append(_message(body, at, begins, ends)[0])
            at = ends
        self._pass_on(frame)
        self._deliver(messages)

    def _pass_on(self, frame: bytes) -> None:
        """Send messages to the next broker, and store them."""
        if self.next is not None:
            self.next.write(frame)
            os.sched_yield()
        self.file.write(frame)
        if self.file.variant.polls:
            if not self._polls_until_s:
                asyncio.get_running_loop().call_soon(self._poll)
            self._polls_until_s = time.monotonic() + POLL_S

    def _poll(self) -> None:
        """Keep the event loop from sleeping, but yield the CPU to other programs."""
        if time.monotonic() < self._polls_until_s:
            os.sched_yield()
            asyncio.get_running_loop().call_soon(self._poll)
        else:
            self._polls_until_s = 0.0

    def _deliver(self, messages: list[tuple[str, bytes, int]]) -> None:
        """Send messages to their subscribers."""
        receivers: dict[_Client, list[bytes]] = {}
        for topic, payload, qos in messages:
            for client in self.subscribers.get(topic, ()):
                receivers.setdefault(client, []).append(client.packet(topic, payload, qos))
        for client, frames in receivers.items():
            client.transport.write(b"".join(frames))
        if receivers:
            os.sched_yield()


class _Client(asyncio.Protocol):
    """The connection of a client."""

    transport: asyncio.Transport

    def __init__(self, broker: _Broker) -> None:
        self._broker = broker
        self._rest = b""
        self._sent = 0
        self._unacknowledged: dict[int, bytes] = {}

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Keep the transport for answers."""
        # uvloop's transports have the interface of asyncio's but are no subclasses.
        self.transport = cast("asyncio.Transport", transport)

    def packet(self, topic: str, payload: bytes, qos: int) -> bytes:
        """Return a PUBLISH for this client, and keep it until it is acknowledged."""
        name, number = topic.encode(), b""
        if qos:
            self._sent = self._sent % 65_535 + 1
            number = self._sent.to_bytes(2, "big")
        body = b"".join((len(name).to_bytes(2, "big"), name, number, payload))
        packet = packets.fixed_header(0x30 | qos << 1, len(body)) + body
        if qos:
            self._unacknowledged[self._sent] = packet
        return packet

    def data_received(self, data: bytes) -> None:
        """Handle complete packets."""
        data = self._rest + data
        messages, published, answers = [], [], []
        at = 0
        while (span := _body(data, at))[1] <= len(data):
            begins, ends = span
            kind = data[at] >> 4
            if kind == packets.PUBLISH:
                message, number = _message(data, at, begins, ends)
                messages.append(message)
                published.append(data[at:ends])
                if message[2]:
                    answers.append(b"\x40\2" + number)
            elif kind == packets.PUBACK:
                del self._unacknowledged[int.from_bytes(data[begins:ends], "big")]
            elif kind == packets.CONNECT:
                answers.append(b"\x20\2\0\0")
            elif kind == packets.SUBSCRIBE:
                behind = begins + 4 + int.from_bytes(data[begins + 2 : begins + 4], "big")
                topic = data[begins + 4 : behind].decode()
                self._broker.subscribers.setdefault(topic, []).append(self)
                answers.append(b"\x90\3" + data[begins : begins + 2] + data[behind : behind + 1])
            elif kind == packets.PINGREQ:  # while other brokers are measured
                answers.append(packets.PINGRESP_PACKET)
            at = ends
        self._rest = data[at:]
        if messages:
            self._broker.publish(messages, b"".join(published))
            self._broker.file.sync(partial(self.transport.write, b"".join(answers)))
        elif answers:
            self.transport.write(b"".join(answers))

    def connection_lost(self, exc: Exception | None) -> None:  # noqa: ARG002 - asyncio's name
        """Remove the subscriptions."""
        for clients in self._broker.subscribers.values():
            if self in clients:
                clients.remove(self)


def _body(data: bytes, at: int) -> tuple[int, int]:
    """Return the start and end of the body of the packet at `at`; past the data if its header is incomplete."""
    length, shift = 0, 0
    for index in range(at + 1, len(data)):
        length |= (data[index] & 127) << shift
        if data[index] < 128:
            return index + 1, index + 1 + length
        shift += 7
    return len(data) + 1, len(data) + 1


def _message(data: bytes, at: int, begins: int, ends: int) -> tuple[tuple[str, bytes, int], bytes]:
    """Return the topic, payload and QoS of a PUBLISH, and its packet id."""
    behind = begins + 2 + int.from_bytes(data[begins : begins + 2], "big")
    topic, qos = data[begins + 2 : behind].decode(), data[at] >> 1 & 3
    if "+" in topic or "#" in topic or "\0" in topic:
        sys.exit("an invalid topic")
    number = data[behind : behind + 2] if qos else b""
    return (topic, data[behind + len(number) : ends], qos), number


class _WebSocket(asyncio.Protocol):
    """A WebSocket, which is the transport of a `_Client`."""

    def __init__(self, client: _Client) -> None:
        self._client = client
        self._protocol = ServerProtocol(subprotocols=[Subprotocol("mqtt")])

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Keep the underlying TCP transport."""
        self._transport = cast("asyncio.Transport", transport)
        self._client.connection_made(cast("asyncio.Transport", self))

    def data_received(self, data: bytes) -> None:
        """Answer the handshake, and pass data on."""
        self._protocol.receive_data(data)
        received = []
        for event in self._protocol.events_received():
            if isinstance(event, Request):
                self._protocol.send_response(self._protocol.accept(event))
            elif isinstance(event, Frame) and event.opcode is Opcode.BINARY:
                received.append(bytes(event.data))
        self._send()
        self._client.data_received(b"".join(received))

    def write(self, data: bytes) -> None:
        """Send a message."""
        self._protocol.send_binary(data)
        self._send()

    def _send(self) -> None:
        self._transport.write(b"".join(self._protocol.data_to_send()))

    def connection_lost(self, exc: Exception | None) -> None:
        """Remove the connection."""
        self._client.connection_lost(exc)


class BareBroker(BenchRole):
    """The listening broker."""

    async def open(self, *, file: str, to: int = 0) -> list[int]:
        """Start; return the ports for clients, for WebSockets and for the previous broker. Links to the port `to`."""
        broker = self._broker = _Broker(file)
        loop = asyncio.get_running_loop()
        if to:
            link, _ = await loop.create_connection(asyncio.Protocol, "127.0.0.1", to)
            broker.next = link
        self._servers = [
            await loop.create_server(protocol, "127.0.0.1", 0)
            for protocol in (
                lambda: _Client(broker),
                lambda: _WebSocket(_Client(broker)),
                lambda: FrameReader(broker.on_frame),
            )
        ]
        return [server.sockets[0].getsockname()[1] for server in self._servers]

    async def choose(self, *, variant: str) -> None:
        """Switch to one of VARIANTS."""
        self._broker.file.variant = VARIANTS[variant]
