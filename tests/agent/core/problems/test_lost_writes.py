"""Whole devices without real-time clocks name the writes that they have lost, and log their values."""

import json

import pytest

from sim.devices.releases import PRESENT, release
from sim.lives.fleet import run_fleet
from sim.lives.view import PREFIX, value_warnings

pytestmark = [pytest.mark.slow, pytest.mark.interpreted]


async def start(fleet, *boards):
    for board in boards:
        await board.start()
    await fleet.wait(8)


async def first_day(fleet):
    boards = [fleet.add(f"r{number}", release(PRESENT), is_leaf=False) for number in (1, 2, 3)]
    await start(fleet, *boards)
    fleet.has_real_time_clocks = False
    return boards


async def write(fleet, board, number, **fields):
    record = json.dumps({"number": number, **fields}).encode()
    await board.connect_agent(("table/jobs/plan/put", record), ("count/Seeds/set", b"%d" % number))
    await fleet.wait(12)


def plans(fleet):
    return {board.device.records("jobs")["plan"]["number"] for board in fleet.running}


@pytest.mark.long_cases
@pytest.mark.parametrize("gets_time_first", [True, False])
def test_yesterdays_writes_do_not_beat_this_mornings_in_silence(gets_time_first):
    async def story(fleet):
        r1, r2, r3 = await first_day(fleet)
        for rover in r1, r2:
            await rover.end("power")
        fleet.skip_days(1 / 24)
        await write(fleet, r3, 1)
        await r3.end("power")
        fleet.skip_days(13 / 24)

        await start(fleet, r1, r2)
        await write(fleet, r1, 2, note="x" * 1_000)
        if gets_time_first:
            await fleet.set_clock(r1, 0)
        await start(fleet, r3)
        await fleet.set_clocks_right()
        await fleet.wait(15)
        assert plans(fleet) == {1}
        assert {warning.partition(": r1 wrote")[0] for warning in r3.read(value_warnings)} == {
            f"an older write may have replaced a newer one on {name}"
            for name in (f"{PREFIX}/table/jobs/plan", "Seeds")
        }
        log = "\n".join(text for *_, text in fleet.ledger.story)
        assert log.count('/table/jobs/plan was \'{"number": 2, "note": "xxx') == 1
        assert "xxx' and 513 more bytes" in log
        assert log.count("the total 2 of the counter Seeds") == 1

        await write(fleet, r2, 3)
        await fleet.wait(30)
        assert not r3.read(value_warnings)

    run_fleet(story, 1, [release(PRESENT)], tags="")


async def morning_without_the_base(fleet, work_of_yesterday):
    r1, r2, base = await first_day(fleet)
    await write(fleet, base, 1)
    for rover in r1, r2:
        await rover.end("power")
    fleet.skip_days(1 / 24)
    await work_of_yesterday(base)
    await base.end("power")
    fleet.skip_days(13 / 24)
    await start(fleet, r1, r2)
    return r1, r2, base


@pytest.mark.long_cases
@pytest.mark.parametrize("verb", ["plan/remove", "clear"])
def test_lost_removal_is_reported_until_it_is_repeated(verb):
    async def story(fleet):
        r1, r2, base = await morning_without_the_base(fleet, lambda base: write(fleet, base, 2))
        await r1.connect_agent((f"table/jobs/{verb}", b""))
        await fleet.wait(12)
        await start(fleet, base)
        await fleet.set_clocks_right()
        await fleet.wait(15)
        assert plans(fleet) == {2}
        (warning,) = base.read(value_warnings)
        assert "/table/jobs/plan: r1 wrote" in warning

        await r2.connect_agent((f"table/jobs/{verb}", b""))
        await fleet.wait(42)
        assert not base.device.records("jobs")
        assert not base.read(value_warnings)

    run_fleet(story, 1, [release(PRESENT)], tags="")


def test_simultaneous_sets_of_linked_rovers_are_not_reported():
    async def story(fleet):
        r1, r2, _ = await morning_without_the_base(fleet, lambda _: fleet.wait(1))
        fleet.split(r1)  # for less time than a link needs to fail, as when a packet is lost
        await r1.connect_agent(("count/Seeds/set", b"2"))
        await r2.connect_agent(("count/Seeds/set", b"3"))
        await fleet.wait(0.2)
        fleet.heal(r1)
        await fleet.wait(12)
        await fleet.set_clocks_right()
        await fleet.wait(15)
        assert not r1.read(value_warnings)

    run_fleet(story, 1, [release(PRESENT)], tags="")


def test_board_that_ran_on_without_flockmq_takes_the_fleets_time():
    async def story(fleet):
        base, rover, _ = await first_day(fleet)
        await rover.end("stop", switches_off=True)
        fleet.skip_days(14 / 24)
        await rover.switch_on()
        await fleet.set_clock(rover, -13 * 3_600)
        await start(fleet, rover)
        fleet.split(rover)
        await write(fleet, base, 1)
        await write(fleet, rover, 2)
        fleet.heal(rover)
        await fleet.wait(15)
        assert plans(fleet) == {2}
        assert not rover.read(value_warnings)

    run_fleet(story, 1, [release(PRESENT)], tags="")
