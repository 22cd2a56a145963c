"""Runs the writes of a store in a thread, and lets the event loop wait for each only briefly.

A write to the page cache takes microseconds, but the kernel can block it for seconds while an SD card is busy. Nothing
tells this in advance. A write that ends in time looks like a plain call, so turns keep their order and their latency.
"""

from __future__ import annotations

import asyncio
import contextlib
import threading
from functools import partial
from queue import Empty, SimpleQueue
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Callable

PATIENCE_S: Final = 0.01
"""How long the event loop waits for a write: a tenth of a usual scan period, and twice the time for which another
thread may keep the interpreter."""


class WriteThread:
    """Runs one write at a time. The thread starts with the first.

    Args:
        on_late_end: Called in the event loop when a write has ended for which `run` has returned False.
    """

    def __init__(self, on_late_end: Callable[[], None]) -> None:
        self.on_late_end = on_late_end
        self._steps: SimpleQueue[Callable[[], None] | None] = SimpleQueue()
        self._outcomes: SimpleQueue[Exception | None] = SimpleQueue()
        self._is_started = False

    def run(self, write: Callable[[], None]) -> bool:
        """Start a write, and return as `wait` does after at most PATIENCE_S."""
        if not self._is_started:
            try:
                threading.Thread(target=self._work, name="journal", daemon=True).start()
            except RuntimeError:  # the system has no thread left
                write()
                return True
            self._is_started = True
        self._steps.put(partial(self._write, write))
        if self.wait(PATIENCE_S):
            return True
        self._steps.put(partial(self._notify, asyncio.get_running_loop()))
        return False

    def wait(self, timeout_s: float | None) -> bool:
        """Return whether the running write ends within a time. If it fails, raise its exception."""
        try:
            error = self._outcomes.get(timeout=timeout_s)
        except Empty:
            return False
        if error is not None:
            raise error
        return True

    def close(self) -> None:
        """Let the thread end."""
        self._steps.put(None)

    def _work(self) -> None:
        for step in iter(self._steps.get, None):
            step()

    def _write(self, write: Callable[[], None]) -> None:
        try:
            write()
        except Exception as error:  # noqa: BLE001 - `wait` raises it
            self._outcomes.put(error)
        else:
            self._outcomes.put(None)

    def _notify(self, loop: asyncio.AbstractEventLoop) -> None:
        with contextlib.suppress(RuntimeError):  # the loop is closed
            loop.call_soon_threadsafe(self.on_late_end)
