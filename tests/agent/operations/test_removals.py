"""Every reported obstacle in a result's rows can be claimed and removed, and stays removed."""

import asyncio
import time

import pytest

from flockmq_agent.inference.local.floor_inputs import FloorReader, read_floor_table
from flockmq_agent.operations.part import OperationsPart
from flockmq_agent.world.floor.places import place_id
from flockmq_agent.world.kinds.registry import message_for
from tests.agent.operations.swarm import send, swarm

pytestmark = pytest.mark.virtual_time

ROVER = {"pose": "pose", "body": {"kind": "rover"}}


async def pose(fleet, name, x_m=0, **more):
    payload = {"x_m": x_m, "y_m": 0, "heading_rad": 0, **more}
    await fleet.device(name).publish(f"flock/v1/home/sensor/{name}/pose", payload)
    await asyncio.sleep(0.2)


async def rows(fleet, name, kind="can"):
    """Return the ids that a model of the device would get for a class, the nearest first."""
    await pose(fleet, name)
    world, source = (
        fleet.device(name).world,
        read_floor_table("near", {"nearest": 4, "kinds": kind}),
    )
    reader = FloorReader(name, [source])
    reader.look(world.floor_state.floors(), time.monotonic_ns(), world.floor_state.own_pose)
    return list(filter(None, reader.row_ids(source)))


async def shown(fleet, names="ab", kind="can"):
    """Return x of the objects of a class on each device's map, which its list of obstacles must have too."""
    await asyncio.sleep(0.5)
    worlds = [fleet.device(name).world.snapshot() for name in names]
    on_maps = [
        sorted(each.x_m for each in world.objects.values() if each.kind == kind) for world in worlds
    ]
    listed = [
        sorted(each.event.x_m for each in world.distinct_obstacles() if each.event.kind == kind)
        for world in worlds
    ]
    assert on_maps == listed
    return on_maps


async def report(fleet, device, name="r", x_m=1, kind="can", **more):
    await fleet.device(device).report_obstacle(name, kind, x_m, 0, ttl_s=3_600, **more)


@pytest.mark.slow_cases
@pytest.mark.parametrize("name", [7, "Dose_ä", "1-a", "b"])
async def test_every_row_can_be_claimed_and_removed_whoever_else_uses_its_name(name):
    async with swarm(*"abc", floor=ROVER) as fleet:
        for x_m, device in enumerate("abc", 1):
            await report(fleet, device, name, x_m, shared=device == "c")
        for first in range(3):
            ids = await rows(fleet, "b")
            await pose(fleet, "b", claim=ids[-1 if first == 0 else 0])
            floor = fleet.device("b").world.floor("map")
            (claimed,) = floor.claimed_by(time.monotonic_ns())
            assert floor.objects[claimed].x_m == [3, 1, 2][first]
            await send(fleet, "b", f"obstacle/{ids[-1 if first == 0 else 0]}/remove")
            assert await shown(fleet, "abc") == [[1, 2][first:]] * 3


@pytest.mark.slow_cases
@pytest.mark.parametrize("shared", [True, False])
@pytest.mark.parametrize(("remover", "is_cut"), [("a", False), ("b", False), ("b", True)])
async def test_frame_from_before_a_removal_does_not_bring_the_obstacle_back(
    shared, remover, is_cut
):
    async with swarm(*"ab", floor=ROVER) as fleet:
        await report(fleet, "a", shared=shared)
        (row,) = await rows(fleet, remover)
        await asyncio.sleep(1)
        if is_cut:
            fleet.cut("a")
        await fleet.device(remover).remove_obstacle(row)
        await asyncio.sleep(0.1)
        await report(fleet, "a", shared=shared, age_ms=200)
        await fleet.heal()
        assert await shown(fleet) == [[], []]
        await report(fleet, "a", shared=shared, age_ms=200)
        assert await shown(fleet) == [[1], [1]]


async def test_shared_obstacle_is_removed_after_an_own_one_of_its_name():
    async with swarm(*"ab", floor=ROVER) as fleet:
        await report(fleet, "a", shared=True)
        await report(fleet, "b", x_m=2)
        for left in [1], []:
            await fleet.device("b").remove_obstacle((await rows(fleet, "b"))[-1])
            assert await shown(fleet) == [left] * 2


@pytest.mark.slow_cases
@pytest.mark.parametrize("restarts", [False, True])
async def test_unshared_obstacle_of_an_absent_device_stays_removed_until_a_later_report(restarts):
    async with swarm(*"ab", floor=ROVER) as fleet:
        await report(fleet, "a")
        (row,) = await rows(fleet, "b")
        fleet.cut("a")
        await report(fleet, "a", x_m=1.1)
        await asyncio.sleep(0.1)
        for _ in range(2):
            await fleet.device("b").remove_obstacle(row)
        assert await shown(fleet) == [[1.1], []]
        if restarts:
            await fleet.restart("a")
        await fleet.heal()
        assert await shown(fleet) == [[], []]
        await report(fleet, "a", x_m=2)
        assert await shown(fleet) == [[2], [2]]


@pytest.mark.slow
async def test_unshared_obstacle_that_was_seen_after_its_removal_returns():
    async with swarm(*"ab", floor=ROVER) as fleet:
        await report(fleet, "a")
        (row,) = await rows(fleet, "b")
        fleet.cut("a")
        await fleet.device("b").remove_obstacle(row)
        await asyncio.sleep(3)
        await report(fleet, "a")
        await fleet.heal()
        assert await shown(fleet) == [[1], [1]]


@pytest.mark.long_cases
@pytest.mark.parametrize("kind", ["Person", "robot", "rover"])
@pytest.mark.parametrize("shared", [False, True])
async def test_only_its_reporter_withdraws_a_person_or_a_robot(kind, shared):
    async with swarm(*"ab", floor=ROVER) as fleet:
        await pose(fleet, "a", 20)
        await report(fleet, "a", kind=kind, shared=shared)
        row = (await rows(fleet, "b", kind))[0]
        with pytest.raises(ValueError, match="a person or a robot cannot be removed"):
            await fleet.device("b").remove_obstacle(row)
        await report(fleet, "b", kind=kind, shared=shared)
        for device, left in ("b", ["a"]), ("a", []):
            await fleet.device(device).remove_obstacle("r")
            await fleet.agreed()
            assert [each for each, _ in fleet.device("b").world.snapshot().obstacles] == left


async def test_removal_of_an_unknown_name_spares_a_person_whose_report_is_on_its_way():
    async with swarm(*"ab", floor=ROVER) as fleet:
        fleet.cut("a")
        await report(fleet, "a", kind="person", shared=True)
        await asyncio.sleep(1)
        await fleet.device("b").remove_obstacle("r")
        await fleet.heal()
        await asyncio.sleep(2)
        assert await shown(fleet, kind="person") == [[1], [1]]


@pytest.mark.slow_cases
@pytest.mark.parametrize(
    ("name", "reason"), [(place_id(3, -2), "a place to search"), ("7-k3f2qa", "not on the map")]
)
async def test_removal_of_a_place_or_of_an_unknown_target_is_refused(name, reason):
    async with swarm("a", floor=ROVER | {"remember": ["can"]}) as fleet:
        with pytest.raises(ValueError, match=reason):
            await fleet.device("a").remove_obstacle(name)
        assert fleet.device("a").world.floor_state.shared.removed_ms(name) < 0


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "remember", "has_arrived"),
    [("7-can", ["can"], False), ("7-bottle", [], False), ("7-bottle", ["can"], True)],
)
async def test_shared_obstacle_with_a_name_like_a_targets_is_removed_repeatedly(
    name, remember, has_arrived
):
    async with swarm(*"ab", floor=ROVER | {"remember": remember}) as fleet:
        if not has_arrived:
            fleet.cut("a")
        await report(fleet, "a", name, shared=True)
        for _ in range(2):
            await asyncio.sleep(2)
            await fleet.device("b").remove_obstacle(name)
        await fleet.heal()
        await asyncio.sleep(2)
        assert await shown(fleet) == [[], []]


async def test_rows_of_robots_and_of_sensors_are_refused_with_the_reason():
    async with swarm(*"ab", floor=ROVER) as fleet:
        scan = [{"kind": "person", "x": 3, "y": 3}, {"kind": "rock", "x": -3, "y": 3}]
        for kind, reason in ("rover", "a robot"), ("person", "a person"), ("rock", "`remember`"):
            await pose(fleet, "a", 5)
            await fleet.device("b").publish("local/flockmq/scan/eye", scan)
            (row,) = await rows(fleet, "b", kind)
            with pytest.raises(ValueError, match=reason):
                await fleet.device("b").remove_obstacle(row)


async def test_program_on_another_machine_cannot_remove_an_unshared_obstacle_of_a_third_device():
    async with swarm(*"ab", floor=ROVER) as fleet:
        await report(fleet, "a")
        (row,) = await rows(fleet, "b")
        perform = fleet.device("b")._parts.require(OperationsPart).perform
        with pytest.raises(ValueError, match="reported by a"):
            await perform(message_for("obstacle", row, "remove"), "laptop")


async def collect(fleet, count):
    """Let `b` find and collect so many obstacles that their removals fill its limit."""
    for number in range(count):
        await report(fleet, "b", f"later-{number}", 9, shared=True)
        await fleet.device("b").remove_obstacle(f"later-{number}")


@pytest.mark.long
@pytest.mark.parametrize("restarts", [False, True])
async def test_collected_obstacles_stay_removed_while_their_finder_is_off(restarts):
    async with swarm(*"abc", floor=ROVER) as fleet:
        for number in range(4):
            await report(fleet, "a", f"r{number}", number + 1, shared=number < 2)
        ids = await rows(fleet, "b")
        await fleet.kill("a")
        for row in ids:
            await fleet.device("b").remove_obstacle(row)
        if restarts:  # and forgets the reports, which only `c` has
            await asyncio.sleep(4)
            fleet.cut("b")
            await fleet.restart("b")
        await collect(fleet, 400)
        await fleet.heal()
        await fleet.add_device({"device": "d", "floor": {}})
        assert await shown(fleet, "bcd") == [[]] * 3
        await fleet.restart("a")
        assert await shown(fleet, "abcd") == [[]] * 4
        await asyncio.sleep(2)
        events = fleet.device("c").world.obstacle_events(time.monotonic_ns())
        assert not [topic for topic, payload in events if b'"hides"' in payload]


@pytest.mark.slow
@pytest.mark.parametrize("ends_by", ["return", "expiry"])
async def test_removals_beyond_the_limit_are_refused_until_hidden_reports_end(monkeypatch, ends_by):
    monkeypatch.setattr("flockmq_agent.operations.hidden_reports.HIDING_REMOVALS_MAX", 2)
    async with swarm(*"ab", floor={}) as fleet:
        for number, ttl_s in enumerate([20, 20, 600]):
            await fleet.device("a").report_obstacle(
                f"r{number}", "can", 1, 0, ttl_s=ttl_s, shared=True
            )
        await fleet.agreed()
        fleet.cut("a")
        for name in "r0", "r1", "r1":
            await fleet.device("b").remove_obstacle(name)
        with pytest.raises(ValueError, match="2 removals of this device still hide reports of a"):
            await fleet.device("b").remove_obstacle("r2")
        await collect(fleet, 1)
        await (fleet.heal() if ends_by == "return" else asyncio.sleep(21))
        await asyncio.sleep(1)
        await fleet.device("b").remove_obstacle("r2")
        assert await shown(fleet, "b") == [[]]
