"""No count is lost or doubled when devices go back to the last release, and forward again, or when a disk is lost."""

import logging
from contextlib import ExitStack

import pytest

from sim.devices.machines import running
from sim.devices.releases import LAST, PRESENT, release
from sim.lives.fleet import Fleet, run_fleet

pytestmark = pytest.mark.slow

COUNTER = "entry"
COUNTED_S = 7
"""Virtual seconds within which a device of either release has linked and published a count."""


def totals(*boards):
    return {each.read(lambda it: it.world.snapshot().counts.get(COUNTER)) for each in boards}


async def go_back_and_forth(fleet, old, new):
    door, office, away = (
        fleet.add(name, new, is_leaf=False) for name in ("door", "office", "away")
    )
    for each in fleet.boards:
        await each.start()
    total = 0
    steps = [
        (door, new),
        (door, old),
        (door, new),
        (office, old),
        (door, old),
        (door, new),
        (office, new),
    ]
    for place, (board, code) in enumerate(steps):
        await board.end("stop")
        board.release = code
        await board.start()
        for amount in (3 * 4**place, -(4**place)):
            door.turnstile.counts.put_nowait((COUNTER, amount))
            total += amount
        await fleet.wait(COUNTED_S)
        assert totals(door, office) == {total}
        fleet.split(away)  # it keeps the contribution from before the way back
    fleet.heal(away)
    await fleet.wait(2 * COUNTED_S)
    assert totals(door, office, away) == {total}


@pytest.mark.long
def test_counts_survive_going_back_and_forward(tmp_path):
    try:
        codes = release(LAST), release(PRESENT)
    except ValueError:
        pytest.skip("needs the history of the repository")

    async def live():
        fleet = Fleet(tmp_path, 1, codes, tags="", log_level=logging.ERROR, cleanup=stack)
        await go_back_and_forth(fleet, *codes)

    with ExitStack() as stack:
        loop = stack.enter_context(running(1))
        try:
            loop.run_until_complete(live())
        finally:
            loop.end_processes()


def test_contribution_of_a_lost_disk_survives_a_kill_of_its_only_holder_just_after_they_link():
    async def story(fleet):
        door, office = (fleet.add(name, release(PRESENT), is_leaf=False) for name in "ab")
        await office.start()
        for amount in (1, 4):
            await door.start()
            door.turnstile.counts.put_nowait((COUNTER, amount))
            await fleet.wait(COUNTED_S)
            if amount == 1:
                await door.end("stop")
                door.lose_state(None)
                fleet.split(door)
        fleet.heal(door)
        while totals(office) != {5}:
            await fleet.wait(0.01)
        await fleet.wait(0.05)
        for each in (door, office):
            await each.end("kill")
        for each in (door, office):
            await each.start()
        await fleet.wait(COUNTED_S)
        assert totals(door, office) == {5}

    run_fleet(story, 1, [release(PRESENT)], tags="mac")
