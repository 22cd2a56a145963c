"""`LoopThread`: an event loop in a thread of its own, for foreign code that may block."""

import asyncio
import threading
from collections.abc import Awaitable, Coroutine
from concurrent.futures import Future
from typing import Any, TypeVar

T = TypeVar("T")


class LoopThread:
    """An event loop in a daemon thread, so that code that blocks for ever does not keep the process alive."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._loop: Future[asyncio.AbstractEventLoop] = Future()
        self._stopping = asyncio.Event()  # used in the thread's loop

    async def start(self) -> None:
        """Return when the loop runs."""
        self._loop, self._stopping = Future(), asyncio.Event()
        run = self._run(self._stopping)
        threading.Thread(target=_run_on_asyncio, args=(run,), name=self._name, daemon=True).start()
        await asyncio.wrap_future(self._loop)

    def call(self, work: Coroutine[Any, Any, T]) -> Awaitable[T]:
        """Run a coroutine in the thread."""
        return asyncio.wrap_future(asyncio.run_coroutine_threadsafe(work, self._loop.result(0)))

    def stop(self) -> None:
        """Cancel the thread's tasks and end it, without waiting."""
        self._loop.result(0).call_soon_threadsafe(self._stopping.set)

    async def _run(self, stopping: asyncio.Event) -> None:
        self._loop.set_result(asyncio.get_running_loop())
        await stopping.wait()


def _run_on_asyncio(work: Coroutine[Any, Any, None]) -> None:
    """Run asyncio's own loop, even if a program has installed uvloop's policy, as stock amqtt does."""
    with asyncio.Runner(loop_factory=asyncio.SelectorEventLoop) as runner:
        runner.run(work)
