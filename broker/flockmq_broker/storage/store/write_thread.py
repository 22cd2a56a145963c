"""Runs the writes of a store in a thread, and lets the event loop wait for each only briefly.

A write to the page cache takes microseconds, but the kernel can block it for seconds while an SD card is busy. Nothing
tells this in advance. A write that ends in time looks like a plain call, so turns keep their order and their latency.

The thread runs on the event loop's CPU, which is free while the loop waits. Left to itself, Linux wakes the thread on
another CPU, where it may wait for a whole time slice of another process. With busy cores, the slowest hundredth of the
writes then held the loop for 4 ms instead of 0.2 ms (measured).
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import threading
from functools import partial
from queue import Empty, SimpleQueue
from typing import TYPE_CHECKING, Final

from flockmq_broker.base.runtime.libc import checked, libc

if TYPE_CHECKING:
    from collections.abc import Callable

__all__ = ["WriteThread"]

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
        self._thread_id: int | None = None
        self._cpu: int | None = None

    def run(self, write: Callable[[], None]) -> bool:
        """Start a write, and return as `wait` does after at most PATIENCE_S."""
        if self._thread_id is None:
            thread = threading.Thread(target=self._work, name="journal", daemon=True)
            try:
                thread.start()
            except RuntimeError:  # the system has no thread left
                write()
                return True
            self._thread_id = thread.native_id
        self._move_to_this_cpu()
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

    def _move_to_this_cpu(self) -> None:
        """Bind the thread to the caller's CPU. If the system refuses, the thread runs where it did."""
        assert self._thread_id is not None
        try:
            cpu = checked(libc().sched_getcpu())
            if cpu != self._cpu:
                self._cpu = cpu
                os.sched_setaffinity(self._thread_id, (cpu,))
        except (AttributeError, OSError):  # only Linux has these calls
            pass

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
