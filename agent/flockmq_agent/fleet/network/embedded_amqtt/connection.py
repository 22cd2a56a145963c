"""`Connection`: splits a client's stream into packets, and adds the limits that amqtt lacks.

Decides: where a packet ends, how long it may have waited, and when the client is closed. amqtt itself decodes straight
from the socket, so that after an invalid packet it takes a payload for further packets.

Assumes: all calls come from amqtt's thread, and one task writes at a time. On failure: the socket is aborted, and the
stream ends as that of a lost connection.
"""

from __future__ import annotations

import asyncio
import time
from collections import deque
from contextlib import suppress
from typing import Any, Final

from amqtt.adapters import ReaderAdapter, WriterAdapter
from amqtt.mqtt.packet import MQTTFixedHeader
from websockets import ConnectionClosed

from flockmq_agent.fleet.network.embedded_amqtt.streams import keep_data_on_loss
from flockmq_broker.api.mqtt import MIB
from flockmq_broker.api.node import enable_keepalive, unread_bytes
from flockmq_broker.api.runtime import CATCH_UP_DIVISOR, get_logger

__all__ = ["CONNECT_S", "LINGER_S", "Connection", "LoopWatch"]

logger = get_logger(__name__)

_PACKET_BYTES_MAX: Final = 256 * MIB - 1
"""MQTT's own limit, since stock amqtt has no other. It holds three copies of a packet while reading."""
CONNECT_S: Final = 60.0
"""Time from connecting to being served, as for the node's own clients."""
_KEEP_ALIVE_FACTOR: Final = 1.5  # MQTT 3.1.1, 3.1.2.10
_GRACE_S: Final = 0.2
"""Time to read what a seemingly silent client has sent while this thread was blocked."""
LINGER_S: Final = 2.0
"""How long a closing connection waits for its client to read the rest."""
_READ_BYTES: Final = 4096
"""Each such part of a packet counts for the keep-alive, so that a long message may cross a slow radio."""
_LENGTH_BITS_MAX: Final = 28  # MQTT 3.1.1, 2.2.3
_TICK_S: Final = 0.01
"""Resolution of `LoopWatch`. A message seems older by up to twice this time."""


class LoopWatch:
    """Knows a time at which the event loop had read its sockets. It runs only while there are clients."""

    def __init__(self) -> None:
        self._ticks_ns = deque([0, 0], maxlen=2)
        self._is_ticking = False
        self.users = 0

    def start(self) -> None:
        """Add a user. To leave, decrease `users`."""
        self.users += 1
        if not self._is_ticking:
            self._tick()

    @property
    def polled_ns(self) -> int:
        """The last tick but one. The last may have come between the reading of a socket and its reader's turn."""
        return self._ticks_ns[0]

    def _tick(self) -> None:
        self._ticks_ns.append(time.monotonic_ns())
        self._is_ticking = self.users > 0
        if self._is_ticking:
            asyncio.get_running_loop().call_later(_TICK_S, self._tick)


class Connection(WriterAdapter):  # type: ignore[misc]  # amqtt ships no types, so its base is Any
    """One client's connection."""

    def __init__(self, reader: ReaderAdapter, writer: WriterAdapter, watch: LoopWatch) -> None:
        self.name = "a client without a name"
        self.fault = ""
        """Why the broker has closed the connection, if the client was at fault."""
        self.has_ended = asyncio.Event()
        """Set once all that the client has sent is handled."""
        self._heard_s = time.monotonic()
        self.may_read = asyncio.Event()
        self.may_read.set()
        self._reader, self._writer, self._watch = reader, writer, watch
        # A transport forgets these when it is lost, which may be before its CONNECT is read.
        self._peer, self._tls = writer.get_peer_info(), writer.get_ssl_info()
        stream = getattr(writer, "_writer", None) or getattr(writer, "_protocol", None)
        self._transport: asyncio.Transport | None = getattr(stream, "transport", None)
        """None at an external listener."""
        if self._transport is not None and not self._transport.is_closing():
            keep_data_on_loss(self._transport)
        self._loop = asyncio.get_running_loop()
        self._timer = self._loop.call_later(CONNECT_S, self.abort, "it has not logged in in time")
        self._silence_max_s = 0.0
        self.arrived_ns = time.monotonic_ns()
        """The earliest monotonic time at which the packet that was read last may have arrived."""
        self._caught_up_ns = 0
        self._is_reading = self._is_probing = self._is_drained = False
        watch.start()

    def start_keep_alive(self, keep_alive_s: int) -> None:
        """Close the connection once the client is silent for too long. Without a keep-alive, TCP probes it."""
        self._timer.cancel()
        self._silence_max_s = keep_alive_s * _KEEP_ALIVE_FACTOR
        if keep_alive_s:
            self._check_alive(is_suspect=False)
        elif self._transport is not None:
            enable_keepalive(self._transport)

    def stop_timer(self) -> None:
        """Expect nothing more from the client."""
        self._timer.cancel()

    def _check_alive(self, is_suspect: bool) -> None:  # noqa: FBT001 - the callback is called by position
        if not self.may_read.is_set():
            self._heard_s = time.monotonic()
        left_s = self._heard_s + self._silence_max_s - time.monotonic()
        if left_s <= 0 and is_suspect:
            self.abort("it was silent for longer than its keep-alive allows")
        else:
            delay_s = max(left_s, _GRACE_S)
            self._timer = self._loop.call_later(delay_s, self._check_alive, left_s <= 0)

    def abort(self, fault: str = "") -> None:
        """Close at once. What has arrived can still be read, unless the client is at fault."""
        if fault and not self.fault:
            self.fault = fault
            logger.warning("amqtt disconnects %s: %s", self.name, fault)
        if self._transport is None:
            self._reader.feed_eof()
        else:
            with suppress(AttributeError):  # Python 3.11 cannot abort TLS that was closed twice
                self._transport.abort()

    def release(self) -> None:
        """Free everything, once the broker is done with the connection."""
        self.abort()
        self._timer.cancel()
        self._watch.users -= 1
        self.has_ended.set()

    async def read_packet(
        self, bytes_max: int = _PACKET_BYTES_MAX
    ) -> tuple[MQTTFixedHeader, bytes]:
        """Return the fixed header and the body of the next packet. Raises EOFError if none follows."""
        first, digit = await self._read_start()
        length, bits = digit & 0x7F, 7
        while digit & 0x80 and bits < _LENGTH_BITS_MAX:
            (digit,) = await self._read(1)
            length, bits = length | (digit & 0x7F) << bits, bits + 7
        if digit & 0x80 or length > bytes_max:
            self.abort(f"it sends a packet of more than {bytes_max} bytes")
            raise EOFError
        parts = [
            await self._read(min(left, _READ_BYTES)) for left in range(length, 0, -_READ_BYTES)
        ]
        return MQTTFixedHeader(first >> 4, first & 0x0F, length), b"".join(parts)

    async def _read_start(self) -> bytes:
        """Read the first two bytes of a packet, and estimate when they arrived."""
        await self.may_read.wait()
        self._is_reading = True
        if not self._is_probing:
            self._is_probing = True
            self._loop.call_soon(self._probe)
        start = await self._read(2)
        if self._is_drained and time.monotonic_ns() >= self._caught_up_ns:
            self.arrived_ns, self._caught_up_ns = max(self.arrived_ns, self._watch.polled_ns), 0
        self._is_reading = self._is_drained = False
        return start

    async def _read(self, count: int) -> bytes:
        try:
            data: bytes = await self._reader.read(count)
        except OSError:
            raise EOFError from None
        if len(data) < count or self.fault:
            raise EOFError
        self._heard_s = time.monotonic()
        return data

    def _probe(self) -> None:
        """Note if nothing waits in the socket. Until the client has caught up, all data is as old as its backlog."""
        self._is_probing = False
        if self._is_reading and not (self._transport and unread_bytes(self._transport)):
            self._is_drained, now_ns = True, time.monotonic_ns()
            # More may wait in the client's own buffers.
            catch_up_ns = (now_ns - self.arrived_ns) // CATCH_UP_DIVISOR
            self._caught_up_ns = self._caught_up_ns or now_ns + catch_up_ns

    # amqtt's interface of a writer.

    def write(self, data: bytes) -> None:
        """Write, unless the connection is closing."""
        if self._transport is None or not self._transport.is_closing():
            self._writer.write(data)

    async def drain(self) -> None:
        """Wait until the socket takes more. A lost connection is left to the reader, which may have data left."""
        with suppress(OSError, ConnectionClosed):
            await self._writer.drain()

    async def close(self) -> None:
        """Close once everything is sent, or after `LINGER_S`."""
        with suppress(
            OSError, RuntimeError
        ):  # including TimeoutError, and a transport that is closed
            async with asyncio.timeout(LINGER_S):
                await self._writer.close()
        self.abort()

    def get_peer_info(self) -> Any:
        """Return the client's address and port."""
        return self._peer

    @property
    def own_host(self) -> str:
        """The address at which the client has reached this machine; empty if it is unknown."""
        address = self._transport and self._transport.get_extra_info("sockname")
        return address[0] if address else ""

    def get_ssl_info(self) -> Any:
        """Return the TLS connection, if there is one."""
        return self._tls
