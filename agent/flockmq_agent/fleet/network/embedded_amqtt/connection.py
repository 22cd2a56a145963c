"""`Connection`: stands between amqtt and a client's socket, and adds the limits that amqtt lacks.

Decides: when a client is read from, how long its messages may have waited, and when it is closed. Closing aborts the
socket, so amqtt takes it for a lost connection, and the will is due.

Assumes: amqtt reads the fixed header of a packet byte by byte, and queues a message from a task that it starts after
reading it. All calls come from amqtt's thread.
"""

from __future__ import annotations

import asyncio
import time
from collections import deque
from contextlib import suppress
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any, Final

from amqtt.adapters import ReaderAdapter, WriterAdapter
from amqtt.mqtt.connack import UNACCEPTABLE_PROTOCOL_VERSION, ConnackPacket
from websockets import ConnectionClosed

from flockmq_broker.api.mqtt import MIB
from flockmq_broker.api.node import enable_keepalive, unread_bytes
from flockmq_broker.api.runtime import CATCH_UP_DIVISOR, get_logger

if TYPE_CHECKING:
    from amqtt.session import ApplicationMessage

__all__ = ["PACKET_BYTES_MAX", "Connection", "LoopWatch", "VersionRefusedError"]

logger = get_logger(__name__)

PACKET_BYTES_MAX: Final = 16 * MIB
"""The largest message between amqtt's clients. amqtt holds three copies of it while reading."""
_CONNECT_S: Final = 60.0
"""Time from connecting to being served, as for the node's own clients."""
_KEEP_ALIVE_FACTOR: Final = 1.5  # MQTT 3.1.1, 3.1.2.10
_GRACE_S: Final = 0.2
"""Time to read what a seemingly silent client has sent while this thread was blocked."""
_LINGER_S: Final = 2.0
"""How long a closing connection waits for its client to read the rest."""
_INBOX_BYTES: Final = MIB
"""Messages that amqtt has read and not handled. Beyond it, the client is not read from."""
_MESSAGE_BYTES: Final = 2000
"""Memory of amqtt's objects and task for a message. An estimate."""
_TICK_S: Final = 0.01
"""Resolution of `LoopWatch`. A message seems older by up to twice this time."""
_MQTT5: Final = b"\x00\x04MQTT\x05"
_HEAD_BYTES: Final = 12
"""The protocol's name and level in a CONNECT, and the most bytes up to their end."""

_arrived_ns: ContextVar[int] = ContextVar("arrived_ns", default=0)
"""The arrival of the packet that was read last. amqtt's task for that packet inherits it."""


class VersionRefusedError(Exception):
    """A client has asked for MQTT 5. That is no fault: flockmq's commands try it first."""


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


class _Inbox(asyncio.Queue[Any]):
    """Replaces a session's queue of received messages. They are kept in `waiting`; the queue only wakes amqtt."""

    def __init__(self) -> None:
        super().__init__()
        self.waiting: deque[tuple[ApplicationMessage, int]] = deque()
        self.size_bytes = 0

    def put_nowait(self, item: ApplicationMessage) -> None:
        self.waiting.append((item, _arrived_ns.get()))
        self.size_bytes += len(item.data) + _MESSAGE_BYTES
        if self.empty():
            super().put_nowait(None)


class Connection(ReaderAdapter, WriterAdapter):  # type: ignore[misc]  # amqtt ships no types, so its bases are Any
    """One client's connection. amqtt uses it as reader and as writer."""

    def __init__(self, reader: ReaderAdapter, writer: WriterAdapter, watch: LoopWatch) -> None:
        self.name = "a client without a name"
        self.task = asyncio.current_task()
        """amqtt's task for this connection."""
        self.inbox = _Inbox()
        self.heard_s = time.monotonic()
        self.may_read = asyncio.Event()
        self.may_read.set()
        self._reader, self._writer, self._watch = reader, writer, watch
        stream = getattr(writer, "_writer", None) or getattr(writer, "_protocol", None)
        self._transport: asyncio.Transport | None = getattr(stream, "transport", None)
        """None at an external listener."""
        self._loop = asyncio.get_running_loop()
        self._timer = self._loop.call_later(_CONNECT_S, self.abort, "it has not logged in in time")
        self._silence_max_s = 0.0
        self._arrived_ns, self._caught_up_ns = time.monotonic_ns(), 0
        self._is_reading = self._is_probing = self._is_drained = self._is_writing = False
        self._is_at_fault = False
        self._head = b""
        self._unanswered_bytes = 0
        """What the client has sent since a write to it began to wait."""
        watch.start()

    def start_keep_alive(self, keep_alive_s: int) -> None:
        """Close the connection once the client is silent for too long. Without a keep-alive, TCP probes it."""
        self._timer.cancel()
        self._silence_max_s = keep_alive_s * _KEEP_ALIVE_FACTOR
        if keep_alive_s:
            self._check_alive(is_suspect=False)
        elif self._transport is not None:
            enable_keepalive(self._transport)

    def _check_alive(self, is_suspect: bool) -> None:  # noqa: FBT001 - the callback is called by position
        if not self.may_read.is_set():
            self.heard_s = time.monotonic()
        left_s = self.heard_s + self._silence_max_s - time.monotonic()
        if left_s <= 0 and is_suspect:
            self.abort("it was silent for longer than its keep-alive allows")
        else:
            delay_s = max(left_s, _GRACE_S)
            self._timer = self._loop.call_later(delay_s, self._check_alive, left_s <= 0)

    def next_message(self) -> tuple[ApplicationMessage, int] | None:
        """Return the oldest unhandled message, and the earliest monotonic time at which it may have arrived."""
        if not self.inbox.waiting:
            return None
        message, arrived_ns = self.inbox.waiting.popleft()
        self.inbox.size_bytes -= len(message.data) + _MESSAGE_BYTES
        if self.inbox.size_bytes <= _INBOX_BYTES // 2:
            self.may_read.set()
        return message, arrived_ns

    def abort(self, reason: str = "") -> None:
        """Close at once. If there is a reason, log it, and ignore what the client has sent since."""
        self._is_at_fault |= bool(reason)
        if self._transport is not None:
            if reason and not self._transport.is_closing():
                logger.warning("amqtt disconnects %s: %s", self.name, reason)
            self._transport.abort()
        self._reader.feed_eof()
        self.may_read.set()

    def release(self) -> None:
        """Free everything, once amqtt is done with the connection."""
        self.abort()
        self._timer.cancel()
        self._watch.users -= 1

    # amqtt's adapter interfaces.

    async def read(self, n: int = -1) -> bytes:
        """Read exactly `n` bytes."""
        if self._is_writing:
            self._unanswered_bytes += n + _MESSAGE_BYTES // 4
        if n > PACKET_BYTES_MAX or self._unanswered_bytes > 2 * PACKET_BYTES_MAX:
            self.abort(f"it sends more than {PACKET_BYTES_MAX} bytes at once, or without reading")
        if n == 1:  # as at the start of each packet
            if self.inbox.size_bytes > _INBOX_BYTES:
                self.may_read.clear()
            if not self.may_read.is_set():
                await self.may_read.wait()
            self._is_reading = True
            if not self._is_probing:
                self._is_probing = True
                self._loop.call_soon(self._probe)
        data = b""
        try:
            with suppress(asyncio.IncompleteReadError, OSError):
                data = b"" if self._is_at_fault else await self._reader.read(n)
        finally:
            self._is_reading = False
        if len(data) < n:
            # At the end of the stream, amqtt cancels the tasks of the last packets, even if they have not begun.
            await asyncio.sleep(0)
            await asyncio.sleep(0)
            return data
        if len(self._head) < _HEAD_BYTES:
            self._head += data[:_HEAD_BYTES]
            if self._head.endswith(_MQTT5):
                await self._refuse_version()
        if self._is_drained and time.monotonic_ns() >= self._caught_up_ns:
            self._arrived_ns, self._caught_up_ns = max(self._arrived_ns, self._watch.polled_ns), 0
        self._is_drained = False
        _arrived_ns.set(self._arrived_ns)
        self.heard_s = time.monotonic()
        return data

    async def _refuse_version(self) -> None:
        """Refuse MQTT 5, so that the client can fall back. amqtt would misread its CONNECT, and wait for more."""
        self.write(ConnackPacket.build(0, UNACCEPTABLE_PROTOCOL_VERSION).to_bytes())
        await self.drain()
        await self.close()
        raise VersionRefusedError

    def _probe(self) -> None:
        """Note if nothing waits in the socket. Until the client has caught up, all data is as old as its backlog."""
        self._is_probing = False
        if self._is_reading and not (self._transport and unread_bytes(self._transport)):
            self._is_drained, now_ns = True, time.monotonic_ns()
            # More may wait in the client's own buffers.
            catch_up_ns = (now_ns - self._arrived_ns) // CATCH_UP_DIVISOR
            self._caught_up_ns = self._caught_up_ns or now_ns + catch_up_ns

    def feed_eof(self) -> None:
        """End the stream."""
        self._reader.feed_eof()

    def write(self, data: bytes) -> None:
        """Write, unless the connection is closing."""
        if self._transport is None or not self._transport.is_closing():
            self._writer.write(data)

    async def drain(self) -> None:
        """Wait until the socket takes more. A lost connection is left to the reader, which may have data left."""
        self._is_writing = True
        try:
            with suppress(OSError, ConnectionClosed):
                await self._writer.drain()
        finally:
            self._is_writing, self._unanswered_bytes = False, 0

    async def close(self) -> None:
        """Close once everything is sent, or after `_LINGER_S`."""
        with suppress(
            OSError, RuntimeError
        ):  # including TimeoutError, and a transport that is closed
            async with asyncio.timeout(_LINGER_S):
                await self._writer.close()
        self.abort()

    def get_peer_info(self) -> Any:
        """Return the client's address and port."""
        return self._writer.get_peer_info()

    def get_ssl_info(self) -> Any:
        """Return the TLS connection, if there is one."""
        return self._writer.get_ssl_info()
