"""Opens and closes the MQTT server's own listening sockets: TCP, and optionally WebSocket and TLS.

Whatever the transport, each accepted socket is served by a `Connection`. The listeners in amqtt's configuration are in
`amqtt_port/listeners.py`.
"""

from __future__ import annotations

import asyncio
import errno
from typing import TYPE_CHECKING, Any, Final, Protocol

from flockmq_broker.base.errors import CannotListen, NotStarted, PortInUse
from flockmq_broker.base.files.os_errors import error_text
from flockmq_broker.server.transport.sockets import is_any_ipv6, is_ipv4, listen_on

if TYPE_CHECKING:
    import socket
    from collections.abc import Callable, Iterable

    from flockmq_broker.security.trust import TlsAt
    from flockmq_broker.server.clients.connection import Connection
    from flockmq_broker.server.transport.byte_stream import ConnectionTable
    from flockmq_broker.server.transport.proxies import Proxies


_TCP: Final = "TCP"
_WEBSOCKET: Final = "WebSocket"
_TLS: Final = "TLS"


class Listener(Protocol):
    """The common interface of asyncio's server, that of `websockets`, and `TlsListener`."""

    @property
    def sockets(self) -> Iterable[socket.socket]:
        """The listening sockets."""

    def close(self) -> None:
        """Stop accepting connections."""

    async def wait_closed(self) -> None:
        """Return when the listener is closed."""


class ServerListeners:
    """The listeners of one server. `EmbeddedBroker` describes the addresses among the arguments."""

    def __init__(
        self,
        connections: ConnectionTable,
        proxies: Proxies,
        new_connection: Callable[[], Connection],
        *,
        host: str,
        port: int,
        websocket_port: int | None,
        tls: TlsAt | None,
    ) -> None:
        self._connections = connections
        self._proxies = proxies
        self._new_connection = new_connection
        self._trust = tls.trust if tls is not None else None
        self._addresses = {_TCP: (host, port)}
        if websocket_port is not None:
            self._addresses[_WEBSOCKET] = (host, websocket_port)
        if tls is not None:
            self._addresses[_TLS] = (tls.host, tls.port)
        self.open: dict[str, Listener] = {}
        """The listeners that are open, by the name of their transport."""

    async def start(self) -> None:
        """Open all listeners. After `CannotListen`, the caller must `close` those that are open already."""
        for name, (host, port) in self._addresses.items():
            self.open[name] = await self._listen(name, host, port)

    def stop_accepting(self) -> None:
        """Accept no more connections."""
        for listener in self.open.values():
            listener.close()

    async def close(self) -> None:
        """Close all listeners, and wait until they have ended."""
        for listener in self.open.values():
            listener.close()
            await listener.wait_closed()
        self.open.clear()

    @property
    def port(self) -> int:
        """The TCP port. Available after `start`."""
        return self._listening_port(_TCP)

    @property
    def websocket_port(self) -> int:
        """The WebSocket port. Available after `start`, if there is such a listener."""
        return self._listening_port(_WEBSOCKET)

    @property
    def link_port(self) -> int:
        """The port that neighbours dial: the TLS port if there is one. Available after `start`."""
        return self._listening_port(_TCP if self._trust is None else _TLS)

    @property
    def ports(self) -> list[int]:
        """The ports of all open listeners."""
        return [self._listening_port(name) for name in self.open]

    def _listening_port(self, listener: str) -> int:
        if listener not in self.open:
            _, chosen = self._addresses[listener]
            if chosen:
                return chosen
            raise NotStarted(
                "the port is known only while the broker is running; read it inside `async with`"
            )
        port: int = next(iter(self.open[listener].sockets)).getsockname()[1]
        return port

    async def _listen(self, name: str, host: str, port: int) -> Listener:
        address: dict[str, Any] = {"host": host or None, "port": port}
        try:
            if name == _TLS and self._trust is not None:
                from flockmq_broker.server.admission.tls_listener import TlsListener  # noqa: PLC0415 - a device without an identity saves 0.3 MB

                tls = TlsListener(
                    self._trust,
                    self._trust.server,
                    self._connections,
                    self._new_tls_connection,
                    self._proxies,
                )
                tls.listen(host, port)
                self.serve_keys = tls.serve_keys
                return tls
            # Create the socket here: on `::` asyncio would listen on IPv6 only, and for any address it starts a
            # resolver, which takes 0.4 MB.
            if is_any_ipv6(host) or is_ipv4(host):
                address = {"sock": listen_on(host, port)}
            listener = await self._serve(name, address)
            if "sock" in address and (second := self._proxies.second_socket(address["sock"])):
                self.open[f"{name} on ::1"] = await self._serve(name, {"sock": second})
        except OSError as error:
            if "sock" in address:
                address["sock"].close()
            if error.errno == errno.EADDRINUSE:
                raise PortInUse(name, host or "*", port) from None
            raise CannotListen(name, host or "*", port, error_text(error)) from None
        return listener

    async def _serve(self, name: str, address: dict[str, Any]) -> Listener:
        if name == _WEBSOCKET:
            from flockmq_broker.server.transport.websocket import listen_for_websockets  # noqa: PLC0415 - it takes 20 ms

            return await listen_for_websockets(
                self._connections, self._proxies, self._new_connection, address
            )
        return await asyncio.get_running_loop().create_server(
            lambda: self._proxies.before(self._new_connection()), reuse_address=True, **address
        )

    def _new_tls_connection(self) -> Connection:
        connection = self._new_connection()
        connection.is_tls = True
        return connection
