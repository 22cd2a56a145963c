"""Work queue consumer (`$share/...`): tracks the jobs that a program is processing, and when each is done.

A job used in a `with` block ends with the block, even if the program requests other jobs meanwhile. Any other job is
done when the task that received it requests the next one. Completion is sent and stored before the program continues,
so killing the program repeats only the jobs in progress.
"""

from __future__ import annotations

import asyncio
import warnings
from functools import partial
from typing import TYPE_CHECKING, Any, Self, cast
from weakref import WeakSet, ref

from flockmq_agent.core.program_api.messages import Message, MessageStream
from flockmq_broker.api.node import ProgramMember
from flockmq_broker.api.runtime import get_logger

if TYPE_CHECKING:
    from collections.abc import Callable
    from types import TracebackType
    from weakref import finalize

    from flockmq_agent.core.program_api.messages import QoS
    from flockmq_broker.api.node import BrokerNode, CompletionCallback, SharedMessage

logger = get_logger(__name__)


class Job(Message):
    """A work queue message above QoS 0, with a reference to the stream that it came from."""

    stream: ref[WorkStream]
    end: CompletionCallback
    worker: ref[asyncio.Task[object]] | None = None
    """The task that received the job."""
    pinned_stream: WorkStream | None = None
    """A strong reference that keeps the stream alive during the job's `with` block."""

    def __repr__(self) -> str:
        return repr(Message(*self))

    def __reduce__(self) -> tuple[Any, ...]:
        """Pickle and copy the job as a plain `Message`, for example for another process."""
        return Message, tuple(self)

    def __enter__(self) -> Self:
        stream = self.stream()
        if stream is not None and stream.is_in_progress(self):
            self.pinned_stream = stream
        else:
            text = (
                f"the job on {self.topic} had already ended when this block began, so a failure cannot return it to "
                "the queue; begin the block before asking for the next job, and keep the stream open"
            )
            warnings.warn(text, RuntimeWarning, stacklevel=2)
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        at: TracebackType | None,
    ) -> None:
        if self.pinned_stream is not None:
            self.pinned_stream.end_block(self, is_done=kind is None)


class WorkStream(MessageStream):
    """This program's membership of a work queue, `$share/{name}/{filter}`.

    Args:
        topic_filter: The validated shared subscription.
        node: The node.
    """

    def __init__(self, topic_filter: str, node: BrokerNode) -> None:
        super().__init__(topic_filter, ())
        # The queue references its members. A weak reference lets a dropped stream be garbage-collected anyway.
        self.member = ProgramMember(partial(_deliver, ref(self)))
        self.leave: finalize[[], WorkStream] | None = None
        """Ends the membership; also runs when the stream is garbage-collected."""
        self._node = node
        self._loop = asyncio.get_running_loop()
        self._in_progress: dict[int, Job] = {}
        """The jobs in progress, keyed by `id` because two jobs may be equal. Other members receive them if this program
        fails."""
        self._waiting_tasks = 0
        """The number of tasks waiting for a message."""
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
            # Yield, so that a task that was just handed the previous job can enter its block, and so that jobs that
            # never await do not starve the links.
            await asyncio.sleep(0)
        for job in self._without_block():
            worker = None if job.worker is None else job.worker()
            if worker is None or worker is task or worker.done():
                self._end(job, is_done=worker is None or not _has_failed(worker))
                self._node.report_jobs()
        await self._node.wait_while_stalled()  # or a kill would repeat more than one job
        self._waiting_tasks += 1
        try:
            self._update_demand()
            self.member.hand_out()
            message = await super().__anext__()
        finally:
            self._waiting_tasks -= 1
            self._update_demand()
        self._had_job = isinstance(message, Job)
        if isinstance(message, Job):
            self._begin_job(message, task)
        return message

    def close(self) -> None:
        """End the stream. Jobs outside a `with` block count as done; the others end with their block."""
        for job in self._without_block():
            self._end(job, is_done=True)
        self.abandon()

    def abandon(self) -> None:
        """End the stream, and leave the jobs outside a `with` block to other members."""
        for job in self._without_block():
            del self._in_progress[id(job)]
        super().close()
        self._update_demand()
        if self.leave is not None and not self._in_progress:
            self.leave()

    def is_in_progress(self, job: Job) -> bool:
        """Return whether the program is still processing a job."""
        return id(job) in self._in_progress

    def end_block(self, job: Job, *, is_done: bool) -> None:
        """Mark a job as done or return it to the queue. Thread-safe, as blocking scripts call it from their thread."""
        if not _runs_here(self._loop):
            call_soon(self._loop, partial(self.end_block, job, is_done=is_done))
            return
        job.pinned_stream = None
        if self.is_in_progress(job):
            self._end(job, is_done=is_done)
            self._node.report_jobs()
            if self._closed:
                self.abandon()

    def forget_blocks(self) -> None:
        """Leave the jobs with open `with` blocks to other members, because the node is stopping."""
        self._in_progress = {id(job): job for job in self._without_block()}

    def deliver(self, shared: SharedMessage, end: CompletionCallback | None) -> None:
        """Accept a message that the queue has assigned to this member."""
        topic, origin = shared.topic_field[2:].decode(), shared.message_id[0] or self._node.device
        qos = cast("QoS", shared.qos)
        message = Message(topic, shared.payload, qos, retained=False, origin=origin)
        if end is not None:
            message = job = Job(*message)
            job.stream, job.end = ref(self), end
        self._add(message)
        self._update_demand()

    def worker_ended(self, task: asyncio.Task[object]) -> None:
        """Return the job of a cancelled or failed task to the queue, even if the stream stays open."""
        for job in self._without_block():
            if job.worker is not None and job.worker() is task and _has_failed(task):
                if not task.cancelled():
                    text = "a worker failed; %s goes back to its queue"
                    logger.error(text, job.topic, exc_info=task.exception())
                self._end(job, is_done=False)

    def _update_demand(self) -> None:
        self.member.takes_shared = not self._closed and self._waiting_tasks > len(self._waiting)

    def _begin_job(self, job: Job, task: asyncio.Task[object] | None) -> None:
        self._in_progress[id(job)] = job
        if task is not None:
            job.worker = ref(task)
            if task not in self._workers:
                self._workers.add(task)
                task.add_done_callback(partial(_on_worker_end, ref(self)))

    def _without_block(self) -> list[Job]:
        return [job for job in self._in_progress.values() if job.pinned_stream is None]

    def _end(self, job: Job, *, is_done: bool) -> None:
        del self._in_progress[id(job)]
        job.end(is_done)


def call_soon(loop: asyncio.AbstractEventLoop, callback: Callable[[], None]) -> None:
    """Schedule a callback unless the loop is closed. Streams may be finalised in another thread or at exit."""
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
    if (alive := stream()) is not None:
        alive.worker_ended(task)


def _deliver(
    stream: ref[WorkStream], message: SharedMessage, end: CompletionCallback | None
) -> None:
    if (alive := stream()) is not None:
        alive.deliver(message, end)
