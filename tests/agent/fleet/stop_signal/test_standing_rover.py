"""The first problem says why a rover does not drive, and routine reasons do not fail `flockmq status --check`."""

import asyncio
import json
from unittest.mock import AsyncMock

import msgspec
import pytest

from flockmq.cli.commands.status import report
from flockmq.testing import LocalFleet
from flockmq_agent.contract.local_topics import MOTORS_TOPIC
from flockmq_agent.contract.messages import Inference, encode
from flockmq_agent.core.problems.device_problems import DeviceProblems
from flockmq_agent.core.problems.finding import ProblemFinding
from flockmq_agent.core.reports.fields import DeviceReport
from flockmq_agent.world.reducer import World
from tests.agent.fleet.stop_signal.robots import GO, STOP, order

pytestmark = pytest.mark.virtual_time

RESULT = Inference(
    name="drive", version="1", at_ms=0, tick_s=0, horizon_s=0, latency_ms=1, state_age_ms=0, forecast=(1,)
)  # fmt: skip


@pytest.fixture
async def fleet(tmp_path):
    (tmp_path / "rover.toml").touch()
    async with LocalFleet(sends_go=False) as fleet:
        desk = await fleet.add_device({"device": "desk"})
        await fleet.add_device({"device": "r1", "swarm": str(tmp_path)})
        await asyncio.sleep(5)
        await order(desk, GO)
        await asyncio.sleep(10)
        assert problems(fleet) == []
        yield fleet


@pytest.fixture
def check(fleet, monkeypatch):
    """Return the exit status of `flockmq status --check` at the desk."""

    def exit_status():
        fields = msgspec.convert(fleet.device("desk").report(), DeviceReport)
        monkeypatch.setattr(report, "fetch_report", AsyncMock(return_value=(fields, b"")))
        return report.status(None, as_json=True, only_check=True)

    return exit_status


def problems(fleet, device="desk"):
    return [
        f"{each['device']}: {each['what']}" for each in fleet.device(device).report()["problems"]
    ]


async def drive(fleet, seconds, **motors):
    """Play the model of r1, and its agent's reports on the motors."""
    rover = fleet.device("r1")
    for _ in range(2 * seconds):
        rover.node.publish_nowait("flock/v1/home/inference/r1/drive", encode(RESULT))
        if motors:
            await rover.publish(MOTORS_TOPIC, json.dumps({"stopped": False} | motors))
        await asyncio.sleep(0.5)


@pytest.mark.parametrize("pause_s", range(5))
async def test_fault_reaches_others_without_waiting_for_the_regular_message(fleet, check, pause_s):
    await asyncio.sleep(pause_s)
    await drive(fleet, 3, follows="nothing", why="NaN", fault=True)
    assert problems(fleet) == ["r1: the rover does not follow its model"]
    assert await check() == 1


async def test_joystick_passes_the_check(fleet, check):
    await drive(fleet, 7, follows="joystick")
    assert problems(fleet) == ["r1: the rover does not follow its model"]
    assert await check() == 0


async def test_agent_that_does_not_report_its_motors_is_a_note_that_passes_the_check(fleet, check):
    await drive(fleet, 7)
    assert problems(fleet) == ["r1: the agent does not report what the motors do"]
    assert await check() == 0
    await drive(fleet, 1, follows="model")
    await drive(fleet, 30)
    assert problems(fleet) == []


async def test_wait_for_a_go_passes_the_check_and_a_stop_does_not(fleet, check, tmp_path):
    await fleet.add_device({"device": "r2", "swarm": str(tmp_path)})
    await asyncio.sleep(10)
    assert problems(fleet) == ["r2: the rover waits for a `go`"]
    assert await check() == 0
    await order(fleet.device("desk"), STOP)
    await asyncio.sleep(3)
    assert await check() == 1


async def test_lone_rover_names_its_wait_before_the_lost_devices(fleet):
    await fleet.kill("desk")
    await fleet.restart("r1")
    await asyncio.sleep(30)
    first, *others = problems(fleet, "r1")
    assert first == "r1: the rover waits for a `go`"
    assert "desk: is lost" in others


@pytest.mark.parametrize("had_stop", [False, True])
async def test_lost_rover_that_has_not_confirmed_the_newest_stop_comes_first(fleet, had_stop):
    unconfirmed = "r1: the stop is not confirmed"
    if had_stop:
        await order(fleet.device("desk"), STOP)
        await drive(fleet, 1, stopped=True)
    await fleet.kill("r1")
    await asyncio.sleep(30)
    assert unconfirmed not in problems(fleet)
    await order(fleet.device("desk"), STOP)  # it may have had a `go` since any earlier stop
    await asyncio.sleep(1)
    assert problems(fleet)[0] == unconfirmed


async def test_missing_input_is_named_as_soon_as_it_stops_the_motors():
    fields = DeviceReport("r1", 1, 100)
    waiting = msgspec.to_builtins(fields) | {"worker": {"problem": "tasks has no value"}}
    device = DeviceProblems(World("home", "r1"))
    assert not device.update(waiting)
    stopped = ProblemFinding("motors", "the rover does not follow its model", "no results")
    assert [each.why for each in device.update(waiting, [stopped])] == [
        "tasks has no value",
        "no results",
    ]
