"""Shares one fork server among all inference clients of an event loop.

The first request for a worker starts the fork server, or restarts it after it was lost. It is stopped when the last
client releases it. If it fails to start, the caller gets WorkerLost, and the next request tries again.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

from flockmq_agent.engine.worker.fork_server.process import ForkServerProcess

if TYPE_CHECKING:
    from collections.abc import Sequence

    from flockmq_agent.engine.limits import InferenceLimits
    from flockmq_agent.engine.worker.fork_server.process import ForkedProcess
    from flockmq_agent.engine.worker.settings import WorkerSettings

_BY_LOOP: dict[asyncio.AbstractEventLoop, SharedForkServer] = {}


class SharedForkServer:
    """Reference-counted handle to the fork server of one event loop. Obtain it with `hold`.

    Attributes:
        holders: Number of clients that use the fork server.
    """

    def __init__(self) -> None:
        self.holders = 0
        self._process: ForkServerProcess | None = None
        self._starting = asyncio.Lock()

    @classmethod
    def hold(cls) -> SharedForkServer:
        """Return the fork server of the running loop. Call `release` once for each `hold`."""
        fork_server = _BY_LOOP.setdefault(asyncio.get_running_loop(), cls())
        fork_server.holders += 1
        return fork_server

    async def release(self) -> None:
        """Drop one reference. The last call stops the process and waits until it has ended."""
        self.holders -= 1
        if self.holders == 0:
            del _BY_LOOP[asyncio.get_running_loop()]
            if self._process is not None:
                await self._process.close()

    async def fork(
        self, settings: WorkerSettings, descriptors: Sequence[int], limits: InferenceLimits
    ) -> ForkedProcess:
        """Fork a worker; see `ForkServerProcess.fork`. Raises WorkerLost, OSError."""
        async with self._starting:  # start only one fork server
            if self._process is None or self._process.lost:
                self._process = await ForkServerProcess.start(limits)
            process = self._process
        return await process.fork(settings, descriptors, limits)
