"""Whole devices without real-time clocks, which are switched off one after another and start in another order."""

import json

import pytest

from sim.devices.releases import PRESENT, release
from sim.lives.fleet import run_fleet
from sim.lives.view import value_warnings

pytestmark = pytest.mark.slow

KINDS = "record", "retained", "counter", "obstacle"


def live(story, tags="mac"):
    """Run a story with three rovers that have met, and whose clocks stand still from now on while they are off."""

    async def run(fleet):
        rovers = [fleet.add(f"r{number}", release(PRESENT), is_leaf=False) for number in (1, 2, 3)]
        await start(fleet, *rovers)
        await fleet.pass_days(1)
        await fleet.wait(8)
        fleet.has_real_time_clocks = False
        await story(fleet, *rovers)

    run_fleet(run, 1, [release(PRESENT)], tags=tags)


async def start(fleet, *boards):
    for board in boards:
        await board.start()
    await fleet.wait(10)


async def switch_off(*boards):
    for board in boards:
        await board.end("stop", switches_off=True)


async def write(fleet, board, number):
    trailer = {"kind": "trailer", "x_m": number, "y_m": 0, "ttl_s": 3_600, "shared": True}
    await board.connect_agent(
        ("table/jobs/plan/put", b'{"number": %d}' % number),
        ("count/Seeds/set", b"%d" % number),
        ("obstacle/trailer/report", json.dumps(trailer).encode()),
    )
    await board.publish("spray", b"%d" % number, retain=True)
    await fleet.wait(8)


def values(device):
    (trailer,) = device.world.snapshot().distinct_obstacles()
    return (
        device.records("jobs").get("plan", {}).get("number"),
        int(device.node.retained_value("spray") or 0),
        device.world.snapshot().counts["Seeds"],
        trailer.event.x_m,
    )


def assert_all_show(fleet, number, **others):
    for board in fleet.running:
        shown = dict(zip(KINDS, board.read(values), strict=True))
        assert shown == dict.fromkeys(KINDS, number) | others, board.name
        assert not board.read(value_warnings)


async def evening(fleet, *boards):
    """The last board works two hours longer than the others, and writes 1. Then the night passes."""
    await switch_off(*(board for board in fleet.running if board not in boards))
    fleet.skip_days(2 / 24)
    await fleet.wait(8)
    await write(fleet, boards[0], 1)
    await switch_off(*boards)
    fleet.skip_days(12 / 24)


@pytest.mark.long
@pytest.mark.parametrize("tags", ["mac", "signed", ""])
@pytest.mark.parametrize("morning", ["alone", "in company", "with a restart"])
def test_this_mornings_writes_beat_last_nights(morning, tags):
    async def story(fleet, r1, r2, r3):
        await evening(fleet, r1)
        await start(fleet, *([r2] if morning == "alone" else [r2, r3]))
        await write(fleet, r2, 2)
        await r2.connect_agent(("count/Seeds/add", b"5"))
        await fleet.wait(2)
        if morning == "with a restart":
            await r2.end("kill")
            await start(fleet, r2)
        await start(fleet, r1)
        assert_all_show(fleet, 2, counter=7)
        await fleet.set_clocks_right()
        await write(fleet, r1, 3)
        assert_all_show(fleet, 3)

    live(story, tags)


@pytest.mark.long
def test_last_nights_writes_lose_when_a_third_rover_brings_them():
    async def story(fleet, r1, r2, r3):
        await evening(fleet, r1, r3)
        await start(fleet, r2)
        await write(fleet, r2, 2)
        await start(fleet, r3)
        fleet.cut_link(r1, r2)
        await start(fleet, r1)
        assert_all_show(fleet, 2)

    live(story)


@pytest.mark.long
@pytest.mark.parametrize("step", [1, -1])
def test_two_rovers_that_start_apart_keep_the_order_of_their_writes(step):
    async def story(fleet, r1, r2, r3):
        await evening(fleet, r1)
        for number, rover in enumerate([r2, r3][::step], 2):
            fleet.split(rover)
            await start(fleet, rover)
            await write(fleet, rover, number)
        await start(fleet, r1)
        fleet.heal(r2, r3)
        await fleet.wait(30)
        assert_all_show(fleet, 3)

    live(story)


@pytest.mark.long
def test_later_write_stays_after_a_power_cut_if_its_date_is_known_to_be_right():
    async def story(fleet, r1, r2, r3):
        await switch_off(r2)
        fleet.split(r2)
        await start(fleet, r2)
        await write(fleet, r2, 1)
        await write(fleet, r1, 2)
        await switch_off(r1)
        await start(fleet, r1)
        fleet.heal(r2)
        await fleet.wait(30)
        assert_all_show(fleet, 2)

    live(story)


@pytest.mark.long
@pytest.mark.parametrize("verb", ["plan/remove", "clear"])
def test_this_mornings_removal_beats_last_nights_record(verb):
    async def story(fleet, r1, r2, r3):
        await write(fleet, r1, 9)
        await evening(fleet, r1)
        await start(fleet, r2, r3)
        await r2.connect_agent((f"table/jobs/{verb}", b""))
        await fleet.wait(12)
        await start(fleet, r1)
        assert_all_show(fleet, 1, record=None)

    live(story)


@pytest.mark.long
@pytest.mark.parametrize("removes_last", [True, False])
def test_this_mornings_report_or_removal_of_a_shared_obstacle_wins(removes_last):
    async def remove(fleet, board):
        await board.connect_agent(("obstacle/trailer/remove", b""))
        await fleet.wait(8)

    async def story(fleet, r1, r2, r3):
        await switch_off(r2, r3)
        fleet.skip_days(2 / 24)
        await (write(fleet, r1, 1) if removes_last else remove(fleet, r1))
        await switch_off(r1)
        fleet.skip_days(12 / 24)
        await start(fleet, r2)
        await (remove(fleet, r2) if removes_last else write(fleet, r2, 2))
        await start(fleet, r1)
        for board in r1, r2:
            shown = board.read(lambda device: device.world.snapshot().distinct_obstacles())
            assert [each.event.x_m for each in shown] == ([] if removes_last else [2])

    live(story)


@pytest.mark.long
def test_board_that_ran_on_without_flockmq_takes_the_fleets_time():
    async def story(fleet, base, rover, _):
        await switch_off(rover)
        fleet.skip_days(14 / 24)
        await rover.switch_on()
        await fleet.set_clock(rover, -13 * 3_600)
        await start(fleet, rover)
        fleet.split(rover)
        await write(fleet, base, 1)
        await write(fleet, rover, 2)
        fleet.heal(rover)
        await fleet.wait(20)
        assert_all_show(fleet, 2)

    live(story)


async def put_with_lifetimes(fleet, board, **hours):
    await board.connect_agent(
        *(
            (f"table/seen/{key}/put", b'{"number": 1, "ttl_s": %d}' % (h * 3_600))
            for key, h in hours.items()
        )
    )
    await fleet.wait(8)


def assert_all_keep(fleet, *keys):
    assert {tuple(sorted(board.device.records("seen"))) for board in fleet.running} == {keys}


@pytest.mark.long
@pytest.mark.parametrize("tags", ["mac", "signed"])
@pytest.mark.parametrize("is_own", [True, False])
def test_rovers_that_were_off_keep_a_record_no_longer_than_the_fleet(is_own, tags):
    async def story(fleet, base, r2, r3):
        await put_with_lifetimes(fleet, r2 if is_own else base, brief=1, long=14)
        await switch_off(r2, r3)
        fleet.skip_days(12 / 24)
        fleet.split(r2, r3)
        await start(fleet, r2, r3)
        fleet.heal(r2, r3)
        fleet.cut_link(base, r3)
        await fleet.wait(20)
        assert_all_keep(fleet, "long")
        await r2.end("kill")
        await start(fleet, r2)
        fleet.skip_days(3 / 24)
        await fleet.wait(3)
        assert_all_keep(fleet)

    live(story, tags)


def test_fleet_that_learns_the_time_ends_no_record_of_a_rover_that_was_briefly_off():
    async def story(fleet, base, rover, r3):
        await switch_off(base, rover, r3)
        fleet.skip_days(7)
        await start(fleet, base, rover)
        await put_with_lifetimes(fleet, base, brief=1)
        await switch_off(rover)
        await fleet.set_clock(base, 0)
        await start(fleet, rover)
        assert_all_keep(fleet, "brief")

    live(story)
