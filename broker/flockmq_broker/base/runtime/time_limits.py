"""Replacements for `asyncio.timeout` and `asyncio.timeout_at` that also work in a task that was cancelled earlier.

When a limit expires in such a task, Python 3.11.2, which Raspberry Pi OS 12 has, raises CancelledError instead of
TimeoutError. This affects cleanup after Ctrl-C, and can affect all code that follows a failed `TaskGroup`.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from types import TracebackType


def time_limit(seconds: float | None) -> TimeLimit:
    """Limit an `async with` block to this many seconds; None sets no limit."""
    return TimeLimit(asyncio.timeout(seconds))  # noqa: TID251 - this is its replacement


def time_limit_at(deadline_s: float | None) -> TimeLimit:
    """Limit an `async with` block to this time on the event loop's clock; None sets no limit."""
    return TimeLimit(asyncio.timeout_at(deadline_s))  # noqa: TID251 - this is its replacement


async def wait_for_event(event: asyncio.Event, seconds: float | None) -> bool:
    """Wait until an event is set, for at most this many seconds. Return False if the time has run out."""
    try:
        async with time_limit(seconds):
            return await event.wait()
    except TimeoutError:
        return False


class TimeLimit:
    """Raises TimeoutError when a timeout has expired, unless the task was also cancelled during the block."""

    def __init__(self, timeout: asyncio.Timeout) -> None:
        self._timeout = timeout

    async def __aenter__(self) -> asyncio.Timeout:
        task = asyncio.current_task()
        assert task is not None, "this runs in a task"
        if task.cancelling():
            # Raises a cancellation that is still pending, which must not count as an earlier one.
            await asyncio.sleep(0)
        self._task, self._earlier_cancellations = task, task.cancelling()
        return await self._timeout.__aenter__()

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        await self._timeout.__aexit__(kind, error, traceback)
        if (
            kind is asyncio.CancelledError
            and self._timeout.expired()
            and self._task.cancelling() <= self._earlier_cancellations
        ):
            raise TimeoutError from error
