"""A failure never makes a robot faster than it was, whatever its file leaves out."""

import asyncio

import pytest

from flockmq.testing import LocalFleet
from flockmq_agent.contract.errors import ConfigError
from flockmq_agent.core.config.device_config import load
from flockmq_agent.world.floor.frame import FrameState
from flockmq_agent.world.floor.view import Floor
from tests.agent.fleet.stop_signal.robots import GO, STOP, order
from tests.features.hall.commands.robots import curve_settings, settings


@pytest.mark.parametrize(
    ("results", "safe"),
    [((0, 1.5), "low"), ((0, -1.5), "zero"), ((1, 0), "high"), ((1, 0, 2), None)],
)
def test_curve_over_a_distance_implies_its_safe_direction(results, safe):
    curve = [[1 + at, result] for at, result in enumerate(results)]
    (command,) = load(curve_settings(curve=curve, safe=None, fallback=0)).command
    assert command.safe == safe


async def test_device_does_not_start_with_a_fallback_that_could_start_its_robot(tmp_path):
    async with LocalFleet() as fleet:
        with pytest.raises(ConfigError, match='add safe = "zero"'):
            await fleet.add_device(settings(tmp_path, safe=None))


@pytest.mark.virtual_time
@pytest.mark.parametrize("where", [(FrameState, "inputs"), (Floor, "outward")])
@pytest.mark.parametrize("gap_m", [0.5, 9])
async def test_bug_in_the_map_neither_speeds_a_robot_up_nor_hides_a_stop(monkeypatch, where, gap_m):
    def bug(*_):
        raise TypeError("planted")

    async def speeds(seconds):
        values = []
        for _ in range(5 * seconds):
            await robot.publish(
                "local/flockmq/scan/lidar", [{"kind": "person", "x": gap_m, "y": 0}]
            )
            await asyncio.sleep(0.2)
            values.append(robot.report()["commands"][0]["value"])
        return values

    async with LocalFleet() as fleet:
        robot = await fleet.add_device(curve_settings())
        before = (await speeds(4))[-1]
        with monkeypatch.context() as patch:
            patch.setattr(*where, bug)
            during = await speeds(4)
            assert max(during) <= before
            assert during[-1] <= 0.2
            assert "planted" in str(robot.report()["problems"])
            await order(robot, STOP)
            assert max(await speeds(2)) == 0
        await order(robot, GO)
        assert (await speeds(20))[-1] == before
