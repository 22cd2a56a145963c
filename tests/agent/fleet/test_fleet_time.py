"""Rovers without real-time clocks keep a common time, and a correction of it undoes no later write."""

import io
import json
import time

import msgspec
import pytest
from rich.console import Console

from flockmq.cli.commands.status.summary import render
from flockmq_agent.core.reports.fields import DeviceReport
from flockmq_broker.mesh.clocks.clock import wall_ms_of
from sim.devices.releases import PRESENT, release
from sim.lives.fleet import DAY_S, run_fleet

pytestmark = pytest.mark.slow

NIGHT_S, YEAR_S = 14 * 3_600, 365 * DAY_S
OPEN, DONE = 1, 2


def run(story, tags=""):
    run_fleet(story, 1, [release(PRESENT)], tags=tags)


async def rovers(fleet, names="ab"):
    """Start boards in the workshop, where they have a time server."""
    boards = [fleet.add(name, release(PRESENT), is_leaf=False) for name in names]
    await switch_on(fleet, *boards)
    return boards


async def switch_on(fleet, *boards):
    for board in boards:
        await board.start()
    await fleet.wait(8)


async def switch_off(fleet, *boards, for_s=NIGHT_S):
    """Cut the power of boards, whose clocks stand still until their next start."""
    await fleet.wait(7)  # for the disks
    for board in boards:
        await board.end("power")
        if board.clock_error_s > 0:
            await fleet.set_clock(board, round(board.clock_error_s) - for_s)
        else:  # `Board.start` deducts the downtime from a clock that is behind
            await fleet.set_clock(board, round(board.clock_error_s) - 1)
    fleet.skip_days(for_s / DAY_S)


async def operate(fleet, board, topic, value=None):
    await board.connect_agent((topic, b"" if value is None else json.dumps(value).encode()))
    await fleet.wait(1)


async def put(fleet, board, key, number):
    await operate(fleet, board, f"table/jobs/{key}/put", {"number": number})


async def report(fleet, board, name, ttl_s):
    person = {"kind": "person", "x_m": 1, "y_m": 0, "ttl_s": ttl_s}
    await operate(fleet, board, f"obstacle/{name}/report", person)


def jobs(board):
    records = board.read(lambda device: device.records("jobs"))
    return {key: record["number"] for key, record in records.items()}


def obstacles(board):
    return {name for _, name in board.read(lambda device: device.world.snapshot().obstacles)}


def error_s(board):
    """Return by how much the time that a device uses is ahead of the true time."""
    return wall_ms_of(board.read(lambda device: device.node.clock())) / 1000 - time.time()


def status(board):
    text, fields = io.StringIO(), board.read(lambda device: device.report())
    render(msgspec.convert(fields, DeviceReport), Console(file=text, width=200))
    return text.getvalue()


@pytest.mark.long
@pytest.mark.parametrize("tags", ["", "signed"])
def test_rover_that_gets_the_time_undoes_no_later_change(tags):
    async def story(fleet):
        both = scout, worker = await rovers(fleet)
        await switch_off(fleet, *both)
        await switch_on(fleet, *both)
        await put(fleet, scout, "job", OPEN)
        await put(fleet, scout, "target", 4)
        fleet.split(scout)
        await fleet.wait(20)
        await put(fleet, worker, "job", DONE)
        await operate(fleet, worker, "table/jobs/target/remove")
        await fleet.set_clock(scout, 0)
        await switch_off(fleet, *both)
        fleet.heal(scout)
        await switch_on(fleet, *both)
        assert jobs(scout) == jobs(worker) == {"job": DONE}

    run(story, tags)


async def set_up_days_apart(fleet, names="ab"):
    """Return running rovers, of which the last was in the workshop three days after the others."""
    *early, late = boards = await rovers(fleet, names)
    await switch_off(fleet, *early, for_s=3 * DAY_S)
    await switch_off(fleet, late)
    await switch_on(fleet, *boards)
    return boards


@pytest.mark.long
def test_expired_obstacles_stay_gone_and_lifetimes_continue_after_each_boot():
    async def story(fleet):
        both = early, late = await set_up_days_apart(fleet)
        await report(fleet, early, "walker", 15)
        await report(fleet, early, "sitter", 70)
        await fleet.wait(20)
        for _ in range(2):
            await switch_off(fleet, *both)
            await switch_on(fleet, *both)
            assert obstacles(early) == obstacles(late) == {"sitter"}
        await fleet.wait(40)
        assert obstacles(early) == obstacles(late) == set()

    run(story)


def test_rover_resumes_the_fleets_time_alone_and_its_status_shows_it():
    async def story(fleet):
        both = early, _ = await set_up_days_apart(fleet)
        await switch_off(fleet, *both)
        await switch_on(fleet, early)
        assert error_s(early) == pytest.approx(-2 * NIGHT_S, abs=30)
        day = time.strftime("%Y-%m-%d", time.gmtime(time.time() - 2 * NIGHT_S))
        assert f"time in use: {day} " in status(early)
        assert "UTC, 3 days ahead of this machine's clock" in status(early)
        await fleet.set_clock(early, 0)
        assert "time in use" not in status(early)

    run(story)


@pytest.mark.long
@pytest.mark.parametrize("tags", ["", "mac", "signed"])
def test_mistyped_year_is_cured_by_the_steps_in_operate(tags):
    """A clock that is set by hand is some seconds off, and does not count as synchronised."""

    async def story(fleet):
        boards = typist, follower, parked = await rovers(fleet, "abc")
        await switch_off(fleet, *boards)
        await switch_on(fleet, *boards)
        await put(fleet, follower, "before", 1)
        await fleet.set_clock(typist, YEAR_S)
        await put(fleet, follower, "during", 2)
        await operate(fleet, follower, "count/rocks/add", 2)
        await fleet.set_clock(typist, -5)
        await switch_off(fleet, *boards)
        await switch_on(fleet, *boards)
        assert "365 days ahead" in status(typist), "setting one clock right is not enough"
        await report(fleet, follower, "walker", 10)
        await report(fleet, follower, "sitter", 600)
        await fleet.wait(15)

        for board in boards:
            await fleet.set_clock(board, -5)
            await fleet.wait(10)
        assert not any("time in use" in status(board) for board in boards)

        await switch_off(fleet, *boards)
        await switch_on(fleet, *boards)
        assert [jobs(board) for board in boards] == [{"before": 1, "during": 2}] * 3
        await put(fleet, parked, "during", 3)
        await operate(fleet, follower, "count/rocks/add", 1)
        for board in boards:
            assert error_s(board) == pytest.approx(-NIGHT_S, abs=30)
            assert jobs(board) == {"before": 1, "during": 3}
            assert obstacles(board) == {"sitter"}
            assert board.read(lambda device: device.world.snapshot().counts["rocks"]) == 3
        assert fleet.all_hear_each_other()

    run(story, tags)


@pytest.mark.long
@pytest.mark.parametrize("tags", ["", "mac"])
def test_obstacles_from_before_a_power_cut_end_everywhere_once_their_rover_has_the_time(tags):
    async def story(fleet):
        both = shelved, other = await rovers(fleet)
        for name, ttl_s in ("walker", 200), ("seen-again", 200), ("sitter", 400):
            await report(fleet, shelved, name, ttl_s)
        raw = {"kind": "car", "state": "present", "approach": "", "distance_m": 1, "version": 1}
        topic = f"flock/v1/{shelved.device.world.site}/obstacle/a/raw"
        await shelved.publish(topic, json.dumps(raw | {"at_ms": 1, "ttl_ms": 200_000}).encode())
        await switch_off(fleet, *both, for_s=340)
        await fleet.set_clock(other, 0)
        await switch_on(fleet, *both)
        # The neighbour's time alone ends nothing, since the whole fleet may just have jumped.
        assert obstacles(shelved) == obstacles(other) == {"walker", "seen-again", "sitter", "raw"}
        await report(fleet, shelved, "seen-again", 200)
        await fleet.set_clock(shelved, 0)
        for wait_s in 2, 30:
            await fleet.wait(wait_s)
            assert obstacles(shelved) == obstacles(other) == {"seen-again", "sitter"}
        await fleet.wait(15)
        assert obstacles(shelved) == obstacles(other) == {"seen-again"}
        for board in both:
            await board.end("kill")
            await switch_on(fleet, board)
            assert obstacles(board) == {"seen-again"}

    run(story, tags)


@pytest.mark.long_cases
@pytest.mark.parametrize("how", ["kill", "power"])
def test_last_weeks_obstacle_ends_although_the_time_comes_only_after_further_starts(how):
    async def story(fleet):
        both = shelved, other = await rovers(fleet)
        await report(fleet, shelved, "walker", 600)
        await switch_off(fleet, *both, for_s=7 * DAY_S)
        await switch_on(fleet, *both)
        for _ in range(2):
            await shelved.end(how)
            await switch_on(fleet, shelved)
        await report(fleet, shelved, "sitter", 600)
        assert obstacles(shelved) == obstacles(other) == {"walker", "sitter"}
        await fleet.set_clock(shelved, 0)
        await fleet.wait(2)
        assert obstacles(shelved) == obstacles(other) == {"sitter"}

    run(story)


@pytest.mark.parametrize("how", ["stop", "kill", "power"])
def test_last_weeks_obstacle_ends_although_the_first_process_has_ended_at_once(how):
    async def story(fleet):
        (rover,) = await rovers(fleet, "a")
        await report(fleet, rover, "walker", 600)
        await switch_off(fleet, rover, for_s=7 * DAY_S)
        await rover.start()
        await rover.end(how)
        await switch_on(fleet, rover)
        assert obstacles(rover) == {"walker"}
        await fleet.set_clock(rover, 0)
        await fleet.wait(2)
        assert not obstacles(rover)

    run(story)


def test_lag_from_before_a_change_of_battery_ends_no_obstacle():
    async def story(fleet):
        (rover,) = await rovers(fleet, "a")
        await switch_off(fleet, rover)
        await switch_on(fleet, rover)
        await report(fleet, rover, "sitter", 300)
        await switch_off(fleet, rover, for_s=60)
        await switch_on(fleet, rover)
        await fleet.set_clock(rover, 0)
        await fleet.wait(3)
        assert obstacles(rover) == {"sitter"}

    run(story)
