"""A program's part of a work queue: which messages it has in hand, and when each is done.

Decides: a message in a `with` block ends with the block, whatever the program asks for meanwhile. Any other is done
when the task that got it asks again. That a message is done is sent and stored before the program goes on, so a kill
repeats only those in hand.
"""

from __future__ import annotations

import asyncio
import warnings
from functools import partial
from typing import TYPE_CHECKING, Any, Self, cast
from weakref import WeakSet, ref

from flockmq_agent.core.program_api.messages import Message, MessageStream
from flockmq_broker.base.logs import get_logger
from flockmq_broker.server.clients.shared_subscriptions.program_member import ProgramMember

if TYPE_CHECKING:
    from collections.abc import Callable
    from types import TracebackType
    from weakref import finalize

    from flockmq_agent.core.program_api.messages import QoS
    from flockmq_broker.node.node import Node
    from flockmq_broker.server.clients.shared_subscriptions.program_member import End
    from flockmq_broker.server.clients.shared_subscriptions.shared_message import SharedMessage

__all__ = ["WorkStream", "call_soon"]

logger = get_logger(__name__)


class Job(Message):
    """A message of a work queue above QoS 0, which knows the stream that it came from."""

    stream: ref[WorkStream]
    end: End
    worker: ref[asyncio.Task[object]] | None = None
    """The task that got it."""
    held_stream: WorkStream | None = None
    """Set within its block, so that the stream lasts as long."""

    def __repr__(self) -> str:
        return repr(Message(*self))

    def __reduce__(self) -> tuple[Any, ...]:
        """Let copies, as for another process, be plain messages."""
        return Message, tuple(self)

    def __enter__(self) -> Self:
        stream = self.stream()
        if stream is not None and stream.has_in_hand(self):
            self.held_stream = stream
        else:
            text = (
                f"the job on {self.topic} has ended before this block, which cannot hand it back; begin the block "
                "before asking for the next job, and keep the stream open"
            )
            warnings.warn(text, RuntimeWarning, stacklevel=2)
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        at: TracebackType | None,
    ) -> None:
        if self.held_stream is not None:
            self.held_stream.end_block(self, is_done=kind is None)


class WorkStream(MessageStream):
    """This program's part of a work queue, `$share/{name}/{filter}`.

    Args:
        topic_filter: The shared subscription; it has been checked.
        node: The node.
    """

    def __init__(self, topic_filter: str, node: Node) -> None:
        super().__init__(topic_filter, ())
        # The queue keeps its members, but not a stream that the program has dropped.
        self.member = ProgramMember(partial(_deliver, ref(self)))
        self.leave: finalize[[], WorkStream] | None = None
        """Ends the membership, also when the program drops the stream."""
        self._node = node
        self._loop = asyncio.get_running_loop()
        self._in_hand: dict[int, Job] = {}
        """By `id`, since two may be equal: what the program works on. Others get these if it fails."""
        self._asking = 0
        """How many tasks wait for a message."""
        self._had_job = False
        """Whether the last message was above QoS 0."""
        self._workers: WeakSet[asyncio.Task[object]] = WeakSet()

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        at: TracebackType | None,
    ) -> None:
        if kind is None:
            self.close()
        else:
            self.abandon()

    async def __anext__(self) -> Message:
        task = asyncio.current_task()
        if self._had_job:
            # A task that was just given the job begins its block. And jobs that never wait leave time for links.
            await asyncio.sleep(0)
        for job in self._without_block():
            worker = None if job.worker is None else job.worker()
            if worker is None or worker is task or worker.done():
                self._end(job, is_done=worker is None or not _has_failed(worker))
                self._node.report_jobs()
        self._asking += 1
        try:
            self._ask()
            self.member.hand_out()
            message = await super().__anext__()
        finally:
            self._asking -= 1
            self._ask()
        self._had_job = isinstance(message, Job)
        if isinstance(message, Job):
            self._take(message, task)
        return message

    def close(self) -> None:
        """End the stream. Messages without a block are done; those with one end with it."""
        for job in self._without_block():
            self._end(job, is_done=True)
        self.abandon()

    def abandon(self) -> None:
        """End the stream, and leave the messages without a block to other members."""
        for job in self._without_block():
            del self._in_hand[id(job)]
        super().close()
        self._ask()
        if self.leave is not None and not self._in_hand:
            self.leave()

    def has_in_hand(self, job: Job) -> bool:
        """Return whether the program still works on a job."""
        return id(job) in self._in_hand

    def end_block(self, job: Job, *, is_done: bool) -> None:
        """Note that the program is done with a job, or hand it back. A script calls this in a thread of its own."""
        if not _runs_here(self._loop):
            call_soon(self._loop, partial(self.end_block, job, is_done=is_done))
            return
        job.held_stream = None
        if self.has_in_hand(job):
            self._end(job, is_done=is_done)
            self._node.report_jobs()
            if self._closed:
                self.abandon()

    def forget_blocks(self) -> None:
        """Leave the jobs whose blocks are open to other members, since the node stops."""
        self._in_hand = {id(job): job for job in self._without_block()}

    def deliver(self, shared: SharedMessage, end: End | None) -> None:
        """Take a message from the queue."""
        topic, origin = shared.topic_field[2:].decode(), shared.message_id[0] or self._node.device
        qos = cast("QoS", shared.qos)
        message = Message(topic, shared.payload, qos, retained=False, origin=origin)
        if end is not None:
            message = job = Job(*message)
            job.stream, job.end = ref(self), end
        self._add(message)
        self._ask()

    def worker_ended(self, task: asyncio.Task[object]) -> None:
        """Hand back the job of a task that was cancelled or failed, though the program may still have the stream."""
        for job in self._without_block():
            if job.worker is not None and job.worker() is task and _has_failed(task):
                if not task.cancelled():
                    text = "a worker failed; %s goes back to its queue"
                    logger.error(text, job.topic, exc_info=task.exception())
                self._end(job, is_done=False)

    def _ask(self) -> None:
        self.member.takes_shared = not self._closed and self._asking > len(self._waiting)

    def _take(self, job: Job, task: asyncio.Task[object] | None) -> None:
        self._in_hand[id(job)] = job
        if task is not None:
            job.worker = ref(task)
            if task not in self._workers:
                self._workers.add(task)
                task.add_done_callback(partial(_on_worker_end, ref(self)))

    def _without_block(self) -> list[Job]:
        return [job for job in self._in_hand.values() if job.held_stream is None]

    def _end(self, job: Job, *, is_done: bool) -> None:
        del self._in_hand[id(job)]
        job.end(is_done)


def call_soon(loop: asyncio.AbstractEventLoop, callback: Callable[[], None]) -> None:
    """Call back from the event loop, if it still runs. Python may drop a stream in another thread, or at the end."""
    if not loop.is_closed():
        loop.call_soon_threadsafe(callback)


def _runs_here(loop: asyncio.AbstractEventLoop) -> bool:
    try:
        return asyncio.get_running_loop() is loop
    except RuntimeError:
        return False


def _has_failed(task: asyncio.Task[object]) -> bool:
    return task.done() and (task.cancelled() or task.exception() is not None)


def _on_worker_end(stream: ref[WorkStream], task: asyncio.Task[object]) -> None:
    if (found := stream()) is not None:
        found.worker_ended(task)


def _deliver(stream: ref[WorkStream], message: SharedMessage, end: End | None) -> None:
    if (found := stream()) is not None:
        found.deliver(message, end)
