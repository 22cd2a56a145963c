"""Notices that the reader of standard output has gone, as `head` does, without waiting for the next write."""

import asyncio
import fcntl
import os
import stat
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from flockmq_broker.api.runtime import time_limit


@asynccontextmanager
async def until_output_closes() -> AsyncIterator[None]:
    """End the block early, and without an error, if standard output is a pipe whose reader closes it."""
    pipe = _output_pipe()
    if pipe is None:
        yield
        return
    loop = asyncio.get_running_loop()

    def on_closed() -> None:
        loop.remove_reader(pipe)
        limit.reschedule(loop.time())

    try:
        async with time_limit(None) as limit:
            # The writing end of a pipe counts as readable only once it has no reader.
            loop.add_reader(pipe, on_closed)
            yield
    except TimeoutError:
        if not limit.expired():
            raise
    finally:
        loop.remove_reader(pipe)


def _output_pipe() -> int | None:
    """Return the descriptor of standard output if it is the writing end of a pipe."""
    try:
        descriptor = sys.stdout.fileno()
    except (OSError, ValueError):  # the stream was replaced
        return None
    is_pipe = stat.S_ISFIFO(os.fstat(descriptor).st_mode)
    only_writes = fcntl.fcntl(descriptor, fcntl.F_GETFL) & os.O_ACCMODE == os.O_WRONLY
    return descriptor if is_pipe and only_writes else None
