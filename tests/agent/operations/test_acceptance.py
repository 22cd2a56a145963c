"""An operation that has waited undoes only what was written before it was accepted, on boards with their own clocks."""

import asyncio

import pytest

from flockmq_agent.contract.catch_up import CATCH_UP_S
from sim.devices.releases import LAST, PRESENT, release
from sim.lives.fleet import run_fleet

pytestmark = pytest.mark.slow

HOUR_S = 3_600
YESTERDAY = [
    "count/stock/add 7",
    "set/tasks/add dig",
    "table/jobs/old/put 1",
    "table/plan/dock/put 1",
]
NEW_SHIFT = ["count/stock/set 0", "set/tasks/remove dig", "table/jobs/clear", "table/plan/dock/remove",
             "table/plan/goal/put 2"]  # fmt: skip
LATER = ["count/stock/set 30", "count/stock/add 2", "set/tasks/add dig", "table/jobs/new/put 3",
         "table/plan/dock/put 3", "table/plan/goal/put 3"]  # fmt: skip
AFTER_NEW_SHIFT = {"stock": 0, "tasks": [], "jobs": {}, "plan": {"goal": 2}}
AFTER_LATER = {"stock": 32, "tasks": ["dig"], "jobs": {"new": 3}, "plan": {"dock": 3, "goal": 3}}


def run(story, tags="", other_release=PRESENT):
    run_fleet(story, 1, [release(other_release)], tags=tags)


def add_boards(fleet, *names, code=PRESENT):
    for name in names:
        board = fleet.add(name, release(code), is_leaf=False)
        board.observe = lambda: None  # the simulator's judge reads only its own records
    return fleet.boards


async def send(board, *operations):
    """Send operations as `topic payload`, all in one segment."""
    parts = [operation.partition(" ") for operation in operations]
    await board.connect_agent(*((topic, payload.encode()) for topic, _, payload in parts))
    await asyncio.sleep(0.7)


def state_of(device):
    world = device.world.snapshot()
    tables = {name: device.records(name) for name in ("jobs", "plan")}
    return {
        "stock": world.counts.get("stock", 0),
        "tasks": sorted(world.sets.get("tasks", ())),
    } | tables


def has_note(board):
    return "as in a partition" in str(board.read(lambda device: device.report()["problems"]))


async def morning(fleet, *, seen=(), missed=(), rover_error_s=0, base_error_s=0, code=PRESENT):
    """Return a base, and a rover that has just booted out of range."""
    boards = base, rover = add_boards(fleet, "base", "rover", code=code)
    await fleet.set_clock(base, base_error_s)
    for board in boards:
        await board.start()
    await fleet.wait(3)
    await send(base, *seen)
    await fleet.wait(6)
    await rover.end("power")
    await fleet.wait(40)
    await send(base, *missed)
    await fleet.wait(2)
    fleet.split(rover)
    await fleet.set_clock(rover, rover_error_s)
    await rover.start()
    return boards


async def agreed_state(fleet):
    fleet.heal(*fleet.boards)
    await fleet.wait(12)
    first, *others = (board.read(state_of) for board in fleet.boards)
    assert all(other == first for other in others)
    return first


@pytest.mark.long_cases
@pytest.mark.parametrize("tags", ["", "signed"])
@pytest.mark.parametrize("error_s", [0, -HOUR_S])
def test_missed_writes_are_undone_and_later_ones_stay(error_s, tags):
    async def story(fleet):
        base, rover = await morning(fleet, missed=YESTERDAY, rover_error_s=error_s)
        await send(rover, *NEW_SHIFT)
        await send(base, *LATER)
        assert await agreed_state(fleet) == AFTER_LATER

    run(story, tags)


@pytest.mark.long_cases
@pytest.mark.parametrize("restarts", [False, True])
def test_lagging_clock_spares_no_earlier_write(restarts):
    async def story(fleet):
        _, rover = await morning(fleet, missed=YESTERDAY, rover_error_s=-HOUR_S)
        await send(rover, "table/jobs/own/put 1", *NEW_SHIFT)
        if restarts:
            await rover.end("kill")
            await rover.start()
        assert await agreed_state(fleet) == AFTER_NEW_SHIFT
        assert not has_note(rover)

    run(story)


@pytest.mark.long_cases
@pytest.mark.parametrize("error_s", [0, -HOUR_S])
@pytest.mark.parametrize("end", ["no link", "stop", "kill", "power"])
def test_later_writes_stay_however_the_wait_ends(end, error_s):
    async def story(fleet):
        base, rover = await morning(fleet, seen=YESTERDAY, rover_error_s=error_s)
        await send(rover, *NEW_SHIFT)
        await send(base, *LATER)
        await fleet.wait(1)
        if end == "no link":
            await fleet.wait(CATCH_UP_S)
        else:
            await rover.end(end)
            await fleet.wait(40)
            await rover.start()
        assert await agreed_state(fleet) == AFTER_LATER

    run(story)


async def morning_of_a_lagging_fleet(fleet):
    """Return a base that has missed an hour, and a rover that has just booted out of range with the right time."""
    base, mate, rover = add_boards(fleet, "base", "mate", "rover")
    fleet.split(rover)
    for board in base, mate:
        await board.start()
        await fleet.wait(1)
        await board.end("power")
        await fleet.set_clock(board, -1)
    await fleet.wait(HOUR_S)
    for board in base, mate:
        await board.start()
    await fleet.wait(3)
    await send(base, *YESTERDAY)
    await rover.start()
    return base, rover


def test_later_writes_of_a_lagging_fleet_stay_if_the_rover_misses_the_time_of_a_reboot():
    async def story(fleet):
        base, rover = await morning_of_a_lagging_fleet(fleet)
        await send(rover, *NEW_SHIFT)
        await send(base, *LATER)
        expected = base.read(state_of)
        await rover.end("power")
        await fleet.set_clock(rover, -1)
        await fleet.wait(20)
        await rover.start()
        assert await agreed_state(fleet) == expected
        assert has_note(rover)

    run(story)


@pytest.mark.long_cases
@pytest.mark.parametrize(("later", "expected"), [([], AFTER_NEW_SHIFT), (LATER, AFTER_LATER)])
def test_rover_that_alone_has_the_time_tells_earlier_writes_from_later_ones(later, expected):
    async def story(fleet):
        base, rover = await morning_of_a_lagging_fleet(fleet)
        await send(rover, *NEW_SHIFT)
        await send(base, *later)
        assert await agreed_state(fleet) == expected

    run(story)


@pytest.mark.long_cases
@pytest.mark.parametrize(("later", "expected"), [([], AFTER_NEW_SHIFT), (LATER, AFTER_LATER)])
def test_operations_that_the_last_release_has_stored_are_applied(later, expected):
    async def story(fleet):
        base, rover = await morning(fleet, missed=YESTERDAY, code=LAST)
        await send(rover, *NEW_SHIFT)
        await rover.end("kill")
        await send(base, *later)
        rover.release = release(PRESENT)
        await rover.start()
        assert await agreed_state(fleet) == expected

    run(story, "signed", LAST)


def test_last_release_applies_stored_operations():
    async def story(fleet):
        _, rover = await morning(fleet, missed=YESTERDAY)
        await send(rover, *NEW_SHIFT)
        await rover.end("kill")
        rover.release = release(LAST)
        await rover.start()
        assert await agreed_state(fleet) == AFTER_NEW_SHIFT

    run(story, "", LAST)


def test_seen_writes_are_undone_although_their_clock_is_ahead():
    async def story(fleet):
        _, rover = await morning(fleet, seen=["count/stock/set 5", *YESTERDAY], base_error_s=HOUR_S)
        await send(rover, *NEW_SHIFT, "table/plan/dock/put 2", "table/plan/dock/remove")
        assert await agreed_state(fleet) == AFTER_NEW_SHIFT

    run(story)


@pytest.mark.long_cases
@pytest.mark.parametrize("first", [0, 1])
def test_later_of_two_waiting_operations_wins(first):
    async def story(fleet):
        boards = await morning(fleet, seen=YESTERDAY)
        await boards[0].end("kill")
        await boards[0].start()
        await send(boards[first], *NEW_SHIFT)
        await send(
            boards[1 - first],
            "set/tasks/remove other",
            "table/jobs/clear",
            "table/plan/clear",
            *LATER,
        )
        assert await agreed_state(fleet) == AFTER_LATER

    run(story)


def test_queued_operations_undo_each_other_but_nothing_later():
    async def story(fleet):
        base, rover = await morning(fleet)
        await send(
            rover, *NEW_SHIFT, *YESTERDAY, "set/tasks/add own", "set/tasks/remove own", *NEW_SHIFT
        )
        await send(base, "set/tasks/add dig", "table/plan/goal/remove", "count/stock/add 1")
        assert await agreed_state(fleet) == {"stock": 1, "tasks": ["dig"], "jobs": {}, "plan": {}}

    run(story)


@pytest.mark.long_cases
@pytest.mark.parametrize("error_s", [0, -HOUR_S])
def test_record_that_is_retained_right_after_a_clear_stays(error_s):
    async def clear_and_retain(device):
        device.node.publish_nowait("local/flockmq/table/jobs/clear", b"")
        await device.publish(
            f"flock/v1/{device.world.site}/table/jobs/new", b"2", qos=1, retain=True
        )

    async def story(fleet):
        _, rover = await morning(fleet, missed=YESTERDAY, rover_error_s=error_s)
        await rover.process.spawn(clear_and_retain(rover.device))
        assert (await agreed_state(fleet))["jobs"] == {"new": 2}

    run(story)


@pytest.mark.long_cases
@pytest.mark.parametrize(("known", "tasks"), [("seen", ["weld"]), ("missed", ["dig", "weld"])])
def test_element_of_unknown_age_stays_and_the_status_says_so(known, tasks):
    async def story(fleet):
        base, rover = await morning(fleet, **{known: YESTERDAY})
        await send(rover, "set/tasks/remove dig")
        await send(base, "set/tasks/add weld")
        assert (await agreed_state(fleet))["tasks"] == tasks
        assert has_note(rover) == ("dig" in tasks)

    run(story)


@pytest.mark.long_cases
@pytest.mark.parametrize(("restarted", "stock"), [("", 0), ("base", 2), ("rover", 2)])
def test_set_removes_the_old_count_and_at_most_the_additions_of_a_brief_wait(restarted, stock):
    async def story(fleet):
        base, rover = await morning(
            fleet, **{"seen" if restarted == "rover" else "missed": YESTERDAY}
        )
        await send(rover, "count/stock/set 0")
        if restarted == "base":
            await base.end("kill")
            await base.start()
        await send(base, "count/stock/add 2")
        if restarted == "rover":
            await rover.end("kill")
            await fleet.wait(60)
            await rover.start()
        assert (await agreed_state(fleet))["stock"] == stock

    run(story)


@pytest.mark.long_cases
@pytest.mark.parametrize(("later", "expected"), [([], AFTER_NEW_SHIFT), (LATER, AFTER_LATER)])
def test_later_writes_stay_if_their_fleet_learns_the_time_before_the_link(later, expected):
    async def story(fleet):
        base, rover = await morning_of_a_lagging_fleet(fleet)
        await send(rover, *NEW_SHIFT)
        await send(base, *later)
        await fleet.set_clock(base, 0)
        await fleet.wait(1.5)
        assert await agreed_state(fleet) == expected

    run(story)


@pytest.mark.long
@pytest.mark.parametrize("idle_s", [0, 3])
def test_operation_from_before_a_reboot_is_not_redated_by_the_time_without_power(idle_s):
    async def story(fleet):
        base, rover = await morning(fleet, seen=YESTERDAY, rover_error_s=-HOUR_S)
        await fleet.wait(idle_s)
        await send(rover, *NEW_SHIFT)
        await rover.end("power")
        await send(base, *LATER)
        await fleet.wait(40)
        await rover.start()
        await fleet.wait(CATCH_UP_S + 1)
        assert await agreed_state(fleet) == AFTER_LATER

    run(story)
