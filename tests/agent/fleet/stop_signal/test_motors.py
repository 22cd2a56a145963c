"""The status says why a robot's motors do not follow its model, if the agent reports that."""

import asyncio
import json

import pytest

from flockmq.testing import LocalFleet
from flockmq_agent.contract.local_topics import MOTORS_TOPIC
from tests.agent.fleet.stop_signal.robots import STOP, causes, order

pytestmark = pytest.mark.virtual_time


@pytest.fixture
def rover(tmp_path):
    (tmp_path / "rover.toml").touch()
    return {"device": "r1", "swarm": str(tmp_path)}


async def seen_after(fleet, seconds, **report):
    """Repeat a report for a while. Return the reason and the problems that another device then has for the motors."""
    for _ in range(seconds):
        if report:
            await fleet.device("r1").publish(MOTORS_TOPIC, json.dumps({"stopped": False} | report))
        await asyncio.sleep(1)
    desk = fleet.device("desk")
    return desk.world.snapshot().resources["r1"].message.stop_reasons.get("motors"), [
        (each.get("level", "bad"), each["why"])
        for each in desk.report()["problems"]
        if each["kind"] == "motors"
    ]


async def test_fault_is_named_within_five_seconds_and_while_it_holds(rover):
    async with LocalFleet() as fleet:
        await fleet.add_device({"device": "desk"})
        await fleet.add_device(rover)
        assert await seen_after(fleet, 10) == (None, [])
        fault = {"follows": "nothing", "why": "NaN", "fault": True}
        assert (await seen_after(fleet, 3, **fault))[0] == "NaN"
        for seconds in 7, 60:
            assert await seen_after(fleet, seconds, **fault) == ("NaN", [("bad", "NaN")])
        assert causes(fleet.device("r1")) == set()
        assert (await seen_after(fleet, 1, follows="model"))[0] is None
        assert await seen_after(fleet, 10) == (None, [])


async def test_joystick_is_a_note_that_expires_with_its_agent(rover):
    async with LocalFleet() as fleet:
        await fleet.add_device({"device": "desk"})
        await fleet.add_device(rover)
        why = "a joystick is steering it"
        assert await seen_after(fleet, 15, follows="joystick") == (why, [("note", why)])
        assert await seen_after(fleet, 15) == (None, [])


async def test_devices_own_reason_is_not_listed_twice(rover):
    async with LocalFleet() as fleet:
        await fleet.add_device({"device": "desk"})
        await order(await fleet.add_device(rover), STOP)
        assert await seen_after(fleet, 15, follows="nothing", why="an operator") == (None, [])
