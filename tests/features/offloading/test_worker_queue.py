"""The queue at a worker: own requests first, a limit for others, and nothing after its deadline."""

import asyncio
import time

import pytest

from flockmq.features.offloading.serving.worker_queue import (
    QueueDeadlineError,
    WorkerQueue,
    WorkerQueueFullError,
)
from tests.support.waiting import DEADLINE_S

LATER_S = 3600.0


async def run(story):
    await story()


async def use(queue, order, name, *, own=False, due_s=None):
    await queue.take(time.monotonic() + LATER_S if due_s is None else due_s, own=own)
    order.append(name)
    await asyncio.sleep(0)
    queue.end()


async def test_own_requests_come_before_those_of_others():
    async def story():
        queue, order = WorkerQueue(8), []
        await queue.take(time.monotonic() + LATER_S, own=False)
        waiting = [asyncio.ensure_future(use(queue, order, name)) for name in "ab"]
        await asyncio.sleep(0)
        waiting += [asyncio.ensure_future(use(queue, order, name, own=True)) for name in "AB"]
        await asyncio.sleep(0)
        assert queue.waiting == 5
        queue.end()
        await asyncio.gather(*waiting)
        assert order == ["A", "B", "a", "b"]
        assert queue.waiting == 0

    await run(story)


async def test_too_many_others_are_refused_and_own_requests_never():
    async def story():
        queue, order = WorkerQueue(1), []
        await queue.take(time.monotonic() + LATER_S, own=False)
        waiting = [asyncio.ensure_future(use(queue, order, "a"))]
        await asyncio.sleep(0)
        with pytest.raises(WorkerQueueFullError):
            await queue.take(time.monotonic() + LATER_S, own=False)
        waiting += [asyncio.ensure_future(use(queue, order, "A", own=True)) for _ in range(3)]
        await asyncio.sleep(0)
        queue.end()
        await asyncio.gather(*waiting)
        assert order == ["A", "A", "A", "a"]

    await run(story)


async def test_request_after_its_deadline_never_begins():
    async def story():
        queue, order = WorkerQueue(8), []
        with pytest.raises(QueueDeadlineError):
            await queue.take(time.monotonic() - 1, own=True)
        await queue.take(time.monotonic() + LATER_S, own=True)
        due_s = time.monotonic() + 0.01
        late = asyncio.ensure_future(use(queue, order, "late", due_s=due_s))
        good = asyncio.ensure_future(use(queue, order, "good"))
        while time.monotonic() <= due_s:
            await asyncio.sleep(0.001)
        queue.end()
        with pytest.raises(QueueDeadlineError):
            await late
        await good
        assert order == ["good"]

    await run(story)


async def test_cancelled_request_passes_its_turn_on():
    async def story():
        queue, order = WorkerQueue(8), []
        await queue.take(time.monotonic() + LATER_S, own=True)
        tasks = [asyncio.ensure_future(use(queue, order, name)) for name in "abc"]
        await asyncio.sleep(0)
        tasks[0].cancel()  # while it waits
        queue.end()
        tasks[1].cancel()  # after it got its turn, before it could begin
        await asyncio.gather(*tasks, return_exceptions=True)
        assert order == ["c"]
        assert queue.waiting == 0

    await run(story)


async def test_number_of_own_requests_that_wait_is_limited(monkeypatch):
    monkeypatch.setattr("flockmq.features.offloading.serving.worker_queue.OWN_WAITING_MAX", 0)

    async def story():
        queue = WorkerQueue(8)
        await queue.take(time.monotonic() + LATER_S, own=True)
        with pytest.raises(WorkerQueueFullError):
            await queue.take(time.monotonic() + LATER_S, own=True)

    await run(story)


async def test_cancelled_requests_leave_their_places_to_others():
    async def story():
        queue, order = WorkerQueue(1), []
        await queue.take(time.monotonic() + LATER_S, own=True)
        gone = asyncio.ensure_future(use(queue, order, "gone"))
        await asyncio.sleep(0)
        gone.cancel()
        await asyncio.gather(gone, return_exceptions=True)
        assert queue.waiting == 1
        other = asyncio.ensure_future(use(queue, order, "other"))
        await asyncio.sleep(0)
        queue.end()
        await other
        assert order == ["other"]

    await run(story)


async def test_late_request_that_is_cancelled_passes_no_turn_on():
    async def story():
        queue = WorkerQueue(8)
        await queue.take(time.monotonic() + LATER_S, own=True)
        due_s = time.monotonic() + 0.001
        late = asyncio.ensure_future(queue.take(due_s, own=True))
        first, second = (
            asyncio.ensure_future(queue.take(time.monotonic() + LATER_S, own=True)) for _ in "12"
        )
        await asyncio.sleep(0)
        while time.monotonic() <= due_s:
            pass
        queue.end()
        late.cancel()
        await asyncio.gather(late, return_exceptions=True)
        await first
        await asyncio.sleep(0)
        assert not second.done()  # the first one still has its turn
        queue.end()
        await second

    await run(story)


async def test_request_stops_waiting_at_its_deadline():
    async def story():
        queue = WorkerQueue(8)
        await queue.take(time.monotonic() + LATER_S, own=True)
        with pytest.raises(QueueDeadlineError):
            async with asyncio.timeout(DEADLINE_S):
                await queue.take(time.monotonic() + 0.01, own=False)
        assert queue.waiting == 1

    await run(story)
