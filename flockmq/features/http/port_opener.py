"""Opens the port of one of the device's servers, and retries while that fails, such as when the port is in use."""

from __future__ import annotations

import asyncio
import errno
from typing import TYPE_CHECKING

from flockmq_agent.core.interfaces.http_limits import RETRY_S
from flockmq_broker.api.runtime import error_text, get_logger

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from flockmq_agent.core.config.addresses import Address

logger = get_logger(__name__)


class PortOpener:
    """Opens the port of a server. The device runs without the server until that succeeds.

    Args:
        device: The device's name, for the log.
        server: The server's description, such as `HTTP server`.
        address: The address to listen on.
        setting: The key in `[http]` that sets the port.
        listen: Opens the port, or raises OSError.
    """

    def __init__(
        self,
        device: str,
        server: str,
        address: Address,
        setting: str,
        listen: Callable[[], Awaitable[None]],
    ) -> None:
        self._device = device
        self._server = server
        self._address = address
        self._setting = setting
        self._listen = listen
        self.problem = ""
        """Why the last attempt failed; empty if the port is open."""

    async def open(self) -> None:
        """Try to open the port. A failure is stored in `problem` and logged once."""
        try:
            await self._listen()
        except OSError as error:
            taken = error.errno == errno.EADDRINUSE
            why = "another program uses it" if taken else error_text(error)
            problem = f"no {self._server} on {self._address}: {why}; set {self._setting} in [http] to a free port"
            if problem != self.problem:
                logger.warning("%s: %s", self._device, problem)
            self.problem = problem
        else:
            self.problem = ""

    async def retry(self) -> None:
        """Retry until the port is open. Call `open` first."""
        while self.problem:
            await asyncio.sleep(RETRY_S)
            await self.open()
