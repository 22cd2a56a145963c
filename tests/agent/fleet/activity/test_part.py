"""A board's device records the heartbeats of its own agents, and the results of its own model."""

import asyncio

import pytest

from flockmq.testing import LocalFleet
from flockmq_agent.core.reports.activity import VARIABLE, read_activity

pytestmark = pytest.mark.virtual_time


@pytest.fixture
def rover(tmp_path, monkeypatch):
    monkeypatch.setenv(VARIABLE, str(tmp_path / "run/activity.json"))
    (tmp_path / "rover.toml").touch()
    return {"device": "a", "swarm": str(tmp_path)}


@pytest.mark.slow
async def test_only_heartbeats_at_this_device_since_its_start_are_recorded(rover, tmp_path):
    async def recorded():
        await asyncio.sleep(2)
        return list(read_activity(tmp_path / "run/activity.json").heartbeats)

    (tmp_path / "run").mkdir()
    async with LocalFleet() as fleet:
        await fleet.add_device(rover)
        await fleet.add_device({"device": "b"})
        for device, agent in ("a", "Pump_1"), ("a", "Left_1"), ("b", "other"):
            await fleet.device(device).heartbeat(agent)
        await fleet.device("a").goodbye("Left_1")
        assert await recorded() == ["Pump_1"]
        await fleet.restart("a")
        assert await recorded() == []


async def test_file_that_cannot_be_written_is_a_problem_until_it_can(rover, tmp_path):
    async with LocalFleet() as fleet:
        await fleet.add_device(rover)
        await asyncio.sleep(2)
        assert "cannot supervise" in str(fleet.device("a").report()["problems"])
        (tmp_path / "run").mkdir()
        await asyncio.sleep(2)
        assert not fleet.device("a").report()["problems"]
