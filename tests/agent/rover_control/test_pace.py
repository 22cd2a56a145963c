"""Without a `timeout_s`, a command lasts as long as the pace of the results requires."""

import random
import time

import pytest

from rover_control.decision import CHECK_S
from tests.agent.rover_control.agent_rig import running

pytestmark = pytest.mark.virtual_time


async def commands_at(rig, intervals_s, version=1):
    return {
        each
        for interval_s in intervals_s
        for each in await rig.drive(1, seconds=interval_s, version=version)
    }


@pytest.mark.parametrize(
    ("intervals_s", "attributes", "lasts_s"),
    [
        ([0.1] * 20, {}, 0.5),
        ([0.3] * 20, {}, 0.9),
        ([1] * 10, {}, 1.5),
        ([0.1] * 2, {}, 1.5),
        ([1] * 10 + [0.1] * 10, {}, 0.5),
        ([0.1, 0.1, 1.4] * 4, {}, 0.5),
        ([0.1] * 20, {"timeout_s": 1.5}, 1.5),
        ([0.1] * 20, {"timeout_s": 0.3}, 0.3),
        ([1] * 10, {"timeout_s": 4}, 4),
    ],
)
async def test_command_lasts_three_intervals_unless_the_agent_says_how_long(
    intervals_s, attributes, lasts_s
):
    async with running(**attributes) as rig:
        await commands_at(rig, intervals_s)
        assert await rig.drive(2, seconds=lasts_s - CHECK_S - 0.01) == [(2,)]
        assert await rig.wait(0.02) == ["stop"]


async def test_read_keeps_its_time():
    async with running() as rig:
        rig.rover.read_s = 1.4
        assert await commands_at(rig, [0.1] * 40) == {(1,)}


@pytest.mark.parametrize("step_s", [0.05, 0.1, 0.2, 0.5])
async def test_jitter_and_single_missing_results_stop_nothing(step_s):
    draw = random.Random(1)
    intervals_s = [step_s * (draw.uniform(0.7, 1.3) + (n % 10 == 9)) for n in range(40)]
    async with running(step_s=step_s) as rig:
        assert await commands_at(rig, intervals_s) == {(1,)}


async def test_command_outlasts_a_step_after_a_burst_of_results():
    async with running(step_s=0.5) as rig:
        assert await commands_at(rig, [0.05] * 10 + [0.6] * 5) == {(1,)}


async def test_next_version_may_be_slower():
    async with running() as rig:
        await commands_at(rig, [0.1] * 20)
        assert await commands_at(rig, [1] * 10, version=2) == {(1,)}


async def test_slow_act_keeps_driving():
    def think(rover):
        time.sleep(0.6)
        rover.drive(1)

    async with running() as rig:
        assert {each for _ in range(80) for each in await rig.give(think, 0.1)} == {(1,)}
