"""A device that stops the cleanup of counters is named before anything is refused, and the remedies work."""

import asyncio

import pytest

from flockmq_agent.contract.local_topics import REMOVE_TOPIC
from flockmq_agent.operations import counters, settled_counters
from sim.devices.releases import PRESENT, release
from sim.lives.fleet import run_fleet

pytestmark = pytest.mark.slow

CONTRIBUTIONS_MAX = 20


@pytest.fixture(autouse=True)
def few_counters(monkeypatch):
    monkeypatch.setattr(counters, "COUNTERS_WRITTEN_MAX", 6)
    monkeypatch.setattr(counters, "CONTRIBUTIONS_MAX", CONTRIBUTIONS_MAX)
    monkeypatch.setattr(settled_counters, "SETTLED_S", 3)


async def finish_orders(opener, closer, numbers, pause_s=0.03):
    for number in numbers:
        for board, amount in (opener, 1), (closer, -1):
            await board.process.spawn(board.device.add_to_count(f"order-{number}", amount))
            await asyncio.sleep(pause_s)


async def warnings(board):
    await asyncio.sleep(2)
    problems = board.read(lambda device: device.report()["problems"])
    return [
        problem["what"]
        for problem in problems
        if (problem["kind"], problem["device"]) == ("counters", board.name)
    ]


@pytest.mark.long_cases(keep_every=7)
@pytest.mark.parametrize("has_contributed", [False, True])
@pytest.mark.parametrize("remedy", ["start", "replace", "remove", "revoke"])
def test_stopped_spare_is_named_in_time_and_the_remedy_works(remedy, has_contributed):
    async def story(fleet):
        names = "store", "picker", "spare"
        store, picker, spare = (fleet.add(name, release(PRESENT), is_leaf=False) for name in names)
        for board in fleet.boards:
            board.observe = lambda: None  # the simulator's judge reads only its own counters
            await board.start()
        await fleet.wait(2)
        await finish_orders(
            store, spare if has_contributed else picker, range(CONTRIBUTIONS_MAX - 2)
        )
        await spare.end("stop")
        assert await warnings(store) == ["the cleanup of counters at 0 is waiting for spare"]
        with pytest.raises(ValueError, match="flockmq fleet remove spare"):
            await finish_orders(store, picker, range(100, 103))

        if remedy == "replace":
            spare.lose_state(None)
        if remedy in {"start", "replace"}:
            await spare.start()
        else:
            if remedy == "revoke":
                await fleet.office.revoke("spare", store)
            await store.publish(REMOVE_TOPIC, b"spare")
        await fleet.wait(8)
        await finish_orders(store, picker, range(200, 225), pause_s=0.25)
        assert not await warnings(store)
        for board in fleet.running:
            assert not any(board.device.world.snapshot().counts.values())

    run_fleet(story, 1, [release(PRESENT)], tags="mac" if remedy == "revoke" else "")
