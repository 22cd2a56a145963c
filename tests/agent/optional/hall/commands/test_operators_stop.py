"""An operator's stop holds the commands of a swarm's rover, also those that need no model."""

import asyncio

import pytest

from flockmq.testing import LocalFleet
from flockmq_agent.fleet.settings.part import SettingsPart
from flockmq_agent.fleet.settings.publishing import SettingChange, publish_setting
from flockmq_agent.inference.models.publishing.node_access import NodeAccess
from tests.agent.optional.hall.commands.robots import curve_settings


@pytest.mark.virtual_time
async def test_command_is_at_its_safest_value_and_not_at_its_fallback(tmp_path):
    async def speed_after(stop):
        access = NodeAccess(robot.node, None, robot._parts.require(SettingsPart).current)
        await publish_setting(access, SettingChange("flockmq-stop", stop))
        for _ in range(20):
            await robot.node.publish("local/flockmq/scan/lidar", b"[]")
            await asyncio.sleep(0.2)
        return robot.report()["commands"][0]["value"]

    (tmp_path / "rover.toml").touch()
    async with LocalFleet() as fleet:
        robot = await fleet.add_device(curve_settings() | {"swarm": str(tmp_path)})
        assert await speed_after("false") == 1.5
        assert await speed_after("true") == 0
        assert [problem["what"] for problem in robot.report()["problems"]] == [
            "the rover is stopped"
        ]
        assert await speed_after("null") == 1.5
