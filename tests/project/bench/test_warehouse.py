"""The benchmark of one device in a growing warehouse."""

import asyncio

import pytest

from bench.benchmarks import warehouse
from bench.common.processes import BenchFailed
from bench.warehouse.hall import ROBOT, Hall
from bench.warehouse.stand_ins import probe_m
from bench.warehouse.virtual import among_stand_ins


@pytest.mark.slow
@pytest.mark.parametrize("row", ["robot", "robot-4", "camera-9999", "forklift-25"])
async def test_unknown_row_is_refused_before_anything_is_measured(row):
    with pytest.raises(BenchFailed, match=f"no row {row};"):
        await warehouse.run(only=["robot-5", row])


def test_neither_an_old_command_nor_a_fallback_answers_a_report():
    ms = 10**6
    commands = [(0, probe_m(0)), (101 * ms, probe_m(0)), (102 * ms, 0), (109 * ms, probe_m(1))]
    row = warehouse._score(commands, [0, 100 * ms], range(50 * ms, 200 * ms))
    assert (row["p50_ms"], row["fallback_ms"], row["unanswered"]) == (9, 7, 0)


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_real_robot_takes_stand_ins_for_devices():
    async with among_stand_ins(Hall(10), ROBOT, 5, links_max=3) as robot:
        await asyncio.sleep(5)
        assert robot.node.muted_topics
        assert len(robot.node._mesh._tree._lazy) == 9, "it relays each origin to one neighbour only"
        assert len(robot.world.floor("map").observers) == 10


@pytest.mark.long
async def test_each_kind_of_row_gives_figures():
    result = await warehouse.run(quick=True)
    assert result.systems["robot-10"]["cpu_percent"] > 0
    assert result.ratios.keys() >= {"real_kb_vs_stand_ins", "memory_hour_8_vs_2"}
