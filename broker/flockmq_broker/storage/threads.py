"""Runs blocking disk operations off the event loop."""

import asyncio
from collections.abc import Callable
from typing import TypeVar

from flockmq_broker.base.errors import StoreFailed

T = TypeVar("T")


async def in_thread(step: Callable[[], T]) -> T:
    """Run a blocking method of the store in a thread.

    Raises:
        StoreFailed: The method failed, or no thread could be started.
    """
    try:
        return await asyncio.to_thread(step)
    except RuntimeError as error:
        if "after" in str(error) and "shutdown" in str(error):
            return step()  # the program ends, so nobody waits for this thread
        reason = f"the disk cannot be synced, because no thread could be started: {error}"
        raise StoreFailed(reason) from error
