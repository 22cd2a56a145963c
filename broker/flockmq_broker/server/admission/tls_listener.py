"""The TLS listener: rate-limits handshakes, and completes each one before the connection is served.

Decides: how long a handshake may take, how many run at once, and how fast they start. An address that is far beyond
its rate is refused before its handshake. A handshake starts once the client has sent its first bytes and reached the
front of the queue (`handshake_queue.py`). When too many are running, the oldest one from an unknown address is dropped,
since an honest client's handshake takes milliseconds.

Assumes: a `Trust`, which has the certificates and knows the addresses of neighbours. Whether a client's certificate is
accepted is decided at CONNECT (`authentication.py`). On failure: the connection is closed, and counted with the reason,
which asyncio's own TLS server does not report. If no file descriptor is free, accepting is retried.
"""

import asyncio
import socket
import ssl
from collections.abc import Callable
from functools import partial
from typing import Final, NamedTuple, Protocol

from flockmq_broker.base.logs import get_logger
from flockmq_broker.security.alpn import KEYS_ALPN, RELAY_ALPN
from flockmq_broker.server.admission.handshake_queue import HandshakeQueue
from flockmq_broker.server.transport.byte_stream import ByteStream, ConnectionTable
from flockmq_broker.server.transport.deadlines import Deadline
from flockmq_broker.server.transport.proxies import Peer, Proxies
from flockmq_broker.server.transport.sockets import listen_on
from flockmq_broker.server.transport.tls_handshake import server_handshake

logger = get_logger(__name__)

_BACKLOG: Final = 512  # listen backlog; during a flood, neighbours' connections wait in it, too
_ACCEPTS: Final = 16  # connections accepted per turn, at 20 us each
_NO_FILE_S: Final = 0.2  # retry interval for `accept` while too many files are open


class HandshakeTrust(Protocol):
    """What the listener needs of a `Trust`."""

    def knows_neighbour_at(self, where: str) -> bool:
        """Return whether connections from an address have priority."""

    def refuse_handshake(self, error: Exception, where: str) -> None:
        """Count a failed handshake."""


class _WaitingConnection(NamedTuple):
    """A connection that waits for its handshake."""

    socket: socket.socket
    address: str
    neighbour: bool
    deadline: Deadline
    peer: Peer | None
    """The client that a proxy has named."""
    served_from_s: float
    """The result of `ConnectionTable.reserve`."""


class TlsListener:
    """A TLS listener that is closed like an `asyncio.Server`.

    Args:
        trust: Knows neighbours' addresses, and counts failed handshakes.
        context: Configures TLS.
        connections: Limits the rate of new connections.
        make_protocol: Creates the protocol of a connection, after its handshake.
        proxies: The proxies that may name their clients before the handshake.
    """

    def __init__(
        self,
        trust: HandshakeTrust,
        context: ssl.SSLContext,
        connections: ConnectionTable,
        make_protocol: Callable[[], asyncio.Protocol | ByteStream],
        proxies: Proxies | None = None,
    ) -> None:
        self._proxies = proxies
        self._trust = trust
        self._context = context
        self._connections = connections
        self._limits = connections.limits
        self._make_protocol = make_protocol
        self._named: dict[str | None, Callable[[], asyncio.Protocol]] = {}
        self._loop = asyncio.get_running_loop()
        self._waiting: dict[int, _WaitingConnection] = {}  # by file descriptor
        self._queue: HandshakeQueue[int] = HandshakeQueue(connections.limits)
        # Running handshakes, the oldest first, and whether each is a neighbour's.
        self._handshakes: dict[asyncio.Task[None], bool] = {}
        self._next_s = 0.0  # when the next handshake may start
        self._start_timer: asyncio.TimerHandle | None = None
        self._accept_timer: asyncio.TimerHandle | None = None
        self.sockets: list[socket.socket] = []

    def listen(self, host: str, port: int) -> None:
        """Start to accept connections.

        Raises:
            OSError: The address cannot be used.
        """
        self.serve(listen_on(host, port, _BACKLOG))

    def serve(self, listener: socket.socket) -> None:
        """Start to accept connections at a socket that listens already."""
        listener.settimeout(0)
        self.sockets = [listener]
        self._loop.add_reader(listener, self._accept)

    def serve_keys(self, make_protocol: Callable[[], asyncio.Protocol]) -> None:
        """Give the connections that ask for the keys of datagrams another protocol."""
        self._named[KEYS_ALPN] = make_protocol
        self._context.set_alpn_protocols([KEYS_ALPN, RELAY_ALPN])

    def close(self) -> None:
        """Stop accepting connections, and drop those without a complete handshake. Idempotent."""
        for timer in (self._start_timer, self._accept_timer):
            if timer is not None:
                timer.cancel()
        for descriptor in list(self._waiting):
            self._drop(descriptor)
        for task in self._handshakes:
            task.cancel()
        for listener in self.sockets:
            if listener.fileno() >= 0:
                self._loop.remove_reader(listener)
                listener.close()

    async def wait_closed(self) -> None:
        """Return when all handshakes have ended."""
        await asyncio.gather(*self._handshakes, return_exceptions=True)

    # New connections.

    def _accept(self) -> None:
        (listener,) = self.sockets
        for _ in range(_ACCEPTS):
            try:
                connection, address = listener.accept()
            except BlockingIOError:
                return
            except OSError as error:
                logger.warning("cannot accept connections: %s", error)
                self._loop.remove_reader(listener)
                self._accept_timer = self._loop.call_later(
                    _NO_FILE_S, self._loop.add_reader, listener, self._accept
                )
                return
            add = partial(self._add, connection, address[0])
            if self._proxies is not None and self._proxies.includes(address[0]):
                self._proxies.read_header(connection, address[0], add)
            else:
                add(None)

    def _add(self, connection: socket.socket, address: str, peer: Peer | None) -> None:
        address = address if peer is None else peer[0]
        neighbour = self._trust.knows_neighbour_at(address)
        served_from_s = self._connections.reserve(address, neighbour=neighbour)
        if served_from_s is None:
            connection.close()
            return
        connection.setblocking(False)  # noqa: FBT003 - `setblocking` takes no keyword
        descriptor = connection.fileno()
        deadline = Deadline(
            self._loop, self._limits.handshake_s, partial(self._on_timeout, descriptor)
        )
        self._waiting[descriptor] = _WaitingConnection(
            connection, address, neighbour, deadline, peer, served_from_s
        )
        dropped = self._queue.add(descriptor, address, neighbour=neighbour)
        if dropped is not None:
            self._connections.counters.handshakes_dropped += 1
            self._drop(dropped)
        if descriptor in self._waiting:
            self._loop.add_reader(connection, self._on_first_bytes, descriptor)

    def _on_first_bytes(self, descriptor: int) -> None:
        self._loop.remove_reader(self._waiting[descriptor].socket)
        self._queue.mark_ready(descriptor)
        if self._start_timer is None:
            self._start_next()

    def _on_timeout(self, descriptor: int) -> None:
        address = self._waiting[descriptor].address
        self._drop(descriptor)
        self._trust.refuse_handshake(TimeoutError(), address)

    def _drop(self, descriptor: int) -> None:
        self._queue.remove(descriptor)
        dropped = self._waiting.pop(descriptor)
        dropped.deadline.cancel()
        self._loop.remove_reader(dropped.socket)
        dropped.socket.close()

    # Handshakes.

    def _start_next(self) -> None:
        """Start the next handshake if it is time, and schedule the one after it."""
        self._start_timer = None
        now_s = self._loop.time()
        if now_s >= self._next_s:
            descriptor = self._queue.pop()
            if descriptor is None:
                return
            self._next_s = now_s + 1 / self._limits.handshakes_per_s
            connection = self._waiting.pop(descriptor)
            connection.deadline.cancel()
            self._evict_if_full()
            unclaimed = [connection.socket]
            task = self._loop.create_task(self._shake_hands(unclaimed, connection))
            self._handshakes[task] = connection.neighbour
            task.add_done_callback(partial(self._end_handshake, unclaimed))
        self._start_timer = self._loop.call_at(self._next_s, self._start_next)

    def _evict_if_full(self) -> None:
        if len(self._handshakes) >= self._limits.handshakes_max:
            unknown = (task for task, neighbour in self._handshakes.items() if not neighbour)
            oldest = next(unknown, next(iter(self._handshakes)))
            self._connections.counters.handshakes_dropped += 1
            del self._handshakes[oldest]
            oldest.cancel()

    def _end_handshake(self, unclaimed: list[socket.socket], task: asyncio.Task[None]) -> None:
        self._handshakes.pop(task, None)
        for connection in unclaimed:  # the task was cancelled before it began
            connection.close()

    def _protocol_for(
        self, waiting: _WaitingConnection, name: str | None
    ) -> asyncio.Protocol | ByteStream:
        """Create the protocol that a client has named in its handshake."""
        protocol = self._named.get(name, self._make_protocol)()
        if isinstance(protocol, ByteStream):
            protocol.served_from_s = waiting.served_from_s
        return protocol

    async def _shake_hands(
        self, unclaimed: list[socket.socket], waiting: _WaitingConnection
    ) -> None:
        """Run a handshake. The socket is removed from `unclaimed`, since asyncio is then responsible for closing it."""
        try:
            await server_handshake(
                unclaimed.pop(),
                self._context,
                self._limits.handshake_s,
                partial(self._protocol_for, waiting),
                waiting.peer,
            )
        except (OSError, EOFError) as error:
            self._trust.refuse_handshake(error, waiting.address)
