"""The port of the device's HTTP server. The server itself is loaded when the first client connects.

aiohttp and the page take 13 MB and a fifth of a device's start (measured), and most devices of a fleet never get a
request. Until the server is loaded, its first clients wait in the kernel's queue.

If the port is in use, that is reported and retried. If the server cannot be loaded, as after an upgrade in place, that
is reported and the port closes. The device keeps running in both cases.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

from flockmq.features.http.port_opener import PortOpener
from flockmq_agent.core.config.addresses import Address, is_loopback
from flockmq_agent.core.reports.fields import HttpStatus
from flockmq_broker.api.node import listen_on, listen_on_ipv6_loopback
from flockmq_broker.api.runtime import cancel_and_wait, get_logger, root_reason, start_task

if TYPE_CHECKING:
    import socket
    from collections.abc import Awaitable, Callable

    from flockmq.features.http.server import HttpServer
    from flockmq_agent.core.config.device_config import HttpConfig

logger = get_logger(__name__)


class HttpPort:
    """Listens for the HTTP server of one device.

    Args:
        config: `[http]` of device.toml.
        device: The device's name.
        load: Creates the server.
    """

    def __init__(
        self, config: HttpConfig, device: str, load: Callable[[], Awaitable[HttpServer]]
    ) -> None:
        self._config = config
        self._device = device
        self._load = load
        self._sockets: list[socket.socket] = []
        self._server: HttpServer | None = None
        self._task: asyncio.Task[None] | None = None
        at = Address(config.host, config.port)
        self._opener = PortOpener(device, "HTTP server", at, "port", self._listen)
        self.failure = ""
        """Why the server could not be loaded; empty if nothing has failed."""
        self.number = 0
        """The listening port; 0 while it could not be opened."""

    async def start(self) -> None:
        """Start listening. If the port is in use, keep retrying in the background."""
        await self._opener.open()
        self._task = start_task(self._serve(), f"{self._device} HTTP")

    async def stop(self) -> None:
        """Close everything. Harmless if it was not started."""
        await cancel_and_wait(self._task)
        if self._server is not None:
            await self._server.stop()
        self._close_sockets()

    def _close_sockets(self) -> None:
        for sock in self._sockets:
            sock.close()

    def report(self) -> HttpStatus:
        """Return the state for `flockmq status`."""
        scheme = "http" if is_loopback(self._config.host) else "https"
        connections = self._server.connections if self._server is not None else None
        return HttpStatus(
            address=f"{scheme}://{Address(self._config.host, self.number or self._config.port)}",
            problem=self._opener.problem,
            connections=len(connections.open) if connections is not None else 0,
            refused=dict(connections.counters) if connections is not None else {},
        )

    async def _listen(self) -> None:
        """Open the port. Raises OSError."""
        first = listen_on(self._config.host, self._config.port)
        second = listen_on_ipv6_loopback(first) if is_loopback(self._config.host) else None
        self._sockets = list(filter(None, (first, second)))
        self.number = first.getsockname()[1]
        logger.info("%s: HTTP server on %s", self._device, self.report().address)

    async def _serve(self) -> None:
        await self._opener.retry()
        loop, has_client = asyncio.get_running_loop(), asyncio.Event()
        for sock in self._sockets:
            loop.add_reader(sock, has_client.set)
        try:
            await has_client.wait()
        finally:
            for sock in self._sockets:
                loop.remove_reader(sock)
        try:
            self._server = await self._load()
        except Exception as error:  # noqa: BLE001 - an import may raise anything
            self.failure = root_reason(error)
            logger.error("%s: the HTTP server cannot be started: %s", self._device, self.failure)
            self._close_sockets()
            return
        await self._server.serve(self._sockets)
