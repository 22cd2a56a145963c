"""`Listeners`: serves the sockets that amqtt has bound, with the server's transports and in the node's event loop.

Decides: the limits of these connections. With `guarded = true` they are those of flockmq's port. Otherwise they are
about as wide as stock amqtt's: the process's open files, and MQTT's largest packet. The connections are counted
separately, so they cannot crowd out the clients of flockmq's port.
"""

from __future__ import annotations

import asyncio
import resource
import socket
import ssl
from contextlib import suppress
from dataclasses import replace
from functools import cache, partial
from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq_broker.mqtt.client_packets import MQTT_PACKET_BYTES_MAX
from flockmq_broker.security.identity.tls import DISCONNECT_ERRORS
from flockmq_broker.server.admission.tls_listener import TlsListener
from flockmq_broker.server.transport.byte_stream import ConnectionTable
from flockmq_broker.server.transport.proxies import Peer, Proxies, with_peer

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq_broker.server.clients.connection import Connection
    from flockmq_broker.server.clients.listeners import Listener
    from flockmq_broker.server.clients.routing.router import Router

_NODE_FILES: Final = 768
"""File descriptors that are reserved for the node's own connections and files."""
_CONNECTIONS_MIN: Final = 256
_CONNECT_S: Final = 60.0
"""Time for the handshake, and for CONNECT: enough for the TLS handshakes of 3,000 clients that return together."""
_BACKLOG: Final = 512


@cache
def _connections_max() -> int:
    """Raise the limit of open files by the node's share, so that amqtt serves as many clients as it would alone."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    with suppress(OSError, ValueError):
        resource.setrlimit(resource.RLIMIT_NOFILE, (min(soft + _NODE_FILES, hard), hard))
    return max(_CONNECTIONS_MIN, resource.getrlimit(resource.RLIMIT_NOFILE)[0] - _NODE_FILES)


class _Bound(NamedTuple):
    name: str
    socket: socket.socket
    tls: ssl.SSLContext | None
    is_websocket: bool


class Listeners:
    """The listeners of one port.

    Args:
        router: The server's router.
        proxies: The proxies that are trusted to state their clients' addresses; None if there are none.
        connect: Creates a connection, given the listener's name and, if a plugin has terminated TLS, the TLS session.
        is_guarded: Whether the server's limits apply.
    """

    def __init__(
        self,
        router: Router,
        proxies: Proxies | None,
        connect: Callable[[str, ssl.SSLObject | None], Connection],
        *,
        is_guarded: bool,
    ) -> None:
        most, own = _connections_max(), router.limits
        wide = replace(
            own,
            connections_max=most,
            connections_per_member_max=most,
            connections_burst_per_address=most,
            connections_per_address_per_s=most,
            unauthenticated_max=most,
            waiting_handshakes_max=most,
            handshakes_max=min(most, 1024),
            handshake_s=_CONNECT_S,
            connect_timeout_s=_CONNECT_S,
            message_bytes_max=MQTT_PACKET_BYTES_MAX,
            incomplete_bytes_max=MQTT_PACKET_BYTES_MAX + own.incomplete_bytes_max,
        )
        limits = own if is_guarded else wide
        self.connections = ConnectionTable(limits, router.counters, router.slices)
        self.ports: dict[str, int] = {}
        """The port of each listener that is bound."""
        self._proxies = proxies or Proxies((), self.connections, is_required=False)
        self._connect = connect
        self._bound: list[_Bound] = []
        self._serving: list[Listener] = []
        self._has_started = asyncio.Event()

    def add(
        self,
        name: str,
        sockets: list[socket.socket],
        tls: ssl.SSLContext | None,
        *,
        is_websocket: bool,
    ) -> None:
        """Take the bound sockets of a listener, in amqtt's thread. Clients wait until `start`. Raises OSError."""
        self._bound += [_Bound(name, sock, tls, is_websocket) for sock in sockets]
        for sock in sockets:
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)  # connections inherit it
            sock.listen(_BACKLOG)
        self.ports[name] = sockets[0].getsockname()[1]

    async def start(self) -> None:
        """Accept connections."""
        for bound in list(self._bound):  # only now, since another listener may have named ::1
            if second := self._proxies.second_socket(bound.socket, _BACKLOG):
                self._bound.append(bound._replace(socket=second))
        while self._bound:
            self._serving.append(await self._listen(self._bound.pop()))
        self._has_started.set()

    async def _listen(self, bound: _Bound) -> Listener:
        connect = partial(self._connect, bound.name, None)
        if bound.is_websocket:
            address = {"sock": bound.socket, "ssl": bound.tls, "backlog": _BACKLOG}
            from flockmq_broker.server.transport.websocket import listen_for_websockets  # noqa: PLC0415 - few listeners use WebSocket

            return await listen_for_websockets(
                self.connections, self._proxies, connect, address, accepts_text=True
            )
        if bound.tls is None:
            return await asyncio.get_running_loop().create_server(
                lambda: self._proxies.before(connect()), sock=bound.socket, backlog=_BACKLOG
            )

        def connect_with_tls() -> Connection:
            connection = connect()
            connection.is_tls = True
            return connection

        listener = TlsListener(self, bound.tls, self.connections, connect_with_tls, self._proxies)
        listener.serve(bound.socket)
        return listener

    async def serve(
        self, connected: socket.socket, name: str, peer: Peer, tls: ssl.SSLObject | None
    ) -> None:
        """Serve a client of an external listener, whose data comes through a socket."""
        await self._has_started.wait()
        loop = asyncio.get_running_loop()
        transport, _ = await loop.connect_accepted_socket(asyncio.Protocol, connected)
        transport.set_protocol(connection := self._connect(name, tls))
        connection.connection_made(with_peer(transport, peer))

    async def close(self) -> None:
        """Close the listeners, then every connection. Idempotent."""
        while self._bound:
            self._bound.pop().socket.close()
        serving, self._serving = self._serving, []
        for listener in serving:
            listener.close()
        await self.connections.close_all("the broker is shutting down")
        for listener in serving:
            await listener.wait_closed()

    # Called by `TlsListener`.

    def knows_neighbour_at(self, where: str) -> bool:  # noqa: ARG002 - the protocol defines the signature
        """Return False: neighbours have priority only at flockmq's port."""
        return False

    def refuse_handshake(self, error: Exception, where: str) -> None:
        """Count a failed TLS handshake as a refused login, unless the client has just gone away."""
        if isinstance(error, ssl.SSLError) and not isinstance(error, DISCONNECT_ERRORS):
            counters = self.connections.counters
            counters.logins_refused += 1
            counters.last_login_refused = f"TLS fails at amqtt's port: {error.reason}, from {where}"
