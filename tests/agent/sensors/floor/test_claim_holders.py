"""A holder keeps its target through stalls of the network, restarts of rivals, and bad poses."""

import math

import pytest

from flockmq_agent.core.parts.events import StopEvent
from tests.agent.sensors.floor.rovers import yard

pytestmark = pytest.mark.virtual_time


def at(x_m, claim="s1", **fields):
    return {"x_m": x_m, "claim": claim, **fields}


@pytest.mark.long_cases
@pytest.mark.parametrize(
    ("names", "stall_s", "holder_m"), [("abc", 2, 0), ("ab", 2, 5), ("abc", 12, 5), ("ab", 12, 0)]
)
async def test_holder_keeps_its_target_against_a_rover_that_returns_from_a_stall(
    names, stall_s, holder_m
):
    async with yard(names) as team:
        team.poses["a"] = lambda s: at(5 - (5 - holder_m) * s / 3)
        await team.run(3)
        team.poses |= {"a": at(holder_m), "b": at(3, None)}
        team.fleet.cut("b")
        await team.run(1.7)
        team.poses["b"] = at(3)
        await team.run(stall_s - 1.7)
        assert team.holder("b") == "b"
        await team.fleet.heal()
        for _ in range(20):
            await team.run(0.1)
            assert team.holder("a") == "a"
        assert team.holders() == {"a"}


@pytest.mark.long
async def test_holder_that_was_next_in_line_keeps_its_target_against_a_rover_that_has_restarted():
    async with yard("abc") as team:
        team.poses["b"] = at(2)
        await team.run(1.5)
        team.poses["a"] = at(5)
        await team.run(0.3)
        team.poses["b"] = at(2, None)
        await team.run(1.5)
        team.fleet.cut("b")
        await team.fleet.restart("b")
        team.poses["b"] = at(2)
        await team.run(3)
        await team.fleet.heal()
        assert await team.run(2) == ["a"]
        assert team.holders() == {"a"}


@pytest.mark.long
@pytest.mark.parametrize("names", ["ab", "abc"])
async def test_rover_that_has_reached_the_target_keeps_it_when_its_former_holder_returns(names):
    async with yard(names) as team:
        team.poses["a"] = at(3)
        await team.run(2)
        team.fleet.cut("a")
        await team.run(2)
        team.poses["b"] = lambda s: at(max(5 - s, 0))
        await team.run(8)
        team.poses["b"] = at(0)
        await team.fleet.heal()
        await team.run(1)
        assert team.holders() == {"b"}


BAD_POSES = {
    "nan": {"x_m": math.nan},
    "glitch": {"x_m": 40},
    "invalid": {"valid": False},
    "far away": {"x_m": 1e7},
    "other frame": {"frame": "odom"},
}


@pytest.mark.long_cases
@pytest.mark.parametrize("then", ["s1", None, "s2"])
@pytest.mark.parametrize("bad", BAD_POSES)
async def test_holder_keeps_its_target_through_a_bad_pose_and_what_its_model_makes_of_that(
    bad, then
):
    async with yard("ab") as team:
        team.poses["a"] = at(4)
        await team.run(0.2)
        team.poses["b"] = at(2)
        for pose in at(4), at(4) | BAD_POSES[bad], at(4, then), at(4), at(4):
            team.poses["a"] = pose
            await team.run(0.1)
            assert team.holders() == {"a"}


async def test_holder_keeps_its_target_if_a_bad_pose_stops_its_model():
    async with yard("ab") as team:
        team.poses["a"] = at(4)
        await team.run(0.2)
        team.poses |= {"a": at(math.nan), "b": at(2)}
        for why in "its pose is missing", "its pose is missing", "":
            team.fleet.device("a")._parts.emit(StopEvent("model", why))
            assert await team.run(0.1) == ["a"]
            team.poses["a"] = at(4)


async def test_holder_with_one_pose_a_second_keeps_its_target_through_a_bad_one():
    async with yard("ab") as team:
        team.poses["a"] = at(4)
        await team.run(3, step_s=1)
        team.poses["b"] = at(2)
        for pose in at(math.nan), at(4), at(4):
            team.poses["a"] = pose
            await team.run(1, step_s=1)
        assert team.holders() == {"a"}


@pytest.mark.slow
async def test_claim_ends_if_poses_stay_bad_and_is_not_regained():
    async with yard("ab") as team:
        team.poses["a"] = at(2)
        await team.run(1.5)
        team.poses |= {"a": at(math.nan), "b": at(4)}
        assert await team.run(1.7) == ["a", "b"]
        await team.run(2)
        team.poses["a"] = at(2)
        assert await team.run(1) == ["b"]


@pytest.mark.slow
async def test_rover_whose_poses_are_often_bad_can_still_change_its_target():
    async with yard("ab") as team:
        team.poses["a"] = at(2)
        await team.run(0.3)
        team.poses["a"] = lambda s: at(math.nan if round(s * 10) % 3 == 0 else 2, "s2")
        await team.run(3.5)
        assert (team.holders("s1"), team.holders("s2")) == ({None}, {"a"})
