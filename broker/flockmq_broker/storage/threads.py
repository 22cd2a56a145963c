"""Runs blocking disk operations off the event loop."""

import asyncio
from collections.abc import Callable

from flockmq_broker.base.errors import StoreFailed

__all__ = ["in_thread"]


async def in_thread(step: Callable[[], None]) -> None:
    """Run a blocking method of the store in a thread.

    Raises:
        StoreFailed: The method failed, or no thread could be started.
    """
    try:
        await asyncio.to_thread(step)
    except RuntimeError as error:
        if "after" in str(error) and "shutdown" in str(error):
            step()  # the program ends, so nobody waits for this thread
            return
        reason = f"the disk cannot be synced, because no thread could be started: {error}"
        raise StoreFailed(reason) from error
