"""TCP between simulated machines, as asyncio's transports show it.

Bytes arrive in order. What a cut holds up is sent again with a doubling delay, so it arrives some time after the cut
has ended. The kernel of a killed process closes its connections. A machine without power answers nothing, and resets a
connection that it no longer knows once it is back.
"""

from __future__ import annotations

import asyncio
import errno
import socket
import sys
from collections import Counter, deque
from contextvars import Context
from enum import Enum, auto
from hashlib import blake2b
from typing import TYPE_CHECKING, Any, Final

from sim.devices.machines import current
from sim.randomness import stream

if TYPE_CHECKING:
    from collections.abc import Callable

    from sim.devices.machines import Process

__all__ = ["PORT", "Endpoint", "Network"]

PORT: Final = 1883
LATENCY_S: Final = 0.0005, 0.006
"""The range from which each connection draws its one-way latency."""
RESEND_S: Final = 0.2
RESEND_S_MAX: Final = 1.6
"""Linux goes up to two minutes. That would only make each cut longer than it was drawn."""
KERNEL_BYTES: Final = 64 * 1024
"""The bytes that the kernels of both ends take before the sender's transport has to buffer."""
_NO_DESCRIPTOR: Final = 1 << 30
"""A descriptor that no process has, so that system calls fail as for a closed socket."""
_ESTABLISHED, _CLOSE_WAIT = 1, 8


class _Signal(Enum):
    END = auto()
    RESET = auto()


class Network:
    """The listeners, connections and cuts of one run."""

    def __init__(self, seed: int) -> None:
        self.loop = asyncio.get_running_loop()
        self.kernel = Context()
        """The context of what happens even while processes are paused."""
        self.cuts: Counter[tuple[str, str]] = Counter()
        """By sending and receiving machine: the number of faults that drop its packets."""
        self.endpoints: dict[Endpoint, None] = {}
        """The open ones, oldest first."""
        self.trace = blake2b(digest_size=16)
        """A hash of all bytes that have arrived, with their times."""
        self.carried_bytes = 0
        self._seed = seed
        self._listeners: dict[tuple[str, int], _Listener] = {}
        self._connections: Counter[tuple[str, str]] = Counter()

    async def listen(self, protocol: Callable[[], Any], **_: object) -> _Listener:
        """Accept connections at the current machine. This replaces the loop's `create_server`."""
        return self.accept(protocol, PORT)

    def accept(self, protocol: Callable[[], Any], port: int) -> _Listener:
        """Accept connections at a port of the current machine."""
        listener = _Listener(current(), protocol, port)
        self._listeners[listener.getsockname()] = listener
        return listener

    async def connect(
        self, address: str, protocol: Callable[[], Any], port: int = PORT
    ) -> Endpoint:
        """Connect the current process to an address. While nothing answers, this waits until it is cancelled.

        Raises:
            ConnectionRefusedError: No process listens there.
        """
        if (address, port) not in self._listeners:
            raise ConnectionRefusedError(errno.ECONNREFUSED, "Connection refused")
        process = current()
        pair = here, there = (
            process.machine.name,
            self._listeners[address, port].process.machine.name,
        )
        self._connections[pair] += 1
        latency_s = stream(self._seed, f"{pair} {self._connections[pair]}").uniform(*LATENCY_S)
        await asyncio.sleep(2 * latency_s)
        while True:
            listener = self._listeners[address, port]
            is_cut = self.cuts[here, there] or self.cuts[there, here]
            if listener.process.machine.has_power and not is_cut:
                break
            await asyncio.sleep(1)
        if not listener.is_open:
            raise ConnectionRefusedError(errno.ECONNREFUSED, "Connection refused")
        near, far = Endpoint(self, process, latency_s), Endpoint(self, listener.process, latency_s)
        near.far, far.far = far, near
        self.loop.call_soon(lambda: far.attach(listener.protocol()), context=far.process.context)
        near.attach(protocol())
        return near

    def end_process(self, process: Process) -> None:
        """Close the sockets of a process that has ended; silently, if its machine has lost power."""
        for listener in self._listeners.values():
            if listener.process is process:
                listener.close()
        for endpoint in [each for each in self.endpoints if each.process is process]:
            if process.machine.has_power:
                endpoint.close()
            else:
                endpoint.forget()


class _Listener:
    """A listening socket, as `create_server` returns it."""

    def __init__(self, process: Process, protocol: Callable[[], Any], port: int) -> None:
        self.process, self.protocol, self._port = process, protocol, port
        self.is_open = True
        self.sockets = [self]

    def getsockname(self) -> tuple[str, int]:
        return self.process.machine.address, self._port

    def close(self) -> None:
        self.is_open = False

    async def wait_closed(self) -> None:
        pass


class Endpoint(asyncio.Transport):
    """One end of a connection. It also stands in for its socket."""

    family = socket.AF_INET
    far: Endpoint

    def __init__(self, network: Network, process: Process, latency_s: float) -> None:
        super().__init__()
        self.process = process
        self.is_severed = False
        """Whether nothing that this end sends arrives any more, as after a NAT has forgotten the connection."""
        self.is_proxied = False
        """Whether a load balancer acknowledges what is sent to this end, even after it is severed."""
        self.tls_info: dict[str, object] = {}
        """What `get_extra_info` tells about TLS; empty for a plain connection."""
        self._network, self._loop, self._latency_s = network, network.loop, latency_s
        self._protocol: Any = None
        self._outgoing: deque[tuple[float, bytes | _Signal | Callable[[], None]]] = deque()
        self._incoming: deque[bytes | _Signal | Callable[[], None]] = deque()
        self._resend_s = RESEND_S
        self._unread_bytes = 0
        """The bytes that this end has written and the other process has not read."""
        self._high_bytes, self._low_bytes = 64 * 1024, 16 * 1024
        self._is_closed = self._has_ended = self._has_seen_end = False
        self._is_reading, self._is_writing = True, True
        self._acknowledged_s = self._loop.time()
        self._probe_after_s = 0
        network.endpoints[self] = None

    # For the simulation.

    def attach(self, protocol: Any) -> None:
        """Hand the connection to its protocol."""
        self._protocol = protocol
        protocol.connection_made(self)
        self._read_soon()

    def when_read(self, callback: Callable[[], None]) -> None:
        """Call back once the other process has read everything that was written so far, if it ever does."""
        if not self._has_ended:
            self._send(callback)

    def sever(self) -> None:
        """Drop all further packets of both ends."""
        self.is_severed = self.far.is_severed = True

    def forget(self) -> None:
        """Close without a word to the other end. What has not arrived there is lost."""
        self._outgoing.clear()
        self._has_ended = True
        self.close()

    # The transport.

    def write(self, data: bytes | bytearray | memoryview) -> None:
        """Send bytes."""
        if self._has_ended:
            return
        self._unread_bytes += len(data)
        self._send(bytes(data))
        if self._is_writing and self.get_write_buffer_size() > self._high_bytes:
            self._is_writing = False
            self._protocol.pause_writing()

    def write_eof(self) -> None:
        """Send nothing more."""
        if not self._has_ended:
            self._has_ended = True
            self._send(_Signal.END)

    def can_write_eof(self) -> bool:
        """Return True."""
        return True

    def close(self, error: Exception | None = None) -> None:
        """Close. What was written is still sent."""
        if not self._is_closed:
            self._is_closed = True
            self.write_eof()
            del self._network.endpoints[self]
            self._loop.call_soon(
                lambda: self._protocol.connection_lost(error), context=self.process.context
            )

    def abort(self) -> None:
        """Close."""
        self.close()

    def is_closing(self) -> bool:
        """Return whether this end is closed."""
        return self._is_closed

    def pause_reading(self) -> None:
        """Leave what arrives with the kernel."""
        self._is_reading = False

    def resume_reading(self) -> None:
        """Read again."""
        self._is_reading = True
        self._read_soon()

    def get_write_buffer_size(self) -> int:
        """Return the bytes that the kernels have no room for."""
        return max(0, self._unread_bytes - KERNEL_BYTES)

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        """Set the sizes at which the protocol is told to pause and to resume."""
        self._high_bytes, self._low_bytes = high or self._high_bytes, low or self._low_bytes

    def set_read_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        """Do nothing. Only a real TLS transport has such a buffer."""

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        """Return the socket, an address, or a fact about TLS."""
        if name in {"sockname", "peername"}:
            return (self if name == "sockname" else self.far).process.machine.address, 0
        return self if name == "socket" else self.tls_info.get(name, default)

    # The socket.

    def fileno(self) -> int:
        """Return a descriptor that is not open."""
        return _NO_DESCRIPTOR

    def setsockopt(self, level: int, option: int, value: int) -> None:
        """Note after how much silence the kernel probes the peer. Other options have no effect."""
        if level == socket.IPPROTO_TCP and option == getattr(socket, "TCP_KEEPIDLE", None):
            self._probe_after_s = value

    def getsockopt(self, level: int, option: int, size: int) -> bytes:
        """Return Linux's `tcp_info`, with the state and the time since the last acknowledgement."""
        now_s, far = self._loop.time(), self.far
        answers = far.is_proxied or (self._passes() and far._passes() and not far._is_closed)
        if answers and 0 < self._probe_after_s <= now_s - self._acknowledged_s:
            self._acknowledged_s = now_s
        state = _CLOSE_WAIT if self._has_seen_end else _ESTABLISHED
        ago_ms = int((now_s - self._acknowledged_s) * 1000)
        return (bytes([state]) + bytes(55) + ago_ms.to_bytes(4, sys.byteorder))[:size]

    # The kernel.

    def _passes(self) -> bool:
        here, there = self.process.machine, self.far.process.machine
        is_cut = self.is_severed or self._network.cuts.get((here.name, there.name))
        return here.has_power and there.has_power and not is_cut

    def _send(self, item: bytes | _Signal | Callable[[], None]) -> None:
        due_s = self._loop.time() + self._latency_s
        if not self._outgoing:
            self._loop.call_at(due_s, self._transmit, context=self._network.kernel)
        self._outgoing.append((due_s, item))

    def _transmit(self) -> None:
        outgoing, far, now_s = self._outgoing, self.far, self._loop.time()
        if not outgoing or self.is_severed:
            return
        if self._is_closed and far._is_closed:  # nobody would read it
            outgoing.clear()
            return
        if not self._passes():
            self._loop.call_later(self._resend_s, self._transmit)
            self._resend_s = min(2 * self._resend_s, RESEND_S_MAX)
            return
        self._resend_s = RESEND_S
        if far._is_closed:
            if any(type(item) is bytes for _, item in outgoing):
                far._send(_Signal.RESET)
            outgoing.clear()
            return
        far._acknowledged_s = now_s
        if far._passes():
            self._acknowledged_s = now_s
        while outgoing and outgoing[0][0] <= now_s + 1e-6:
            item = outgoing.popleft()[1]
            far._incoming.append(item)
            if type(item) is bytes:
                self._network.trace.update(b"%f%s" % (now_s, item))
                self._network.carried_bytes += len(item)
            far._has_seen_end |= type(item) is _Signal
        if outgoing:
            self._loop.call_at(outgoing[0][0], self._transmit)
        if far.process.pauses:
            far._read_soon()
        else:
            far.process.context.run(far._read)

    def _read_soon(self) -> None:
        if self._incoming:
            self._loop.call_soon(self._read, context=self.process.context)

    def _read(self) -> None:
        incoming = self._incoming
        while incoming and self._is_reading and self._protocol and not self._is_closed:
            item = incoming.popleft()
            if isinstance(item, bytes):
                self.far._on_read(len(item))
                self._protocol.data_received(item)
            elif item is _Signal.RESET:
                self.close(ConnectionResetError(errno.ECONNRESET, "Connection reset by peer"))
            elif item is _Signal.END:
                self.close()
            elif not self._has_ended:  # an end that is closing discards what it reads
                item()

    def _on_read(self, size_bytes: int) -> None:
        self._unread_bytes -= size_bytes
        if not self._is_writing and self.get_write_buffer_size() <= self._low_bytes:
            self._is_writing = True
            self._loop.call_soon(self._resume_writing, context=self.process.context)

    def _resume_writing(self) -> None:
        if not self._is_closed:
            self._protocol.resume_writing()
