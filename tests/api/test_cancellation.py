"""Time limits work in a task that was cancelled earlier. On Python 3.11.2, those of asyncio do not."""

import asyncio
from contextlib import suppress

import pytest

import flockmq
from flockmq.testing import LocalFleet, run, until
from flockmq_agent.world.changes import EXPIRY_S


async def ctrl_c():
    asyncio.current_task().cancel()
    with suppress(asyncio.CancelledError):
        await asyncio.sleep(0)


async def failed_task_group():
    """Before Python 3.13, the task counts as cancelled from then on."""

    async def fail():
        raise ValueError

    with suppress(ExceptionGroup):
        async with asyncio.TaskGroup() as group:
            group.create_task(fail())


async def call_times_out(node, device):
    with pytest.raises(flockmq.CallTimeout):
        await flockmq.Calls(node, site="elsewhere").call("rover", "park", timeout=1)


async def link_times_out(node, device):
    with pytest.raises(TimeoutError, match="no link to absent"):
        await node.linked("absent", timeout=1)


async def condition_times_out(node, device):
    with pytest.raises(AssertionError, match="timed out"):
        await until(lambda: False, timeout=1)


async def changes_outlast_a_pause(node, device):
    async def report_later():
        await asyncio.sleep(3 * EXPIRY_S)
        await device.report_obstacle("rock-1", "rock", 1, 2)

    reporting = asyncio.create_task(report_later())
    assert (await anext(device.changes("obstacle"))).kind == "obstacle"
    await reporting


@pytest.mark.slow_cases
@pytest.mark.parametrize("cause", [ctrl_c, failed_task_group])
@pytest.mark.parametrize(
    "check", [call_times_out, link_times_out, condition_times_out, changes_outlast_a_pause]
)
def test_earlier_cancellation_does_not_change_how_a_wait_ends(cause, check):
    async def program():
        async with LocalFleet("base") as fleet:
            device = await fleet.add_device({"device": "rover"})
            await cause()
            await check(fleet["base"], device)

    run(program())
