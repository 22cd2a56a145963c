"""Writes files in a thread, for code in the event loop that need not know when they are stored."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import TypeAlias

RunWrite: TypeAlias = Callable[[Callable[[], None]], None]
"""Runs a blocking write, or takes on the duty to run it until it succeeds."""


def write_now(write: Callable[[], None]) -> None:
    """Run a write in this thread."""
    write()


class BackgroundWrites:
    """Runs writes in their order. Each replaces a whole file, so only the newest of a name is tried again.

    Args:
        on_error: Called in the event loop with the name and the error of a write that has failed.
    """

    def __init__(self, on_error: Callable[[str, BaseException], None]) -> None:
        self._on_error = on_error
        self._thread = ThreadPoolExecutor(1, "files")
        self._running: dict[str, asyncio.Future[None]] = {}
        self._failed: dict[str, Callable[[], None]] = {}

    def start(self, name: str, write: Callable[[], None]) -> None:
        """Start a write. It takes the place of an earlier one of this name that has not begun."""
        self._failed.pop(name, None)
        if name in self._running:
            self._running.pop(name).cancel()
        try:
            running = asyncio.get_running_loop().run_in_executor(self._thread, write)
        except RuntimeError as error:  # no thread can be started
            self._fail(name, write, error)
        else:
            self._running[name] = running
            running.add_done_callback(partial(self._on_end, name, write))

    def retry(self) -> None:
        """Start the failed writes again."""
        for name, write in list(self._failed.items()):
            self.start(name, write)

    async def finish(self) -> None:
        """Wait for the writes that were started."""
        if self._running:
            await asyncio.wait(self._running.values())

    def _on_end(self, name: str, write: Callable[[], None], ended: asyncio.Future[None]) -> None:
        if self._running.get(name) is ended:
            del self._running[name]
            if (error := ended.exception()) is not None:
                self._fail(name, write, error)

    def _fail(self, name: str, write: Callable[[], None], error: BaseException) -> None:
        self._failed[name] = write
        self._on_error(name, error)
