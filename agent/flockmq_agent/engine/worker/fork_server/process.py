"""The device's handle to one fork server process: starts it, requests workers, and stops it.

`flockmq run` has already forked the first fork server (`bootstrap.py`). Later ones are started as new programs.

A fork server is lost when a reply times out or its socket closes. It is then killed and never reused. Its workers keep
running; their pidfds still show when they exit, but their exit status is no longer available. Callers that wait for a
worker get WorkerLost, with the reason.
"""

from __future__ import annotations

import asyncio
import os
import site
import socket
import sys
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeVar

import flockmq_agent
import flockmq_broker
from flockmq import version
from flockmq_agent.engine.results import WorkerLost
from flockmq_agent.engine.worker import protocol as wire
from flockmq_agent.engine.worker.fork_server.bootstrap import take_early_fork_server
from flockmq_agent.engine.worker.process_exit import StderrTail, wait_or_kill
from flockmq_agent.engine.worker.protocol import Verb, WorkerMessage
from flockmq_broker.api.runtime import get_logger, kill_process, open_process, reap_process

if TYPE_CHECKING:
    from collections.abc import Sequence

    from flockmq_agent.engine.limits import InferenceLimits
    from flockmq_agent.engine.worker.process_exit import ChildProcess
    from flockmq_agent.engine.worker.settings import WorkerSettings

logger = get_logger(__name__)

T = TypeVar("T")


class ForkedProcess:
    """A forked process: a worker, or the first fork server. Implements `ChildProcess`.

    Args:
        pid: The process id.
        pidfd: Identifies the process even if its id is reused. It is closed when the process ends.
        limits: Time-outs for the fork server.
    """

    def __init__(self, pid: int, pidfd: int, limits: InferenceLimits) -> None:
        self.pid = pid
        self._pidfd = pidfd
        self._limits = limits
        self._loop = asyncio.get_running_loop()
        self._ended = asyncio.Event()
        self._status: asyncio.Future[int | None] = self._loop.create_future()
        self._loop.add_reader(pidfd, self._on_end)

    def kill(self) -> None:
        """Kill the process, unless it has ended."""
        if not self._ended.is_set():
            kill_process(self._pidfd)

    async def wait(self) -> int | None:
        """Wait for the process to end. Return its exit status; None if the fork server does not report it."""
        await self._ended.wait()
        done, _ = await asyncio.wait({self._status}, timeout=self._limits.fork_server_timeout_s)
        return self._status.result() if done else None

    def set_status(self, status: int | None) -> None:
        """Set the exit status; None if it is unknown."""
        if not self._status.done():
            self._status.set_result(status)

    def _on_end(self) -> None:
        self._loop.remove_reader(self._pidfd)
        # An orphan is reparented to process 1, which is the device itself in a container.
        if (status := reap_process(self._pidfd)) is not None:
            self.set_status(status)
        os.close(self._pidfd)
        self._ended.set()


class ForkServerProcess:
    """A running fork server. Create it with `start`, stop it with `close`.

    Attributes:
        pid: The process id.
        lost: Whether the fork server can no longer be used.
    """

    def __init__(
        self,
        process: ChildProcess,
        device: socket.socket,
        stderr_tail: StderrTail,
        limits: InferenceLimits,
    ) -> None:
        self.pid = process.pid
        self.lost = False
        self._process = process
        self._device = device
        self._stderr_tail = stderr_tail
        self._limits = limits
        self._loop = asyncio.get_running_loop()
        self._number = 0
        self._ready: asyncio.Future[None] = self._loop.create_future()
        self._requests: dict[int, asyncio.Future[ForkedProcess]] = {}
        """Pending fork requests, by request number."""
        self._workers: dict[int, ForkedProcess] = {}
        self._closing = False
        self._end_task: asyncio.Task[str] | None = None
        self._loop.add_reader(device, self._read)

    @classmethod
    async def start(cls, limits: InferenceLimits) -> ForkServerProcess:
        """Start a fork server, and return when it is ready. Raises WorkerLost, OSError."""
        forked = take_early_fork_server()
        if forked is None:
            fork_server = await cls._start_program(limits)
        else:
            process = ForkedProcess(forked.pid, open_process(forked.pid), limits)
            forked.device.settimeout(0)
            stderr_tail = StderrTail(limits.stderr_bytes_max, forked.errors)
            fork_server = cls(process, forked.device, stderr_tail, limits)
        try:
            await fork_server._wait_reply(fork_server._ready, limits.start_timeout_s)
        except BaseException:
            await fork_server.close()
            raise
        return fork_server

    @classmethod
    async def _start_program(cls, limits: InferenceLimits) -> ForkServerProcess:
        """Start a fork server as a new program. Raises OSError."""
        ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        ours.settimeout(0)
        with theirs, StderrTail(limits.stderr_bytes_max) as stderr_tail:
            try:
                process = await asyncio.create_subprocess_exec(
                    sys.executable,
                    "-P",  # do not import modules from the current folder
                    "-m",
                    "flockmq_agent.engine.worker.fork_server.main",
                    str(theirs.fileno()),
                    stdin=asyncio.subprocess.DEVNULL,
                    stdout=asyncio.subprocess.DEVNULL,
                    stderr=stderr_tail.pipe,
                    pass_fds=(theirs.fileno(),),
                    env=worker_environment(),
                )
            except BaseException:
                ours.close()
                raise
        return cls(process, ours, stderr_tail, limits)

    async def fork(
        self, settings: WorkerSettings, descriptors: Sequence[int], limits: InferenceLimits
    ) -> ForkedProcess:
        """Fork a worker. The descriptors are its socket, the shared memory and its standard error.

        The caller may close its copies afterwards. Raises WorkerLost.
        """
        self._number = (self._number + 1) % 2**32
        packet = WorkerMessage(Verb.FORK, self._number, 0, settings.pack()).pack()
        number = self._number
        forked: asyncio.Future[ForkedProcess] = self._loop.create_future()
        self._requests[number] = forked
        try:
            socket.send_fds(self._device, [packet], descriptors)
            return await self._wait_reply(forked, limits.fork_server_timeout_s)
        except (
            OSError
        ):  # the fork server died unnoticed, or has stopped reading and its socket is full
            self._disconnect(self._limits.stop_grace_s)
            raise WorkerLost(await self._wait_ended()) from None
        finally:
            del self._requests[number]

    async def close(self) -> None:
        """End the process and wait until it has ended."""
        self._closing = True
        self._disconnect(self._limits.stop_grace_s)
        await self._wait_ended()

    async def _wait_reply(self, answer: asyncio.Future[T], timeout_s: float) -> T:
        """Wait for a reply from the fork server. Raises WorkerLost."""
        await asyncio.wait({answer}, timeout=timeout_s)
        # If this process was stopped or busy, the reply may be in the socket.
        while not answer.done() and not self.lost and self._read():
            pass
        if not answer.done() and not self.lost:
            self._disconnect(0)
            await self._wait_ended()
            raise WorkerLost(
                f"was not started: its fork server sent no reply within {timeout_s:g} s"
            )
        if self.lost:
            await self._wait_ended()
        return answer.result()

    def _read(self) -> bool:
        """Read one message or end-of-file from the socket. Return False if there was nothing to read."""
        try:
            packet, descriptors, _, _ = socket.recv_fds(
                self._device, wire.MESSAGE_BYTES_MAX, 1, socket.MSG_CMSG_CLOEXEC
            )
        except BlockingIOError:
            return False
        except OSError:
            packet, descriptors = b"", []
        if not packet:
            self._disconnect(self._limits.stop_grace_s)
            return True
        message = WorkerMessage.unpack(packet)
        request = self._requests.get(message.number)
        if message.verb is Verb.READY:
            self._ready.set_result(None)
        elif message.verb is Verb.ENDED:
            if message.number in self._workers:
                status = os.waitstatus_to_exitcode(message.value)
                self._workers.pop(message.number).set_status(status)
        elif descriptors:
            worker = ForkedProcess(message.value, descriptors[0], self._limits)
            self._workers[message.number] = worker
            if request is not None and not request.done():
                request.set_result(worker)
        elif request is not None and not request.done():
            reason = message.text or "there are too many open files"
            request.set_exception(WorkerLost(f"was not started: {reason}"))
        return True

    def _disconnect(self, grace_s: float) -> None:
        """Close the socket, which makes an idle fork server exit, and end the process."""
        if self.lost:
            return
        self.lost = True
        self._loop.remove_reader(self._device)
        self._device.close()
        for worker in self._workers.values():
            worker.set_status(None)
        self._end_task = asyncio.create_task(self._end_process(grace_s))

    async def _wait_ended(self) -> str:
        """Wait for the process to end, and return the reason. Cancelling the caller does not cancel the wait."""
        assert self._end_task is not None
        return await asyncio.shield(self._end_task)

    async def _end_process(self, grace_s: float) -> str:
        """Wait for the process to end, and fail the pending requests."""
        end = await wait_or_kill(self._process, self._stderr_tail, grace_s, self._limits)
        reason = f"was not started: its fork server {end.cause}{end.stderr_tail}"
        if not self._closing:
            logger.warning(
                "fork server of the inference workers lost: %s%s", end.cause, end.stderr_tail
            )
        answers: list[asyncio.Future[Any]] = [self._ready, *self._requests.values()]
        for answer in answers:
            if not answer.done():
                answer.set_exception(WorkerLost(reason))
                answer.exception()  # mark as retrieved: the caller may have been cancelled
        return reason


def worker_environment() -> dict[str, str]:
    """Return a child's environment: this package is importable, and OpenBLAS starts no thread pool."""
    files = flockmq_agent.__file__, flockmq_broker.__file__, version.__file__
    roots = {str(Path(file).parents[1]): None for file in files}
    # site-packages is in the path anyway, and must stay behind the standard library.
    path = [root for root in roots if root not in site.getsitepackages()]
    path += filter(None, [os.environ.get("PYTHONPATH")])
    return {**os.environ, "PYTHONPATH": os.pathsep.join(path), "OPENBLAS_NUM_THREADS": "1"}
