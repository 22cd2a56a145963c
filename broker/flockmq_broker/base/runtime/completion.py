"""Cancellation helpers: ends tasks, shields steps that must not be interrupted, and times out those that stall.

Shielding is needed because a thread continues when its caller is cancelled, so a file that it opens would never be
closed, and because interrupting an inference loses the worker process. A shielded step must end within seconds. An
exception that it raises after the cancellation is dropped.
"""

from __future__ import annotations

import asyncio
import contextlib
from typing import TYPE_CHECKING, Any, TypeVar

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine

T = TypeVar("T")


def _keep(result: object) -> None:
    del result


async def run_to_completion(
    step: Coroutine[None, None, T], discard: Callable[[T], None] = _keep
) -> T:
    """Run a step to its end, even if the caller is cancelled. Return its result.

    Args:
        step: The step.
        discard: Called with the result if the caller was cancelled.
    """
    task = asyncio.ensure_future(step)
    try:
        return await asyncio.shield(task)
    except asyncio.CancelledError:
        while not task.done():
            with contextlib.suppress(asyncio.CancelledError):  # wait even if cancelled again
                await asyncio.wait({task})
        with contextlib.suppress(Exception):
            discard(task.result())
        raise


async def run_while_progressing(
    step: Coroutine[None, None, T], progress: Callable[[], int], patience_s: float
) -> T:
    """Run a step, but cancel it when its progress stops. Return its result.

    Args:
        step: The step.
        progress: Returns a number that changes while the step progresses; 0 at the start.
        patience_s: How long the number may stay the same.

    Raises:
        TimeoutError: There was no progress.
    """
    task = asyncio.ensure_future(step)
    before = 0
    try:
        while not (await asyncio.wait({task}, timeout=patience_s))[0]:
            last, before = before, progress()
            if before == last:
                raise TimeoutError
        return task.result()
    finally:
        await cancel_and_wait(task)


async def cancel_and_wait(*tasks: asyncio.Future[Any] | None) -> None:
    """Cancel tasks, and wait until all have ended, with whatever exception. None stands for one that never began."""
    begun = [task for task in tasks if task is not None]
    for task in begun:
        task.cancel()
    await asyncio.gather(*begun, return_exceptions=True)
