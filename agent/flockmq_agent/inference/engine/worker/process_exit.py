"""Ends a child process, and explains how it ended.

A process first gets time to exit, because its own exit status explains more than SIGKILL does. The last line of its
standard error is added. A process that survives SIGKILL hangs in a driver; it is logged and left.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
from typing import TYPE_CHECKING, Final, NamedTuple, Protocol, Self

from flockmq_broker.base.logs import get_logger

if TYPE_CHECKING:
    from flockmq_agent.inference.engine.limits import InferenceLimits

__all__ = ["KILLED", "LATE", "ChildProcess", "ProcessEnd", "StderrTail", "wait_or_kill"]

logger = get_logger(__name__)

CHUNK_BYTES = 4096
KILLED: Final = "was killed by SIGKILL"
"""The cause if something else than this device killed a process: usually the kernel, because memory ran out."""
LATE: Final = ("sent no reply within", "was killed by SIGALRM")
"""The causes if a worker was late, by this device's time-out or by the worker's own alarm."""


class ChildProcess(Protocol):
    """A child process."""

    @property
    def pid(self) -> int:
        """Its process id."""

    def kill(self) -> None:
        """Kill it. Raises ProcessLookupError if it has ended."""

    async def wait(self) -> int | None:
        """Wait for its end. Return its exit status as in subprocess; None if it is unknown."""


class ProcessEnd(NamedTuple):
    """How a process ended."""

    cause: str
    """Fits after "the worker": "was killed by SIGSEGV"."""
    stderr_tail: str
    """The last line of its standard error, in brackets after a space; empty if there is none."""


class StderrTail:
    """A pipe for a process's standard error, whose end is kept. Use `with` until the process has inherited it.

    Args:
        bytes_max: How much of the end is kept.
        source: Where to read it if the process has its pipe already; None: create one.
    """

    def __init__(self, bytes_max: int, source: int | None = None) -> None:
        self._bytes_max = bytes_max
        self._kept = b""
        self._over = asyncio.Event()
        self._loop = asyncio.get_running_loop()
        self._from, self.pipe = os.pipe() if source is None else (source, -1)
        os.set_blocking(self._from, False)
        self._loop.add_reader(self._from, self._read)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        """Close the write end here; the process has its own copy if it was started."""
        os.close(self.pipe)

    async def wait(self) -> None:
        """Wait until the process has closed the pipe."""
        await self._over.wait()

    @property
    def text(self) -> str:
        """The last line that is not empty, in brackets after a space; empty if there is none."""
        lines = self._kept.decode("utf-8", "replace").splitlines()
        # TFLite's greeting does not explain the end of a process.
        meaningful = [line for line in lines if line.strip() and not line.startswith("INFO:")]
        return f" ({meaningful[-1].strip()[:200]})" if meaningful else ""

    def _read(self) -> None:
        try:
            stderr_tail = os.read(self._from, CHUNK_BYTES)
        except BlockingIOError:
            return
        if stderr_tail:
            self._kept = (self._kept + stderr_tail)[-self._bytes_max :]
            logger.debug("standard error of an inference process: %r", stderr_tail)
        else:
            self._loop.remove_reader(self._from)
            os.close(self._from)
            self._over.set()


async def wait_or_kill(
    process: ChildProcess, stderr_tail: StderrTail, grace_s: float, limits: InferenceLimits
) -> ProcessEnd:
    """Wait for a process to exit, kill it after `grace_s`, and describe how it ended."""
    ending = asyncio.create_task(_end(process, stderr_tail))
    if grace_s > 0:
        await asyncio.wait({ending}, timeout=grace_s)
    if not ending.done():
        with contextlib.suppress(ProcessLookupError):
            process.kill()
        await asyncio.wait({ending}, timeout=limits.kill_timeout_s)
    if not ending.done():
        ending.cancel()
        logger.error("inference process %d does not end after SIGKILL", process.pid)
        return ProcessEnd("does not end after SIGKILL", stderr_tail.text)
    return ProcessEnd(_describe(ending.result()), stderr_tail.text)


async def _end(process: ChildProcess, stderr_tail: StderrTail) -> int | None:
    """Wait for the process and the end of its standard error."""
    status = await process.wait()
    await stderr_tail.wait()
    return status


def _describe(status: int | None) -> str:
    """Describe how a process ended, from its exit status as in subprocess."""
    if status is None:
        return "ended with an unknown status"
    if status < 0:
        try:
            return f"was killed by {signal.Signals(-status).name}"
        except ValueError:  # only the first and last real-time signals have names
            return f"was killed by signal {-status}"
    return f"ended with status {status}"
