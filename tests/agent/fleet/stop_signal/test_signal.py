"""A device retains the reasons for which its robot must stand."""

import asyncio
import json

import pytest

from flockmq.device import Device
from flockmq.testing import LocalFleet
from flockmq_agent.contract.local_topics import STOP_TOPIC
from flockmq_agent.core.config.device_config import load
from flockmq_agent.core.parts.events import StopEvent
from flockmq_agent.fleet.stop_signal.permit import STOPPED
from tests.agent.fleet.stop_signal.robots import order


@pytest.mark.virtual_time
async def test_robot_may_drive_only_when_each_cause_has_ended(tmp_path):
    (tmp_path / "rover.toml").write_text("[broker]\nport = 0\n")
    config = load({"device": "r1", "swarm": str(tmp_path), "state": str(tmp_path / "state")})
    async with Device(config) as device:

        async def signal_after(*stops):
            for stop in stops:
                device._parts.emit(StopEvent(*stop))
            await device.node.publish("local/turn", b"")
            return json.loads(device.node.ingress.retained_entry(STOP_TOPIC).payload)

        await order(device, "null")
        assert await signal_after() == {}
        assert await signal_after(("model", "it is dark")) == {"model": "it is dark"}
        await order(device, "true")
        assert await signal_after() == {"model": "it is dark", "operator": STOPPED}
        assert await signal_after(("model", "")) == {"operator": STOPPED}
        await order(device, "null")
        assert await signal_after() == {}


@pytest.mark.virtual_time
async def test_waiting_rover_names_each_config_file_once(tmp_path):
    (tmp_path / "rover.toml").touch()
    async with LocalFleet(sends_go=False) as fleet:
        await fleet.add_device({"device": "r1", "swarm": str(tmp_path)})
        await order(fleet.device("r1"), "null")
        await fleet.restart("r1")
        await asyncio.sleep(20)
        problems = fleet.device("r1").report()["problems"]
        (advice,) = (each["do"] for each in problems if each["kind"] == "stop")
        assert advice.endswith("drive_alone = true at the top of rover.toml or device.toml")
