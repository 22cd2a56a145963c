"""A time limit tells its own expiry from a cancellation, whether or not its task was cancelled earlier."""

import asyncio
from contextlib import suppress

import pytest

from flockmq_broker.base.runtime.time_limits import time_limit, time_limit_at, wait_for_event


async def expires():
    async with time_limit(0):
        await asyncio.Event().wait()


async def deadline_has_passed():
    async with time_limit_at(asyncio.get_running_loop().time() - 1):
        await asyncio.Event().wait()


async def outer_limit_expires_too():
    async with time_limit(0):
        with suppress(TimeoutError):
            await expires()


async def is_cancelled_as_it_expires():
    asyncio.get_running_loop().call_soon(asyncio.current_task().cancel)
    await expires()


async def is_cancelled_just_before():
    asyncio.current_task().cancel()  # as the handler of Ctrl-C does while the task runs
    await expires()


async def awaits_a_cancelled_future():
    future = asyncio.Future()
    future.cancel()
    async with time_limit(None):
        await future


async def fails_as_it_expires():
    async with time_limit(0):
        with suppress(asyncio.CancelledError):
            await asyncio.Event().wait()
        raise ValueError


@pytest.mark.parametrize("earlier_cancellations", [0, 1, 2])
@pytest.mark.parametrize(
    ("block", "error"),
    [
        (expires, TimeoutError),
        (deadline_has_passed, TimeoutError),
        (outer_limit_expires_too, TimeoutError),
        (is_cancelled_as_it_expires, asyncio.CancelledError),
        (is_cancelled_just_before, asyncio.CancelledError),
        (awaits_a_cancelled_future, asyncio.CancelledError),
        (fails_as_it_expires, ValueError),
    ],
)
async def test_block_ends_with_the_error_of_its_cause(earlier_cancellations, block, error):
    async def run():
        for _ in range(earlier_cancellations):
            asyncio.current_task().cancel()
            with suppress(asyncio.CancelledError):
                await asyncio.sleep(0)
        await block()

    with pytest.raises(error):
        await asyncio.create_task(run())


async def test_wait_for_an_event_says_whether_it_was_set():
    event = asyncio.Event()
    assert not await wait_for_event(event, 0)
    asyncio.get_running_loop().call_soon(event.set)
    assert await wait_for_event(event, None)
