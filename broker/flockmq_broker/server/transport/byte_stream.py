"""Reads and writes the bytes of a connection, splits them into packets, and closes it.

Decides: when reading pauses and resumes, how long a peer may be silent, and what happens to one that does not read.

Assumes: a transport like asyncio's, which calls back from one event loop. On failure: a malformed packet closes the
connection and is counted. An exception from a handler is a defect; asyncio reports it and closes this connection alone.

Why not amqtt's stream adapters: they await every field of every packet, continue after a malformed one, and never
enforce keep-alive.
"""

import abc
import asyncio
from collections.abc import Callable
from typing import Final, cast

from flockmq_broker.base.errors import MalformedPacket
from flockmq_broker.base.logs import get_logger
from flockmq_broker.base.runtime.aborting import abort
from flockmq_broker.base.runtime.quickack import acknowledge_now, descriptor_of
from flockmq_broker.base.runtime.read_delay import ReadDelay
from flockmq_broker.base.token_bucket import TokenBuckets
from flockmq_broker.mqtt.limits import CONNECT_BYTES_MAX, MESSAGE_BYTES_MAX
from flockmq_broker.mqtt.packets import PacketParser
from flockmq_broker.mqtt.reason_codes import QUOTA_EXCEEDED, UNSPECIFIED_ERROR
from flockmq_broker.server.limits import LINK_SLICE_S, READ_BYTES, Limits
from flockmq_broker.server.statistics import Counters
from flockmq_broker.server.transport.addresses import network_of
from flockmq_broker.server.transport.connection_slots import ConnectionSlots, SlotKind
from flockmq_broker.server.transport.deadlines import READ_GRACE_S, Deadline
from flockmq_broker.server.transport.lost_transport import LostTransport
from flockmq_broker.server.transport.proxy_header import SIGNATURES
from flockmq_broker.server.transport.sockets import (
    acknowledged_ago_s,
    enable_keepalive,
    has_closed,
    peer_address,
    probe,
    read_rest,
)
from flockmq_broker.server.transport.time_slices import TimeSlices

logger = get_logger(__name__)

# How long a closing connection waits for its peer to read the rest, and to close it.
_LINGER_S: Final = 2.0
# With Nagle's algorithm a client may send this much and then wait for an acknowledgement.
_NAGLE_BYTES: Final = 4096


class ConnectionTable:
    """All connections of one broker, and their shared limits and buffers."""

    def __init__(self, limits: Limits, counters: Counters, slices: TimeSlices) -> None:
        self.limits = limits
        self.counters = counters
        self.open: set[ByteStream] = set()
        self.slices = slices  # time slices of clients
        self.link_slices = TimeSlices(LINK_SLICE_S)
        self.slots = ConnectionSlots(limits)
        self._open_max = (
            limits.connections_max
            + limits.neighbours_max
            + limits.operators_max
            + limits.unauthenticated_when_full_max
        )
        self._admissions = TokenBuckets(
            limits.connections_burst_per_address,
            limits.connections_per_address_per_s,
            limits.addresses_max,
        )
        self.incomplete_bytes = 0  # bytes of partly received packets, over all connections
        # One buffer for all connections, since the callback that fills it also empties it. A buffer for each read,
        # which asyncio would allocate, costs 256 KiB of fresh memory each time.
        self.read_buffer = memoryview(bytearray(READ_BYTES))
        # Lingering after being sent the reason for closing, oldest first.
        self._lingering: dict[ByteStream, asyncio.Transport] = {}
        # WebSocket handshakes, the oldest first.
        self.upgrades: dict[object, asyncio.Transport] = {}
        self._one_removed = asyncio.Event()
        self.is_closed = False
        # Connections that have not sent CONNECT, the oldest first, by whether they use TLS.
        self._unauthenticated: dict[bool, dict[ByteStream, None]] = {False: {}, True: {}}

    def reserve(self, address: str, *, neighbour: bool = False) -> float | None:
        """Count a new connection towards its address's rate. Whether the client may stay is decided at CONNECT.

        Args:
            address: The peer's address.
            neighbour: Whether the address is a neighbour's, which has a token bucket apart from the rest of its
                network.

        Returns:
            The loop time from which the connection's packets are handled; None if it is refused.
        """
        if self.is_closed:
            return None
        source = address if neighbour else network_of(address)
        now_s = asyncio.get_running_loop().time()
        wait_s = self._admissions.reserve(source, now_s, self.limits.connection_wait_s_max)
        if wait_s is None:
            self.count_refused(
                f"a connection from {source}: too many connections arrived in a short time"
            )
            return None
        return now_s + wait_s

    def count_refused(self, what: str) -> None:
        """Count a client or connection that a limit refuses, and log it unless it repeats the last one."""
        self.counters.connections_refused += 1
        if what != self.counters.last_connection_refused:
            logger.warning("refusing %s", what)
        self.counters.last_connection_refused = what

    def add(self, stream: "ByteStream") -> None:
        """Add a connection that has not sent CONNECT. If there are too many of those, the oldest is closed."""
        self.open.add(stream)
        waiting = self._unauthenticated[stream.is_tls]
        waiting[stream] = None
        is_full = len(self.open) - len(self._lingering) > self._open_max
        if is_full:
            waiting = max(self._unauthenticated.values(), key=len)
        if is_full or len(waiting) > self.limits.unauthenticated_max:
            oldest = next(iter(waiting))
            del waiting[oldest]
            self.counters.timed_out += 1
            oldest.drop("too many connections have not sent CONNECT")

    def on_connect_received(self, stream: "ByteStream") -> None:
        """Note that a connection has sent CONNECT."""
        self._unauthenticated[stream.is_tls].pop(stream, None)

    def add_lingering(self, stream: "ByteStream", transport: asyncio.Transport) -> None:
        """Add a connection that lingers until its peer closes it."""
        self._lingering[stream] = transport
        if len(self._lingering) > self.limits.leaving_max:
            abort(self._lingering.pop(next(iter(self._lingering))))

    def remove(self, stream: "ByteStream") -> None:
        """Remove a connection that has closed."""
        self.open.discard(stream)
        self._lingering.pop(stream, None)
        if stream.slot is not None:
            self.slots.release(stream.slot)
            stream.slot = None
        self.on_connect_received(stream)
        self._one_removed.set()

    async def close_all(self, reason: str) -> None:
        """Close every connection, and wait until all are gone.

        New ones are refused: asyncio may report a connection that it has just accepted in the next turn. WebSocket
        handshakes are aborted, since the library would wait for their time-out.
        """
        self.is_closed = True
        for transport in self.upgrades.values():
            transport.abort()
        while self.open:
            for stream in list(self.open):
                stream.close(reason)  # without a DISCONNECT, so that clients connect again
            await self.one_removed()

    async def one_removed(self) -> None:
        """Wait until the next connection is removed."""
        self._one_removed.clear()
        await self._one_removed.wait()


class ByteStream(asyncio.BufferedProtocol, abc.ABC):
    """A connection that sends and receives MQTT packets. Subclasses handle them."""

    def __init__(self, connections: ConnectionTable) -> None:
        self.name = "a client without a name"
        self.served_from_s: float | None = None
        """The result of `ConnectionTable.reserve`. A listener sets it if a handshake precedes the connection."""
        self.is_tls = False
        self.slot: SlotKind | None = None  # once the client was admitted
        self.on_admitted: Callable[[], object] = lambda: None  # set by the transport
        self._connections = connections
        self._limits = connections.limits
        self._counters = connections.counters
        self._loop = asyncio.get_running_loop()
        self._slices = connections.slices
        """The time slices that this connection shares with others."""
        self._is_neighbour = False
        """Whether the peer is another device. Devices have Nagle's algorithm switched off."""
        self._parser = PacketParser(CONNECT_BYTES_MAX)
        self._on_packet: Callable[[int, int, bytes], None] | None = None
        """Observes each packet that is read."""
        self._on_written: Callable[[bytes], None] | None = None
        """Observes all that is written."""
        self._longest_write_bytes = 0
        self._incomplete_bytes = 0
        self._transport: asyncio.Transport | None = None
        self._descriptor = -1
        self._is_closed = False
        # Whether the kernel delays TCP ACKs: see `runtime/quickack.py`.
        self._acks_are_delayed = True
        self._has_written = False  # whether anything was written since the last read
        self._is_paused = False  # whether nothing is read, since packets wait for this device
        self._delay = ReadDelay()
        self._last_received_s = 0.0  # on the loop's clock
        self._silent_s = 0.0  # for how long the peer had been silent before a time-out or a reset
        self._silence_max_s = 0.0
        self._timer: Deadline | asyncio.TimerHandle | None = None  # the current deadline

    # For subclasses.

    @abc.abstractmethod
    def _handle(self, kind: int, flags: int, body: bytes) -> None:
        """Handle one packet; may raise `MalformedPacket`."""

    @abc.abstractmethod
    def _after_read(self) -> None:
        """Called when all packets of a read were handled."""

    @abc.abstractmethod
    def _send_disconnect(self, reason: str, code: int) -> bool:
        """Send DISCONNECT with the reason if the peer's MQTT version supports that. Return whether it was sent."""

    @abc.abstractmethod
    def _release(self) -> None:
        """Release everything but the socket. Called at least once, and may be called again."""

    # Reading.

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Wait for CONNECT, or close the connection if there are too many."""
        # uvloop's transports have the same methods without inheriting from asyncio's.
        transport = self._transport = cast("asyncio.Transport", transport)
        if self.served_from_s is None:
            self.served_from_s = self._connections.reserve(peer_address(transport))
        if self.served_from_s is None or self._connections.is_closed:
            self._is_closed = True
            transport.abort()
            return
        self._descriptor = descriptor_of(transport)
        self._connections.add(self)
        transport.set_write_buffer_limits(
            high=self._limits.unsent_bytes_high, low=self._limits.unsent_bytes_low
        )
        if self.is_tls:
            # Limit the encrypted bytes that are read ahead while this connection is paused. The default is 256 KiB,
            # which OpenSSL then keeps until the connection closes.
            limit_reads: Callable[[int], None] = transport.set_read_buffer_limits  # type: ignore[attr-defined]  # TLS only
            limit_reads(READ_BYTES)
        self._set_deadline(self._limits.connect_timeout_s, self._on_connect_timeout)

    def get_buffer(self, sizehint: int) -> memoryview:  # noqa: ARG002 - asyncio defines the signature
        """Return the shared buffer."""
        return self._connections.read_buffer

    def buffer_updated(self, nbytes: int) -> None:
        """Handle what was read into the shared buffer."""
        self.data_received(bytes(self._connections.read_buffer[:nbytes]))

    def data_received(self, data: bytes) -> None:
        """Handle what was read, from any transport."""
        if self._is_closed:
            return
        if not self._last_received_s:
            if data.startswith(SIGNATURES):
                self._refuse_proxy()
                return
            self._wait_for_rate()
        self._last_received_s = self._loop.time()
        self._counters.bytes_in += len(data)
        if not self._is_neighbour:  # the mesh dates a neighbour's bundles itself
            self._delay.before_packets(self._descriptor)
        if not self._is_paused and self._slices.is_over_for(len(data)):
            self._wait_for_slice()
        if self._is_paused:
            self._parser.feed(data)
        else:
            self._process(data)
        if self._parser.has_rest or self._incomplete_bytes:
            self._track_incomplete(self._parser.buffered_bytes)
        if self._acks_are_delayed and len(data) <= _NAGLE_BYTES and not self._is_neighbour:
            self._has_written = False
            self._loop.call_soon(self._acknowledge_unless_written)

    def _wait_for_rate(self) -> None:
        """Leave the first bytes unhandled until `served_from_s`, if the address has exceeded its rate."""
        assert self.served_from_s is not None, "the connection was made"
        wait_s = self.served_from_s - self._loop.time()
        if wait_s > 0:
            assert self._timer is not None, "CONNECT has a deadline"
            self._pause_reading()
            self._timer.cancel()
            self._timer = self._loop.call_later(wait_s, self._end_wait_for_rate)

    def _end_wait_for_rate(self) -> None:
        self._set_deadline(self._limits.connect_timeout_s, self._on_connect_timeout)
        self._resume_reading()

    def _refuse_proxy(self) -> None:
        assert self._transport is not None, "data has arrived"
        self.name = peer_address(self._transport)
        self._close_malformed(
            MalformedPacket("a PROXY header, but is not among `proxies` in [broker]")
        )

    def _acknowledge_unless_written(self) -> None:
        """Send the TCP acknowledgement after this turn's flush, unless a reply carried it.

        The reply to a publish may wait for the disk. And if the next packet is incomplete, its second half may be
        waiting for the acknowledgement.
        """
        if self._transport is None:
            return
        if self._acks_are_delayed and (self._parser.has_rest or not self._has_written):
            self._acks_are_delayed = False
            acknowledge_now(self._descriptor)

    def _process(self, data: bytes = b"") -> None:
        number = 0
        try:
            for number, (kind, flags, body) in enumerate(self._parser.packets(data), 1):
                if self._on_packet is not None:
                    self._on_packet(kind, flags, body)
                self._handle(kind, flags, body)
                if self._is_paused or self._is_closed:
                    break
                # Checking the time costs a tenth of handling a small packet.
                if (not number % 32 or len(body) > 1024) and self._slices.is_over():
                    self._wait_for_slice()
                    break
        except MalformedPacket as error:
            self._close_malformed(error)
        self._counters.packets_in += number
        if self._delay.since_ns and not self._is_neighbour:
            self._delay.after_packets(self._descriptor, has_rest=self._parser.has_rest)
        self._after_read()

    def _close_malformed(self, error: MalformedPacket) -> None:
        self._counters.malformed += 1
        logger.warning("%s sent %s", self.name, error)
        self.close("malformed packet", error.code)

    def _track_incomplete(self, size_bytes: int) -> None:
        """Account for bytes of incomplete packets. The connection that brings them over the limit is closed."""
        self._connections.incomplete_bytes += size_bytes - self._incomplete_bytes
        self._incomplete_bytes = size_bytes
        if size_bytes and self._connections.incomplete_bytes > self._limits.incomplete_bytes_max:
            self._counters.malformed += 1
            logger.warning(
                "%s is disconnected: too many incomplete packets are buffered for all clients together",
                self.name,
            )
            self.drop("too many incomplete packets")

    def _wait_for_slice(self) -> None:
        self._pause_reading()
        self._slices.defer(self._resume_reading)

    def _pause_reading(self) -> None:
        """Read nothing more; further packets stay unparsed or with the peer."""
        self._is_paused = True
        self._delay.on_paused()
        if self._transport is not None:
            self._transport.pause_reading()

    def _resume_reading(self) -> None:
        self._is_paused = False
        self._delay.on_resumed()
        self._last_received_s = self._loop.time()  # the pause does not count as the peer's silence
        if self._transport is not None and not self._is_closed:
            self._transport.resume_reading()
            self._process()
            self._track_incomplete(self._parser.buffered_bytes)

    # Writing.

    def write_packets(self, packets: list[bytes]) -> None:
        """Write packets to a client, with one write to the socket.

        Over TLS, the last one is a record of its own. Home Assistant and others read one packet each time the socket is
        readable, although their TLS library takes a whole record from it. The last record keeps the socket readable
        until they have read all packets before it.
        """
        if self.is_tls and len(packets) > 1:
            self.write(b"".join(packets[:-1]), packets[-1])
        else:
            self.write(b"".join(packets))

    def write(self, data: bytes, last: bytes = b"") -> None:
        """Write whole packets; over TLS, `last` is a record of its own."""
        transport = self._transport
        if transport is None or self._is_closed:
            return
        if last:
            transport.writelines((data, last))
        else:
            transport.write(data)
        self._acks_are_delayed = self._has_written = True
        self._counters.bytes_out += len(data) + len(last)
        if self._on_written is not None:
            self._on_written(data + last)
        if transport.get_write_buffer_size() > self._limits.unsent_bytes_max:
            if self._limits.message_bytes_max > MESSAGE_BYTES_MAX:
                # Two of its large messages may wait besides: one at QoS 0, and one in flight.
                self._longest_write_bytes = max(self._longest_write_bytes, len(data) + len(last))
                allowed_bytes = self._limits.unsent_bytes_max + 2 * self._longest_write_bytes
                if transport.get_write_buffer_size() <= allowed_bytes:
                    return
            self._counters.slow_consumers += 1
            self._counters.last_slow_consumer = f"{self.name}: it does not read what it is sent"
            logger.warning("disconnecting %s, which does not read what it is sent", self.name)
            self.drop("slow consumer", QUOTA_EXCEEDED)

    @property
    def unsent_bytes(self) -> int:
        """Bytes that the kernel has not accepted; 0 once closed."""
        if self._transport is None or self._is_closed:
            return 0
        return self._transport.get_write_buffer_size()

    def is_seen_since(self, since_s: float) -> bool:
        """Return whether the peer has shown a sign of life since a loop time. If not, start to probe it."""
        if self._transport is None or self._is_closed:
            return False
        acknowledged_s = self._loop.time() - acknowledged_ago_s(self._transport)
        if max(self._last_received_s, acknowledged_s) >= since_s:
            enable_keepalive(self._transport)  # restore the normal probe interval
            return True
        probe(self._transport)
        return False

    # Closing.

    async def finish(self) -> None:
        """If the peer has closed the connection, wait until all data that it sent before is handled."""
        while self._transport is not None and not self._is_closed and has_closed(self._transport):
            await self._connections.one_removed()

    def drop(self, reason: str, code: int | None = UNSPECIFIED_ERROR) -> None:
        """Close at once; unsent bytes are lost. `connection_lost` then releases the rest.

        If there is a reason code, an MQTT 5 client that is still reading receives it first.
        """
        if self._is_closed:
            return
        has_reason = code is not None and self._send_disconnect(reason, code)
        logger.info("dropping %s: %s", self.name, reason)
        self._is_closed = True
        if self._transport is None:
            return
        if has_reason:
            # Deferred, since the router may be in the middle of delivering a message to several sessions.
            self._loop.call_soon(self._release)
            self._close_transport(self._transport, reason_sent=True)
        else:
            abort(self._transport)

    def close(self, reason: str, code: int | None = None, *, reason_sent: bool = False) -> None:
        """Release the session now, and close once everything written is sent, or after `_LINGER_S`.

        An MQTT 5 client gets the reason code, if there is one. `reason_sent` means that the peer was just sent the
        reason.
        """
        if self._is_closed:
            return
        if code is not None:
            reason_sent = self._send_disconnect(reason, code)
        logger.debug("closing %s: %s", self.name, reason)
        self._release()
        self._is_closed = True
        if self._transport is not None:
            self._close_transport(self._transport, reason_sent=reason_sent)

    def _close_transport(self, transport: asyncio.Transport, *, reason_sent: bool) -> None:
        """Close once everything is sent. If the peer was sent the reason, wait for it to close first, as clients do.

        Otherwise the kernel would answer the peer's remaining data with a reset, and the peer might never read the
        reason.
        """
        self._set_deadline(_LINGER_S, lambda: abort(transport))
        if not reason_sent:
            # If asyncio's TLS transport is closed while it is closing, its other methods raise from then on.
            if isinstance(transport, LostTransport) or not transport.is_closing():
                transport.close()
            return
        self._connections.add_lingering(self, transport)
        if transport.can_write_eof():  # not with TLS
            try:
                transport.write_eof()
            except OSError:  # the peer has just disconnected
                transport.abort()
                return
        if self._is_paused:
            transport.resume_reading()  # `data_received` discards the data

    def connection_lost(self, exc: Exception | None) -> None:
        """Handle the peer's remaining data, over several time slices if necessary. Then release everything."""
        logger.debug("lost %s: %s", self.name, exc)
        lost = self._transport
        assert lost is not None, "it is lost only once"
        self._transport, self._descriptor = LostTransport(lost, self._end), -1
        try:
            if exc is not None:
                if not self.is_tls and (rest := read_rest(lost)):
                    # With TLS, it has been read already.
                    self.data_received(rest)
                # A board that has restarted resets its old connection only when something is sent there.
                self._silent_s = self._loop.time() - self._last_received_s
        finally:
            if self._is_closed or not self._is_paused:
                self._end()

    def _end(self) -> None:
        self._is_closed = True
        self._track_incomplete(0)
        self._connections.remove(self)
        self._release()
        if self._timer is not None:
            self._timer.cancel()
        self._transport = self._timer = None

    # Deadlines.

    def _set_deadline(self, delay_s: float, action: Callable[[], None]) -> None:
        """Replace the current deadline."""
        if self._timer is not None:
            self._timer.cancel()
        self._timer = Deadline(self._loop, delay_s, action)

    def _on_connect_timeout(self) -> None:
        self._counters.timed_out += 1
        self.drop("no CONNECT in time")

    def _on_authentication_timeout(self) -> None:
        self._counters.timed_out += 1
        self.drop("it was not authenticated in time")

    def _start_keep_alive(self, keep_alive_s: int) -> None:
        """Enforce the keep-alive from now on. With 0 there is none (3.1.2-24), and TCP detects a lost peer."""
        if self._timer is not None:
            self._timer.cancel()
        self._silence_max_s = keep_alive_s * self._limits.keep_alive_factor
        if keep_alive_s:
            self._check_alive()
        elif self._transport is not None:
            enable_keepalive(self._transport)

    def _check_alive(self) -> None:
        left_s = self._silence_left_s()
        if left_s > 0:
            self._timer = self._loop.call_later(left_s, self._check_alive)
        else:  # this device may have been suspended, and not have read what the peer sent
            self._timer = self._loop.call_later(READ_GRACE_S, self._check_silent)

    def _check_silent(self) -> None:
        if self._silence_left_s() > 0:
            self._check_alive()
            return
        self._counters.timed_out += 1
        self._silent_s = self._loop.time() - self._last_received_s
        self.drop("silent for longer than its keep-alive allows", code=None)

    def _silence_left_s(self) -> float:
        now_s = self._loop.time()
        if self._is_paused:
            self._last_received_s = now_s
        return self._last_received_s + self._silence_max_s - now_s
