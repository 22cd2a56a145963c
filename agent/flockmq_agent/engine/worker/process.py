"""The device's handle to one worker process: starts it, sends requests, monitors it and stops it.

A worker is lost when a reply times out or its socket closes. It is killed at once and never reused: the current and all
later requests raise WorkerLost, and the client starts another worker. Cancelling a request also kills the worker,
because it may still be writing its output to the shared memory, and nothing else can stop it. The caller must send one
request at a time.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import select
import socket
from typing import TYPE_CHECKING, Final

from flockmq_agent.core.interfaces.backend import RuntimeUnavailable
from flockmq_agent.engine.results import WorkerLost
from flockmq_agent.engine.worker import protocol as wire
from flockmq_agent.engine.worker.process_exit import LATE, StderrTail, wait_or_kill
from flockmq_agent.engine.worker.protocol import Verb, WorkerMessage

if TYPE_CHECKING:
    from flockmq_agent.engine.limits import InferenceLimits
    from flockmq_agent.engine.urgency import Urgency
    from flockmq_agent.engine.worker.fork_server.process import ForkedProcess
    from flockmq_agent.engine.worker.fork_server.shared import SharedForkServer
    from flockmq_agent.engine.worker.settings import WorkerSettings

SOCKET_CLOSED: Final = "closed its socket"
CANCELLED: Final = "was cancelled"
"""The reason given when the device kills a worker because a request was cancelled, for example at shutdown."""
QUICK_NS: Final = 500_000
"""Inference time below which the event loop may block for an urgent result.

It is about the duration of a commit, which would otherwise delay the result. A result is urgent if it drives commands
or rests on the map. That of a model with a queue never is, since its backlog would keep the loop blocked.
"""
BLOCK_MS: Final = 1
"""Longest time that the event loop blocks for a fast model's urgent result. It equals the clients' time slice."""
STEP_FACTOR: Final = 4
"""Multiplies QUICK_NS and BLOCK_MS in a robot's step, which relays no obstacle. The step's end takes a millisecond
on a server, and the team's model half of that (measured with cold caches). A Pi 4 is four times slower."""


class WorkerProcess:
    """A running worker. Create it with `start`, stop it with `close`.

    Attributes:
        runtime: Name of the runtime that the worker found.
        pid: The process id.
        lost: Set when the worker can no longer be used.
    """

    def __init__(
        self,
        process: ForkedProcess,
        channel: socket.socket,
        stderr_tail: StderrTail,
        limits: InferenceLimits,
    ) -> None:
        self.runtime = ""
        self.pid = process.pid
        self.lost = asyncio.Event()
        self._process = process
        self._channel = channel
        self._stderr_tail = stderr_tail
        self._limits = limits
        self._loop = asyncio.get_running_loop()
        self._number = 0
        self._reply: asyncio.Future[WorkerMessage] | None = None
        self._timeout_s = self._deadline_s = 0.0
        self._timer: asyncio.TimerHandle | None = None
        """One timer for all requests: a timer per request adds up to 30 us to an inference of 1 ms (measured)."""
        self._timer_s = 0.0
        self._lost_reason = ""
        self._end_task: asyncio.Task[str] | None = None
        self._invoke_ns = math.inf
        """How long the last request took, if it was an inference."""
        self._poll = select.poll()
        self._poll.register(channel, select.POLLIN)
        self._loop.add_reader(channel, self._read)

    @classmethod
    async def start(
        cls,
        fork_server: SharedForkServer,
        memory: int,
        settings: WorkerSettings,
        limits: InferenceLimits,
    ) -> WorkerProcess:
        """Start a worker that uses the shared memory with the descriptor `memory`.

        Returns once the worker has a runtime for one of the model kinds in its settings. Raises WorkerLost,
        RuntimeUnavailable.
        """
        ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        ours.settimeout(0)
        with theirs, StderrTail(limits.stderr_bytes_max) as stderr_tail:
            try:
                descriptors = (theirs.fileno(), memory, stderr_tail.pipe)
                process = await fork_server.fork(settings, descriptors, limits)
            except BaseException:
                ours.close()
                raise
        worker = cls(process, ours, stderr_tail, limits)
        try:
            await worker._wait_ready()
        except BaseException:
            await worker.close()
            raise
        return worker

    async def _wait_ready(self) -> None:
        """Wait for the runtime's name. Raises WorkerLost, RuntimeUnavailable."""
        first = await self._wait(self._limits.start_timeout_s)
        if first.verb is Verb.UNAVAILABLE:
            raise RuntimeUnavailable(first.text)
        self.runtime = first.text

    async def request(
        self,
        verb: Verb,
        timeout_s: float,
        *,
        value: int = 0,
        text: str = "",
        file: int | None = None,
        urgency: Urgency | None = None,
    ) -> WorkerMessage:
        """Send a request and return its reply. Raises WorkerLost.

        With `urgency` and a fast model, the event loop blocks briefly to wait for the reply, and runs no other task.
        """
        if self.lost.is_set():
            raise WorkerLost(self._lost_reason)
        self._number = (self._number + 1) % 2**32
        packet = WorkerMessage(verb, self._number, value, text.encode()).pack()
        try:
            # This never blocks: there is one request at a time, so the socket's buffer is empty.
            if file is None:
                self._channel.send(packet)
            else:
                socket.send_fds(self._channel, [packet], [file])
        except OSError:
            # The worker is dead, but the reader has not noticed yet. `_end_process` determines the cause.
            self._on_socket_closed()
            raise WorkerLost(await self._wait_ended()) from None
        block_ms = 0
        if urgency is not None:
            urgency.meanwhile()
            factor = STEP_FACTOR if urgency.is_of_step else 1
            block_ms = factor * BLOCK_MS if self._invoke_ns < factor * QUICK_NS else 0
        reply = await self._wait(timeout_s, block_ms)
        self._invoke_ns = reply.value if reply.verb is Verb.DONE else math.inf
        if reply.number != self._number:
            self.kill(f"answered request {reply.number} instead of {self._number}")
            raise WorkerLost(self._lost_reason)
        return reply

    def kill(self, reason: str) -> None:
        """Kill the process, and mark it as lost for this reason."""
        if not self.lost.is_set():
            with contextlib.suppress(ProcessLookupError):  # the process has just ended
                self._process.kill()
            self._disconnect(reason, 0)

    async def wait_lost(self) -> str:
        """Wait until the worker is lost and has ended. Return a human-readable reason."""
        await self.lost.wait()
        return await self._wait_ended()

    async def close(self) -> None:
        """Stop the process, gracefully if it is idle, and wait until it has ended."""
        if not self.lost.is_set():
            self._disconnect("was closed", self._limits.stop_grace_s)
        await self._wait_ended()

    def _on_socket_closed(self) -> None:
        """Give the worker time to exit, since its own exit status explains more than SIGKILL."""
        if not self.lost.is_set():
            self._disconnect(SOCKET_CLOSED, self._limits.stop_grace_s)

    def _disconnect(self, reason: str, grace_s: float) -> None:
        """Close the socket, which makes an idle worker exit, and end the process."""
        self._lost_reason = reason
        self.lost.set()
        self._loop.remove_reader(self._channel)
        self._channel.close()
        if self._timer is not None:
            self._timer.cancel()
        self._end_task = asyncio.create_task(self._end_process(grace_s))

    async def _wait(self, timeout_s: float, block_ms: int = 0) -> WorkerMessage:
        """Wait for the next message. Raises WorkerLost."""
        self._reply = self._loop.create_future()
        self._timeout_s = timeout_s
        self._deadline_s = self._loop.time() + timeout_s
        # Reuse an earlier timer until half of its time has passed, so that it does not fire between two requests.
        if (
            self._timer is None
            or not self._deadline_s - timeout_s / 2 < self._timer_s <= self._deadline_s
        ):
            self._set_timer()
        if block_ms and self._poll.poll(block_ms):
            self._read()
        try:
            return await self._reply
        except asyncio.CancelledError:
            self.kill(CANCELLED)
            raise
        finally:
            self._reply = None

    def _set_timer(self) -> None:
        """Set the timer to the current deadline."""
        if self._timer is not None:
            self._timer.cancel()
        self._timer_s = self._deadline_s
        self._timer = self._loop.call_at(self._timer_s, self._on_timeout)

    def _on_timeout(self) -> None:
        """Handle the timer: kill the worker if its reply is late."""
        self._timer = None
        if self._reply is None or self._reply.done():
            return
        if self._loop.time() < self._deadline_s:  # a later request has moved the deadline
            self._set_timer()
            return
        # If this process was stopped or busy, the reply may be in the socket.
        self._read()
        if not self._reply.done():
            self.kill(f"{LATE[0]} {self._timeout_s:g} s")
            self._fail(self._lost_reason)

    def _read(self) -> None:
        """Read a reply or end-of-file from the socket."""
        if self.lost.is_set():
            return
        try:
            packet = self._channel.recv(wire.MESSAGE_BYTES_MAX)
        except BlockingIOError:
            return
        except OSError:
            packet = b""
        try:
            message = WorkerMessage.unpack(packet) if packet else None
        except ValueError as problem:
            self.kill(f"sent {problem}")
            self._fail(self._lost_reason)
            return
        if message is None:
            self._on_socket_closed()
        elif self._reply is not None and not self._reply.done():
            self._reply.set_result(message)

    def _fail(self, reason: str) -> None:
        if self._reply is not None and not self._reply.done():
            self._reply.set_exception(WorkerLost(reason))

    async def _wait_ended(self) -> str:
        """Return how the process ended. Cancelling the caller does not cancel the wait."""
        assert self._end_task is not None
        return await asyncio.shield(self._end_task)

    async def _end_process(self, grace_s: float) -> str:
        """Wait for the end of the process, and describe it."""
        end = await wait_or_kill(self._process, self._stderr_tail, grace_s, self._limits)
        cause = (
            end.cause if self._lost_reason == SOCKET_CLOSED else self._lost_reason
        ) + end.stderr_tail
        self._fail(cause)
        return cause
