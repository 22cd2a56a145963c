"""A connection that this device has dialled to a broker: receives whole MQTT packets, and sends bytes.

The subclasses decide what is sent: links, the bridges' `Client` and the commands' `DeviceClient`. This is not built on
paho, as aiomqtt is, because links, hubs and bridges need what a client library hides: when a PUBACK is sent, the
protocol level of CONNECT, how many bytes the kernel has not accepted, and one write for many messages.

On failure: anything that is not MQTT closes the connection, and `ready` has the reason.
"""

from __future__ import annotations

import abc
import asyncio
import socket
from typing import Final, cast

from flockmq_broker.base.errors import MalformedPacket
from flockmq_broker.base.runtime.aborting import abort, unacknowledged_bytes
from flockmq_broker.mqtt import packets
from flockmq_broker.mqtt.limits import PACKET_BYTES_MAX

KEEP_ALIVE_S: Final = 30
"""Sent in CONNECT, and enforced by the embedded broker. The mesh, hubs and bridges detect silence far earlier."""
UNSENT_LOW_BYTES: Final = 16 * 1024
UNSENT_HIGH_BYTES: Final = 32 * 1024
"""The write buffer's high watermark. It is well below what a node writes ahead, so the node is always notified when the
buffer drains."""


class PacketConnection(asyncio.Protocol, abc.ABC):
    """One dialled connection.

    Args:
        body_bytes_max: A packet with a longer body is malformed.
    """

    def __init__(self, body_bytes_max: int = PACKET_BYTES_MAX) -> None:
        self._parser = packets.PacketParser(body_bytes_max)
        self._transport: asyncio.Transport | None = None
        self._is_lost = False
        loop = asyncio.get_running_loop()
        self.ready: asyncio.Future[None] = loop.create_future()
        """Done when the connection can be used, or has failed with this error."""
        self.closed: asyncio.Future[None] = loop.create_future()

    @property
    def unsent_bytes(self) -> int:
        """Bytes that the kernel has not accepted yet."""
        return self._transport.get_write_buffer_size() if self._transport else 0

    @property
    def undelivered_bytes(self) -> int:
        """Bytes that the broker's machine has not acknowledged, those in the kernel included."""
        return self.unsent_bytes + unacknowledged_bytes(self._transport) if self._transport else 0

    def write(self, data: bytes) -> None:
        """Write whole packets."""
        if self._transport is not None and not self._transport.is_closing():
            self._transport.write(data)

    def abort(self) -> None:
        """Close at once. Bytes that have not arrived are lost, also those that the kernel holds."""
        # asyncio's `abort` raises AttributeError once `close` has sent the rest of the buffer and ended the connection.
        if self._transport is not None and not self._is_lost:
            abort(self._transport)

    def pause(self, *, paused: bool) -> None:
        """Stop or resume reading, so that the broker waits. Packets that were read before are still handled."""
        if self._transport is not None and not self._transport.is_closing():
            if paused:
                self._transport.pause_reading()
            else:
                self._transport.resume_reading()

    def abandon(self) -> None:
        """Close a connection that is no longer wanted."""
        self.abort()
        self.ready.cancel()  # may be cancelled already, by a time-out
        if not self.ready.cancelled():
            self.ready.exception()  # mark it as retrieved; the caller reports the reason

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Prepare the socket. Bytes may be written from now on."""
        # uvloop's transports have the same methods without inheriting from asyncio's.
        self._transport = transport = cast("asyncio.Transport", transport)
        transport.set_write_buffer_limits(high=UNSENT_HIGH_BYTES, low=UNSENT_LOW_BYTES)
        sock = transport.get_extra_info("socket")
        if sock is not None:
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

    def data_received(self, data: bytes) -> None:
        """Handle bytes from the broker."""
        self.take_packets(data)

    def take_packets(self, data: bytes = b"") -> None:
        """Handle the whole packets that have arrived, with `data` as the last bytes."""
        try:
            for kind, flags, body in self._parser.packets(data):
                self.packet(kind, flags, body)
        except MalformedPacket as error:
            self.on_malformed(error)

    def on_malformed(self, error: MalformedPacket) -> None:
        """Close the connection, since nothing after such a packet can be read."""
        self.fail(ConnectionError(f"it sent data that is not MQTT: {error}"))

    @abc.abstractmethod
    def packet(self, kind: int, flags: int, body: bytes) -> None:
        """Handle a packet. `MalformedPacket` closes the connection."""

    def fail(self, error: ConnectionError) -> None:
        """Close at once with this reason."""
        if not self.ready.done():
            self.ready.set_exception(error)
        self.abort()

    def lost(self, error: ConnectionError) -> None:
        """Complete `ready` and `closed`; call it at the end of each `connection_lost`."""
        self._is_lost = True
        if not self.ready.done():
            self.ready.set_exception(error)
        if not self.closed.done():
            self.closed.set_result(None)
