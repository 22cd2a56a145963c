"""An operator's stop holds a robot's commands, also those that need no model."""

import asyncio

import pytest

from flockmq.testing import LocalFleet
from tests.agent.fleet.stop_signal.robots import GO, STOP, order
from tests.features.hall.commands.robots import curve_settings


@pytest.mark.virtual_time
async def test_command_is_at_its_safest_value_and_not_at_its_fallback():
    async def speed_after(value):
        await order(robot, value)
        for _ in range(20):
            await robot.node.publish("local/flockmq/scan/lidar", b"[]")
            await asyncio.sleep(0.2)
        return robot.report()["commands"][0]["value"]

    def problems():
        return [problem["what"] for problem in robot.report()["problems"]]

    async with LocalFleet() as fleet:
        robot = await fleet.add_device(curve_settings())
        assert await speed_after("false") == 1.5
        assert await speed_after(STOP) == 0
        assert problems() == ["the robot is told to stop"]
        await robot.node.publish("local/flockmq/motors", b'{"stopped": true}')
        await asyncio.sleep(2)
        assert problems() == ["the robot is stopped"]
        assert await speed_after(GO) == 1.5


@pytest.mark.virtual_time
async def test_robot_with_two_commands_is_stopped_only_once_both_are_reported(caplog):
    async def state_after(report):
        await robot.node.publish("local/flockmq/motors", {"stopped": True} | report)
        await asyncio.sleep(2)
        return [each["what"] for each in robot.report()["problems"] if "stop" in each["what"]]

    settings = curve_settings()
    settings["command"] += curve_settings(topic="{device}/arm")["command"]
    async with LocalFleet() as fleet:
        robot = await fleet.add_device(settings)
        await order(robot, STOP)
        for report in {}, {"commands": ["speed"]}, {"commands": ["arm"]}:
            assert await state_after(report) == ["the robot is told to stop"]
        assert await state_after({"commands": ["r1/arm"]}) == ["the robot is stopped"]
        assert "some of ['r1/arm', 'speed']" in caplog.text
        assert await state_after({"stopped": False}) == ["the robot is told to stop"]
        assert await state_after({"commands": ["speed", "r1/arm"]}) == ["the robot is stopped"]
        await order(robot, GO)
        await order(robot, STOP)
        assert await state_after({"commands": ["r1/arm"]}) == ["the robot is told to stop"]
