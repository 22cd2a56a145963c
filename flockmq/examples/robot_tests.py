"""Tests of task_robot.py, on virtual time: `pytest --pyargs flockmq.examples.robot_tests`."""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable

from flockmq.examples.task_robot import work
from flockmq.testing import LocalFleet, run

TASKS = 100


async def tasks_done(mishap: Callable[[LocalFleet], Awaitable[None]]) -> Counter[bytes]:
    """Let three robots work while `mishap` disturbs them, and return how often each task was done."""
    done: Counter[bytes] = Counter()
    async with LocalFleet("desk", "robot-a", "robot-b", "robot-c") as fleet:
        for name in ("robot-a", "robot-b", "robot-c"):
            fleet.run(name, work)
        await fleet.agreed()
        reports = fleet["desk"].messages("done/+")
        for number in range(TASKS):
            await fleet["desk"].publish(f"tasks/{number}", {"shelf": number}, qos=1)
        await asyncio.sleep(1)
        await mishap(fleet)
        asyncio.get_running_loop().call_later(30, reports.close)
        async for report in reports:
            done[report.payload] += 1
    return done


def test_only_tasks_in_hand_are_repeated_if_robots_die() -> None:
    """One robot stays dead, and another restarts."""

    async def mishap(fleet: LocalFleet) -> None:
        await fleet.kill("robot-a")
        await fleet.restart("robot-b")

    done = run(tasks_done(mishap))
    assert len(done) == TASKS
    assert done.total() <= TASKS + 2


def test_no_task_is_lost_while_a_robot_is_out_of_reach() -> None:
    """Both sides of the partition keep working, so tasks may be done twice."""

    async def mishap(fleet: LocalFleet) -> None:
        fleet.cut("robot-a")
        await asyncio.sleep(20)
        await fleet.heal()

    assert len(run(tasks_done(mishap))) == TASKS
