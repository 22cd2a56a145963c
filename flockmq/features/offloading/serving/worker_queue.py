"""Priority queue for one worker: the device's own requests run first, and expired requests are dropped."""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections import deque
from typing import NamedTuple

from flockmq.features.offloading.limits import OWN_WAITING_MAX
from flockmq_broker.api.runtime import time_limit


class WorkerQueueFullError(Exception):
    """Too many requests are waiting."""


class QueueDeadlineError(Exception):
    """The deadline passed before the request reached the worker."""


class _Waiter(NamedTuple):
    turn: asyncio.Future[None]
    due_s: float


class WorkerQueue:
    """Grants exclusive use of one worker. Acquire it with `take`, and release it with `end`.

    Args:
        waiting_max: Maximum number of queued requests from other devices.
    """

    def __init__(self, waiting_max: int) -> None:
        self._waiting_max = waiting_max
        self._taken = False
        self._own: deque[_Waiter] = deque()
        self._others: deque[_Waiter] = deque()

    @property
    def waiting(self) -> int:
        """The number of queued and running requests."""
        return len(self._own) + len(self._others) + self._taken

    async def take(self, due_s: float, *, own: bool) -> None:
        """Wait for exclusive use of the worker.

        Args:
            due_s: The latest time to begin, on the monotonic clock.
            own: Whether the request is this device's own.

        Raises:
            WorkerQueueFullError: Too many requests are waiting.
            QueueDeadlineError: `due_s` has passed.
        """
        left_s = due_s - time.monotonic()
        if left_s < 0:
            raise QueueDeadlineError
        if not self._taken:
            self._taken = True
            return
        queue = self._own if own else self._others
        if len(queue) >= (OWN_WAITING_MAX if own else self._waiting_max):
            raise WorkerQueueFullError
        waiter = _Waiter(asyncio.get_running_loop().create_future(), due_s)
        queue.append(waiter)
        try:
            async with time_limit(left_s):
                await waiter.turn
        except (asyncio.CancelledError, TimeoutError) as error:
            turn = waiter.turn
            if turn.done() and not turn.cancelled() and turn.exception() is None:
                self.end()  # the worker had already been granted to this request
            with contextlib.suppress(ValueError):  # `end` has already removed the waiter
                queue.remove(waiter)
            if isinstance(error, TimeoutError):
                raise QueueDeadlineError from None
            raise

    def end(self) -> None:
        """Release the worker, and grant it to the next request that has not expired."""
        now_s = time.monotonic()
        for queue in (self._own, self._others):
            while queue:
                turn, due_s = queue.popleft()
                if turn.done():
                    continue  # the request was cancelled
                if now_s <= due_s:
                    turn.set_result(None)
                    return
                turn.set_exception(QueueDeadlineError())
        self._taken = False
