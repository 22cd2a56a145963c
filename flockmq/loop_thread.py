"""An event loop in a thread of its own, for code without asyncio.

A forked child has a copy of the loop but not its thread, and shares the loop's sockets with its parent. So the child
must neither use the loop nor close it.
"""

from __future__ import annotations

import asyncio
import os
from concurrent.futures import CancelledError
from threading import RLock, Thread, current_thread
from typing import TYPE_CHECKING, Any, Final, TypeVar

from flockmq_agent.contract.errors import ConfigError
from flockmq_broker.api.runtime import cancel_and_wait, loop_factory

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine

__all__ = ["LoopThread"]

T = TypeVar("T")
_CLOSED: Final = "this connection is closed; call flockmq.connect again"
_FORKED: Final = (
    "this connection belongs to the process that made it, and this one was forked from it; call flockmq.connect in "
    "each process, for example in the initializer of a pool"
)


class LoopThread:
    """Runs coroutines on a background event loop on behalf of other threads.

    Args:
        name: The name of the thread.
    """

    def __init__(self, name: str) -> None:
        self._loop = loop_factory()()
        self._thread = Thread(target=self._loop.run_forever, name=name, daemon=True)
        self._lock = RLock()
        self._is_closed = False
        self._process = os.getpid()
        self._thread.start()

    @property
    def is_inherited(self) -> bool:
        """Whether the caller is running in a forked child of the process that has the thread."""
        return os.getpid() != self._process

    @property
    def is_current(self) -> bool:
        """Whether the caller is running in the loop's thread."""
        return current_thread() is self._thread

    def run(self, coroutine: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine in the loop's thread, and block until it returns. Ctrl-C cancels the coroutine.

        Raises:
            ConfigError: The thread was closed before or during the call, or belongs to another process.
        """
        if self.is_inherited:
            coroutine.close()
            raise ConfigError(_FORKED)
        with self._lock:
            if self._is_closed:
                coroutine.close()
                raise ConfigError(_CLOSED)
            future = asyncio.run_coroutine_threadsafe(coroutine, self._loop)
        try:
            return future.result()
        except CancelledError:
            raise ConfigError(_CLOSED) from None
        finally:
            future.cancel()

    def call_soon(self, callback: Callable[[], None]) -> None:
        """Schedule a callback in the loop's thread, unless the thread has been closed or belongs to another process."""
        if self.is_inherited:
            return
        with self._lock:
            if not self._is_closed:
                self._loop.call_soon_threadsafe(callback)

    def close(self) -> None:
        """Cancel all running coroutines and end the thread. Idempotent."""
        with self._lock:
            if self._is_closed:
                return
            self._is_closed = True
        asyncio.run_coroutine_threadsafe(_cancel_others(), self._loop).result()
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()


async def _cancel_others() -> None:
    await cancel_and_wait(*asyncio.all_tasks() - {asyncio.current_task()})
