"""Gives connections from configured proxies the address of their client, as the PROXY protocol names it.

Decides: only the configured addresses may send a header. Unless it is required, they may omit it, since programs and
neighbours on a proxy's machine have the same address. A header can make a client remote, but never local: if it names
an address of this machine, the proxy's own address counts. The header is read before anything else happens to the
connection, so rate limits, logs and plugins all see the named address.

Assumes: one event loop. On failure: a connection with an invalid or late header is closed and counted.
"""

import asyncio
import socket
from collections.abc import Callable, Sequence
from ipaddress import ip_network
from typing import Any, cast

from flockmq_broker.base.errors import MalformedPacket
from flockmq_broker.base.logs import get_logger
from flockmq_broker.server.transport.byte_stream import ByteStream, ConnectionTable
from flockmq_broker.server.transport.deadlines import Deadline
from flockmq_broker.server.transport.proxy_header import (
    HEADER_BYTES_MAX,
    ProxyHeader,
    parse_address,
    parse_header,
)
from flockmq_broker.server.transport.sockets import listen_on_ipv6_loopback

logger = get_logger(__name__)

Peer = tuple[str, int]
"""A client's address and port."""


class _ProxiedTransport:
    """A transport whose peer is the proxy's client."""

    def __init__(self, transport: asyncio.Transport, peer: Peer) -> None:
        self._transport = transport
        self._peer = peer
        # Bound directly, since they are called for each write.
        self.write = transport.write
        self.get_write_buffer_size = transport.get_write_buffer_size

    def __getattr__(self, name: str) -> Any:
        return getattr(self._transport, name)

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        return self._peer if name == "peername" else self._transport.get_extra_info(name, default)


def with_peer(transport: asyncio.Transport, peer: Peer | None) -> asyncio.Transport:
    """Return a transport that reports this peer; with None, the transport itself."""
    if peer is None:
        return transport
    return cast("asyncio.Transport", _ProxiedTransport(transport, peer))


class Proxies:
    """The configured proxies of one broker, and their connections whose header is incomplete.

    Args:
        networks: The proxies' addresses, or networks in CIDR notation.
        connections: Has the limits and the counters.
        is_required: Whether a proxy must send a header.
    """

    def __init__(
        self, networks: Sequence[str], connections: ConnectionTable, *, is_required: bool
    ) -> None:
        self.is_required = is_required
        self._networks = [ip_network(network, strict=False) for network in networks]
        self.connections = connections
        self.pending: dict[_PendingHeader, None] = {}  # the oldest first

    def second_socket(self, first: socket.socket, backlog: int = 128) -> socket.socket | None:
        """Return a socket on ::1 beside one on 127.0.0.1, unless only one of these addresses is a proxy's."""
        is_alike = self.includes("127.0.0.1") == self.includes("::1")
        return listen_on_ipv6_loopback(first, backlog) if is_alike else None

    def includes(self, address: str) -> bool:
        """Return whether an address is a proxy's."""
        return any(parse_address(address) in network for network in self._networks)

    def before(self, protocol: asyncio.Protocol | ByteStream) -> asyncio.BaseProtocol:
        """Return the protocol for a new connection, which reads a proxy's header and then hands over to `protocol`."""
        return _HeaderProtocol(self, protocol) if self._networks else protocol

    def read_header(
        self, connection: socket.socket, address: str, then: Callable[[Peer | None], None]
    ) -> None:
        """Read a proxy's header from a socket, and no byte more. Then call back with the client that it names."""
        loop = asyncio.get_running_loop()

        def abort() -> None:
            loop.remove_reader(connection)
            connection.close()

        def on_readable() -> None:
            try:
                data = connection.recv(HEADER_BYTES_MAX, socket.MSG_PEEK)
            except BlockingIOError:
                return
            except OSError:
                data = b""
            if not data:
                pending.abort()
                return
            before_bytes = len(pending.received)
            header = pending.feed(data)
            if header is not None:
                connection.recv(max(0, header.size_bytes - before_bytes))
                loop.remove_reader(connection)
                then(header.client)
            elif pending in self.pending:
                connection.recv(len(data))

        connection.setblocking(False)  # noqa: FBT003 - `setblocking` takes no keyword
        loop.add_reader(connection, on_readable)
        pending = _PendingHeader(self, address, connection.getsockname()[0], abort)

    def close(self) -> None:
        """Close the connections whose header is incomplete."""
        for pending in list(self.pending):
            pending.abort()


class _PendingHeader:
    """Collects the header of one connection, within the limits of time and number."""

    def __init__(
        self, proxies: Proxies, address: str, own_address: str, abort: Callable[[], None]
    ) -> None:
        self._proxies = proxies
        self._address = address
        self._own_address = str(parse_address(own_address))
        self._abort = abort
        self.received = b""
        limits = proxies.connections.limits
        self._deadline = Deadline(
            asyncio.get_running_loop(), limits.connect_timeout_s, self._time_out
        )
        if len(proxies.pending) >= limits.proxy_headers_max:
            next(iter(proxies.pending))._time_out()  # noqa: SLF001 - the other object has the same class
        proxies.pending[self] = None

    def feed(self, data: bytes) -> ProxyHeader | None:
        """Add received bytes, and return the header once it is complete. An invalid one closes the connection."""
        self.received += data
        try:
            header = parse_header(self.received, is_required=self._proxies.is_required)
        except MalformedPacket as error:
            self._proxies.connections.counters.malformed += 1
            logger.warning("%s sent %s", self._address, error)
            self.abort()
            return None
        if header is None:
            return None
        self.forget()
        if header.client is not None and header.client[0] == self._own_address:
            return header._replace(client=None)
        return header

    def forget(self) -> None:
        """Stop waiting."""
        self._deadline.cancel()
        self._proxies.pending.pop(self, None)

    def abort(self) -> None:
        """Stop waiting, and close the connection."""
        self.forget()
        self._abort()

    def _time_out(self) -> None:
        self._proxies.connections.counters.timed_out += 1
        self.abort()


class _HeaderProtocol(asyncio.Protocol):
    """The first protocol of a connection that may come from a proxy."""

    _transport: asyncio.Transport
    _pending: _PendingHeader | None = None

    def __init__(self, proxies: Proxies, protocol: asyncio.Protocol | ByteStream) -> None:
        self._proxies = proxies
        self._protocol = protocol

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        transport = self._transport = cast("asyncio.Transport", transport)
        peer, own = transport.get_extra_info("peername"), transport.get_extra_info("sockname")
        if peer is None:  # already reset, as by HAProxy's health checks
            transport.abort()
        elif self._proxies.includes(peer[0]):
            self._pending = _PendingHeader(self._proxies, peer[0], own[0], transport.abort)
        else:
            self._hand_over(None)

    def data_received(self, data: bytes) -> None:
        pending = self._pending
        if pending is None or (header := pending.feed(data)) is None:
            return
        self._hand_over(header.client)
        rest = pending.received[header.size_bytes :]
        if rest and not self._transport.is_closing():
            self._protocol.data_received(rest)

    def connection_lost(self, exc: Exception | None) -> None:  # noqa: ARG002 - asyncio defines the signature
        if self._pending is not None:
            self._pending.forget()

    def _hand_over(self, peer: Peer | None) -> None:
        self._transport.set_protocol(self._protocol)
        self._protocol.connection_made(with_peer(self._transport, peer))
