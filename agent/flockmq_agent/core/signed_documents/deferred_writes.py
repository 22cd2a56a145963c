"""Retries failed writes of a device's persistent state until the disk accepts them."""

from __future__ import annotations

import asyncio
import contextlib
from typing import TYPE_CHECKING, Final

from flockmq_broker.api.errors import SecretUnusable
from flockmq_broker.api.runtime import get_logger, run_to_completion, start_task

if TYPE_CHECKING:
    from collections.abc import Callable

logger = get_logger(__name__)

RETRY_S: Final = 10.0
"""Interval between retries of a failed write. The value is an estimate, not measured."""


class WriteRetrier:
    """Retries failed writes in the background. Only the newest write for each name is kept."""

    def __init__(self) -> None:
        self._waiting: dict[str, Callable[[], None]] = {}
        self._writing = asyncio.Lock()
        """Held during each write, so that an older one never follows a newer one."""
        self._task: asyncio.Task[None] | None = None

    async def write(self, name: str, step: Callable[[], None], until_then: str) -> None:
        """Write now, and retry in the background if that fails. Cancelling the caller does not abandon the write.

        Args:
            name: Identifies the data. A pending earlier write with this name is dropped.
            step: Performs the write. It blocks, and raises `SecretUnusable` on failure.
            until_then: The consequence of a failure, for the log.
        """
        await run_to_completion(self._write(name, step, until_then))

    async def close(self) -> None:
        """Try the failed writes a last time."""
        if self._task is not None:
            self._task.cancel()
        await self._retry()

    async def _write(self, name: str, step: Callable[[], None], until_then: str) -> None:
        async with self._writing:
            self._waiting.pop(name, None)
            try:
                await asyncio.to_thread(step)
            except SecretUnusable as error:
                logger.error("%s, until the disk can be written: %s", until_then, error)
                self._waiting[name] = step
        if self._waiting and (self._task is None or self._task.done()):
            self._task = start_task(self._repeat(), "retrying failed writes")

    async def _repeat(self) -> None:
        while self._waiting:
            await asyncio.sleep(RETRY_S)
            await run_to_completion(self._retry())

    async def _retry(self) -> None:
        async with self._writing:
            with contextlib.suppress(SecretUnusable):  # the first failure was logged
                for name, step in [*self._waiting.items()]:
                    await asyncio.to_thread(step)
                    del self._waiting[name]
