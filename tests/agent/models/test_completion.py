"""Steps that run to completion when they are cancelled, or end without progress."""

import asyncio

import pytest

from flockmq_broker.base.runtime.completion import (
    cancel_and_wait,
    run_to_completion,
    run_while_progressing,
)


@pytest.mark.parametrize("times", [1, 3])
@pytest.mark.virtual_time
async def test_cancelled_step_completes_and_its_result_is_undone(times):
    undone = []

    begun, go = asyncio.Event(), asyncio.Event()

    async def step():
        begun.set()
        await go.wait()
        return "made"

    waiting = asyncio.create_task(run_to_completion(step(), undone.append))
    await begun.wait()
    for _ in range(times):
        waiting.cancel()
        await asyncio.wait({waiting}, timeout=0.01)
        assert not waiting.done()
    assert undone == []
    go.set()
    with pytest.raises(asyncio.CancelledError):
        await waiting
    assert undone == ["made"]


@pytest.mark.virtual_time
async def test_step_is_cancelled_when_its_progress_stops():
    done = []

    async def step(rounds):
        for _ in range(rounds):
            await asyncio.sleep(0.01)
            done.append(1)
        if rounds == 1:
            await asyncio.Event().wait()
        return "made"

    assert await run_while_progressing(step(30), lambda: len(done), 0.1) == "made"
    with pytest.raises(TimeoutError):
        await run_while_progressing(step(1), lambda: len(done), 0.1)
    assert len(asyncio.all_tasks()) == 1


async def test_cancelled_tasks_have_ended_although_one_fails():
    async def fails_when_cancelled():
        try:
            await asyncio.Event().wait()
        finally:
            await asyncio.sleep(0)
            raise RuntimeError("as the test says")

    failing = asyncio.create_task(fails_when_cancelled())
    waiting = asyncio.create_task(asyncio.Event().wait())
    await asyncio.sleep(0)
    await cancel_and_wait(failing, None, waiting)
    assert isinstance(failing.exception(), RuntimeError)
    assert waiting.cancelled()
