"""The claim of a rover that is stuck or left behind lapses, and the status says so."""

import pytest

from tests.agent.fleet.stop_signal.robots import GO, STOP, causes, order
from tests.agent.sensors.floor.rovers import yard

pytestmark = [pytest.mark.virtual_time, pytest.mark.slow]

STEP_S = 0.5


def at(x_m, claim="s1"):
    return {"x_m": x_m, "claim": claim}


@pytest.mark.long
async def test_stuck_rover_leaves_its_target_to_one_that_has_waited_and_does_not_win_it_back():
    async with yard("ab") as team:
        team.poses["a"] = at(1.2)
        await team.run(1, STEP_S)
        team.poses["b"] = at(9)
        assert await team.run(22, STEP_S) == ["a"]
        assert not team.lapses("a")
        assert await team.run(8, STEP_S) == ["a", "b"]
        assert team.lapses("a") == [
            "its claim of s1 has lapsed: it has made no progress, so other robots may take the target"
        ]
        team.poses["b"] = lambda s: at(9 - s / 10)
        assert await team.run(60, STEP_S) == ["b"]
        assert (team.holders(), team.lapses("b")) == ({"b"}, [])


@pytest.mark.long
async def test_lone_rover_claims_its_target_again_after_a_pause_or_once_it_is_freed():
    async with yard("a") as team:
        team.poses["a"] = at(3)
        assert await team.run(60, STEP_S) == ["a", None]
        assert await team.run(45, STEP_S) == [None, "a", None]
        assert team.lapses("a")
        team.poses["a"] = lambda s: at(3 + s / 5)
        assert await team.run(5, STEP_S) == [None, "a"]
        assert not team.lapses("a")


@pytest.mark.long
async def test_stuck_rover_gets_no_fresh_start_by_wavering():
    async with yard("a") as team:
        team.poses["a"] = lambda s: at(3, ["s1", "s2", None][int(s // 3) % 3])
        await team.run(90, STEP_S)
        assert await team.run(18, STEP_S) == [None]


async def test_report_of_a_lapse_ends_after_the_rover_has_turned_to_other_work():
    async with yard("a") as team:
        team.poses["a"] = at(3)
        await team.run(30, STEP_S)
        team.poses["a"] = at(3, None)
        await team.run(30, STEP_S)
        assert team.lapses("a")
        await team.run(30, STEP_S)
        assert not team.lapses("a")


@pytest.mark.long_cases
@pytest.mark.parametrize(("x_m", "fields"), [(0.9, {}), (2.5, {"radius_m": 2})])
async def test_rover_that_works_at_its_target_keeps_it(x_m, fields):
    async with yard("a", **fields) as team:
        team.poses["a"] = at(x_m)
        assert await team.run(120, 1) == ["a"]
        assert not team.lapses("a")


async def test_stop_of_all_robots_changes_no_claim():
    async with yard("ab", obeys_stops=True) as team:
        team.poses["a"] = at(4)
        await team.run(1, STEP_S)
        team.poses["b"] = at(2)
        await order(team.fleet.device("b"), STOP)
        assert await team.run(60, STEP_S) == ["a"]
        await order(team.fleet.device("b"), GO)
        assert await team.run(10, STEP_S) == ["a"]
        assert not causes(team.fleet.device("a")) and not team.lapses("a")


async def test_rover_that_is_stopped_alone_leaves_its_target_even_if_it_is_there():
    async with yard("ab", obeys_stops=True) as team:
        team.poses["a"] = at(0)
        await team.run(1, STEP_S)
        await order(team.fleet.device("b"), STOP, device="a")
        assert await team.run(5, STEP_S) == ["a", None]
        assert team.lapses("a") == [
            "its claim of s1 has lapsed: it is stopped while other robots may drive"
        ]
        await order(team.fleet.device("b"), GO, device="a")
        assert await team.run(5, STEP_S) in (["a"], [None, "a"])
        assert not team.lapses("a")


@pytest.mark.long
async def test_rover_that_waits_for_a_go_loses_its_target_only_if_others_drive():
    async with yard("ab", obeys_stops=True, sends_go=False) as team:
        team.poses["a"] = at(4)
        assert await team.run(40, STEP_S) == ["a"]
        team.fleet.cut("a")
        await team.run(15, STEP_S)
        await order(team.fleet.device("b"), GO)
        await team.fleet.heal()
        await team.run(8, STEP_S)
        assert [causes(team.fleet.device(name)) for name in "ab"] == [{"start"}, set()]
        assert team.holders() == {None}
        assert team.lapses("a")
