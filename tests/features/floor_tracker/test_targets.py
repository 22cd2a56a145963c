"""Anonymous detections become targets that a team shares, and that go when their place is empty."""

import asyncio
import math

import pytest

from flockmq.testing import LocalFleet
from tests.features.floor_tracker.rovers import Yard
from tests.features.floor_tracker.team import rows, stand

pytestmark = [pytest.mark.virtual_time, pytest.mark.slow]
OFF, OFF_THE_OTHER_WAY = (0.05, 0.14, 0.05), (-0.05, -0.1, -0.02)


async def test_single_detections_are_obstacles_but_never_targets():
    async with LocalFleet() as fleet:
        yard = Yard(fleet)
        rover = await yard.add("r1", 0, 0, 0)
        await yard.run(0.5)
        for _ in range(6):
            rover.false_once = [(1.5, 0.2)]
            await yard.run(0.5, lambda: not yard.targets("r1"))
            assert yard.obstacles("r1")
            await yard.run(0.5, lambda: not yard.targets("r1"))
        await yard.run(3)
        assert not yard.obstacles("r1")


@pytest.mark.long
@pytest.mark.parametrize("seed", range(6))
@pytest.mark.parametrize("is_split", [False, True], ids=["connected", "split"])
async def test_pair_is_two_targets_with_the_same_ids_on_rovers_whose_poses_disagree(seed, is_split):
    async with LocalFleet() as fleet:
        yard = Yard(fleet, (2, 0.2), (2, -0.2), seed=seed)
        await yard.add("r1", 0, 0, 0, error=OFF)
        await yard.add("r2", 2.6, -2, 1.8, error=OFF_THE_OTHER_WAY)
        if is_split:
            fleet.cut("r2")
        await yard.run(5)
        await fleet.heal()
        await yard.run(1)
        ids = yard.targets("r1").keys()
        assert len(ids) == 2
        await yard.run(5, lambda: yard.targets("r1").keys() == ids == yard.targets("r2").keys())
        await yard.look_away("r1", "r2")
        assert yard.targets("r1").keys() == ids


async def test_both_ids_of_a_split_claim_and_remove_the_one_target():
    async with LocalFleet() as fleet:
        yard = Yard(fleet, (2, 0))
        await yard.add("r1", 0, 0, 0, error=OFF)
        await yard.add("r2", 2, -2, 1.57, error=OFF_THE_OTHER_WAY)
        fleet.cut("r2")
        await yard.run(3)
        ids = {name: next(iter(yard.targets(name))) for name in yard.rovers}
        await yard.look_away("r1", "r2")
        await fleet.heal()
        [kept] = yard.targets("r1")
        [(loser, lost)] = [each for each in ids.items() if each[1] != kept]
        [other] = ids.keys() - {loser}
        await stand(fleet, 1, **{other: {"x_m": 0}, loser: {"x_m": 3, "claim": lost}})
        assert rows(fleet, loser, "can", "mine") == {kept: [1]}
        assert not yard.targets(other)
        await yard[loser].remove_obstacle(lost)
        await yard.run(0.5)
        assert not yard.obstacles("r1") and not yard.obstacles("r2")


@pytest.mark.long
async def test_rover_steers_by_its_own_sighting_even_once_the_target_is_below_its_view():
    async with LocalFleet() as fleet:
        yard = Yard(fleet, (2, 0))
        await yard.add("r1", 2, -2, 1.57, error=(0.2, 0.1, -0.05))
        await yard.run(3)
        rover = await yard.add("r2", 0, 0, 0, error=(-0.1, -0.15, 0), blind_m=0.4, speed_mps=0.5)
        await yard.run(3.5)
        rover.speed_mps = 0
        await yard.run(1)
        [target] = yard.targets("r2")
        assert math.dist(yard.targets("r2")[target], (0.25, 0)) < 0.08
        await yard.look_away("r1")
        await yard.run(5)
        assert math.dist(yard.targets("r2")[target], (0.25, 0)) < 0.08


@pytest.mark.long_cases
@pytest.mark.parametrize(("ahead_m", "view_deg"), [(0.3, 70), (0.3, 25), (2, 25), (2, 360)])
async def test_target_stays_through_misses_and_goes_when_its_place_is_empty(ahead_m, view_deg):
    async with LocalFleet() as fleet:
        yard = Yard(fleet, (ahead_m, 0))
        await yard.add("r1", 0, 0, 0, view_deg=view_deg)
        await yard.run(3)
        [target] = yard.targets("r1")
        await yard.run(10, lambda: [*yard.targets("r1")] == [target])
        yard.cans = []
        await yard.run(3)
        assert not yard.targets("r1")


async def test_rover_that_never_saw_a_target_clears_its_place_from_close_by():
    async with LocalFleet() as fleet:
        yard = Yard(fleet, (2, 0))
        await yard.add("r1", 0, 0, 0)
        await yard.run(3)
        await yard.look_away("r1")
        yard.cans = []
        await yard.add("r2", 2, -0.4, 1.57)
        await yard.run(3)
        assert not yard.targets("r1")


@pytest.mark.long_cases
@pytest.mark.parametrize("occluder", ["robot", "rock"])
async def test_target_stays_while_something_stands_in_front_of_it(occluder):
    async with LocalFleet() as fleet:
        yard = Yard(fleet, (2, 0))
        await yard.add("r1", 0, 0, 0)
        await yard.run(3)
        if occluder == "robot":
            await yard.add("r2", 1.2, 0.1, 1.57)
        else:
            await yard["r1"].report_obstacle("rock", "rock", 1.2, 0.5, radius_m=0.6, ttl_s=6)
        yard.cans = []
        await yard.run(5, lambda: yard.targets("r1"))
        if occluder == "robot":
            yard.rovers["r2"].speed_mps = 1
        await yard.run(4)
        assert not yard.targets("r1")


@pytest.mark.long_cases
@pytest.mark.parametrize("wall_m", [2.1, 1.85], ids=["at a wall", "in a wall"])
async def test_empty_place_by_a_wall_is_cleared(wall_m):
    async with LocalFleet() as fleet:
        yard = Yard(fleet, (2, 0))
        await yard.add("r1", 0, 0, 0)
        await yard.run(2)
        await yard.look_away("r1")
        assert yard.targets("r1")
        yard.cans = []
        await yard.add("r2", 0.5, 0, 0, walls=[(-3, -3), (wall_m, -3), (wall_m, 3), (-3, 3)])
        await yard.run(3)
        assert not yard.targets("r1")


async def test_piece_near_a_target_that_is_out_of_view_becomes_a_target_of_its_own():
    async with LocalFleet() as fleet:
        yard = Yard(fleet, (2, 0), (2, 0.72), noise=0.01)
        await yard.add("r1", 0, 0, 0, view_deg=20)
        await yard.run(2)
        await yard.look_away("r1")
        await yard.add("r2", 0, 0.72, 0, view_deg=20)
        await yard.run(3)
        assert sorted(round(y, 1) for _, y in yard.targets("r2").values()) == [-0.7, 0]


async def test_scans_before_the_first_pose_are_reported_only_if_it_does_not_follow(caplog):
    async def scan(name):
        objects = [{"kind": "can", "x": 1, "y": 0}]
        await yard[name].publish("local/flockmq/scan/eye", {"objects": objects, "frame": "self"})
        await asyncio.sleep(0.5)

    async with LocalFleet() as fleet:
        yard = Yard(fleet)
        await yard.add("r1", 0, 0, 0)
        await scan("r1")
        await yard.run(0.5)
        assert "rejected" not in caplog.text
        await yard.add("r2", 5, 0, 0)
        for _ in range(25):
            await scan("r2")
        assert "with the pose has not arrived yet" in caplog.text
