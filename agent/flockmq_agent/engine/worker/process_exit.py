"""Terminates a child process, and describes how it ended.

The process first gets time to exit, because its own exit status explains more than SIGKILL does. The description
includes the last line of its standard error. A process that survives SIGKILL is stuck in a driver; it is logged and
abandoned.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
from typing import TYPE_CHECKING, Final, NamedTuple, Protocol, Self

from flockmq_broker.api.runtime import get_logger

if TYPE_CHECKING:
    from flockmq_agent.engine.limits import InferenceLimits

logger = get_logger(__name__)

CHUNK_BYTES = 4096
KILLED: Final = "was killed by SIGKILL"
"""The cause reported if something other than this device killed a process, usually the kernel's OOM killer."""
LATE: Final = ("sent no reply within", "was killed by SIGALRM")
"""Prefixes of the causes that mean a time-out: the device's timer, and the worker's own alarm."""


class ChildProcess(Protocol):
    """A child process."""

    @property
    def pid(self) -> int:
        """The process id."""

    def kill(self) -> None:
        """Kill the process. Raises ProcessLookupError if it has ended."""

    async def wait(self) -> int | None:
        """Wait for the process to end. Return its exit status as in `subprocess`; None if it is unknown."""


class ProcessEnd(NamedTuple):
    """How a process ended."""

    cause: str
    """A phrase that follows "the worker", such as "was killed by SIGSEGV"."""
    stderr_tail: str
    """The last line of its standard error, in brackets after a space; empty if there is none."""


class StderrTail:
    """A pipe that keeps the tail of a process's standard error. Start the process inside the `with` block.

    Args:
        bytes_max: Size of the tail that is kept.
        source: Read end of the pipe if the process already has one; None to create a pipe.
    """

    def __init__(self, bytes_max: int, source: int | None = None) -> None:
        self._bytes_max = bytes_max
        self._tail = b""
        self._closed = asyncio.Event()
        self._loop = asyncio.get_running_loop()
        self._read_end, self.pipe = os.pipe() if source is None else (source, -1)
        os.set_blocking(self._read_end, False)
        self._loop.add_reader(self._read_end, self._read)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        """Close the write end here; the process has its own copy if it was started."""
        os.close(self.pipe)

    async def wait(self) -> None:
        """Wait until the process has closed the pipe."""
        await self._closed.wait()

    @property
    def text(self) -> str:
        """The last line that is not empty, in brackets after a space; empty if there is none."""
        lines = self._tail.decode("utf-8", "replace").splitlines()
        # TFLite's start-up banner does not explain why a process ended.
        meaningful = [line for line in lines if line.strip() and not line.startswith("INFO:")]
        return f" ({meaningful[-1].strip()[:200]})" if meaningful else ""

    def _read(self) -> None:
        try:
            stderr_tail = os.read(self._read_end, CHUNK_BYTES)
        except BlockingIOError:
            return
        if stderr_tail:
            self._tail = (self._tail + stderr_tail)[-self._bytes_max :]
            logger.debug("standard error of an inference process: %r", stderr_tail)
        else:
            self._loop.remove_reader(self._read_end)
            os.close(self._read_end)
            self._closed.set()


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
        logger.error("inference process %d does not exit after SIGKILL", process.pid)
        return ProcessEnd("does not exit after SIGKILL", stderr_tail.text)
    return ProcessEnd(_describe(ending.result()), stderr_tail.text)


async def _end(process: ChildProcess, stderr_tail: StderrTail) -> int | None:
    """Wait until the process has exited and its standard error is closed."""
    status = await process.wait()
    await stderr_tail.wait()
    return status


def _describe(status: int | None) -> str:
    """Describe how a process ended, from its exit status as in subprocess."""
    if status is None:
        return "exited with an unknown status"
    if status < 0:
        try:
            return f"was killed by {signal.Signals(-status).name}"
        except ValueError:  # only the first and last real-time signals have names
            return f"was killed by signal {-status}"
    return f"exited with status {status}"
