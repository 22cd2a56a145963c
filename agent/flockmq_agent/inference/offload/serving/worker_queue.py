"""Gives requests their turn at a worker: the device's own first, then those of others, and none after its deadline."""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections import deque
from typing import NamedTuple

from flockmq_agent.inference.offload.limits import OWN_WAITING_MAX

__all__ = ["QueueFull", "TooLate", "WorkerQueue"]


class QueueFull(Exception):
    """Too many requests are waiting."""


class TooLate(Exception):
    """The deadline passed before the request had its turn."""


class _Waiter(NamedTuple):
    turn: asyncio.Future[None]
    due_s: float


class WorkerQueue:
    """The turns at one worker. Use `take`, and `end` afterwards.

    Args:
        waiting_max: How many requests of others may wait.
    """

    def __init__(self, waiting_max: int) -> None:
        self._waiting_max = waiting_max
        self._taken = False
        self._own: deque[_Waiter] = deque()
        self._others: deque[_Waiter] = deque()

    @property
    def waiting(self) -> int:
        """The number of requests that wait or run."""
        return len(self._own) + len(self._others) + self._taken

    async def take(self, due_s: float, *, own: bool) -> None:
        """Wait for a turn.

        Args:
            due_s: The latest time to begin, on the monotonic clock.
            own: Whether the request is this device's own.

        Raises:
            QueueFull: Too many requests are waiting.
            TooLate: That time has passed.
        """
        left_s = due_s - time.monotonic()
        if left_s < 0:
            raise TooLate
        if not self._taken:
            self._taken = True
            return
        queue = self._own if own else self._others
        if len(queue) >= (OWN_WAITING_MAX if own else self._waiting_max):
            raise QueueFull
        waiter = _Waiter(asyncio.get_running_loop().create_future(), due_s)
        queue.append(waiter)
        try:
            async with asyncio.timeout(left_s):
                await waiter.turn
        except (asyncio.CancelledError, TimeoutError) as error:
            turn = waiter.turn
            if turn.done() and not turn.cancelled() and turn.exception() is None:
                self.end()  # it had its turn already
            with contextlib.suppress(ValueError):  # it was taken out
                queue.remove(waiter)
            if isinstance(error, TimeoutError):
                raise TooLate from None
            raise

    def end(self) -> None:
        """Pass the turn on."""
        now_s = time.monotonic()
        for queue in (self._own, self._others):
            while queue:
                turn, due_s = queue.popleft()
                if turn.done():
                    continue  # it was cancelled
                if now_s <= due_s:
                    turn.set_result(None)
                    return
                turn.set_exception(TooLate())
        self._taken = False
