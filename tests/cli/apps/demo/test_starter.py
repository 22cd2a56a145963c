"""The `go` that simulated fleets send themselves."""

import asyncio

import pytest

from flockmq.testing import LocalFleet
from tests.agent.fleet.stop_signal.robots import GO, STOP, causes, order
from tests.features.hall.commands.robots import curve_settings

pytestmark = pytest.mark.virtual_time


def robot(name):
    return curve_settings(topic=f"{name}/speed") | {"device": name}


async def restart_alone(fleet, name):
    fleet.cut(name)
    await fleet.restart(name)
    return fleet.device(name)


async def test_robots_get_their_go_after_each_start():
    async with LocalFleet() as fleet:
        for name in "r1", "r2":
            assert not causes(await fleet.add_device(robot(name)))
        await fleet.kill("r2")
        await fleet.restart("r1")
        assert not causes(fleet.device("r1"))
        assert not causes(await restart_alone(fleet, "r2"))


async def test_fleet_can_leave_the_go_to_its_test():
    async with LocalFleet(sends_go=False) as fleet:
        for name in "r1", "r2":
            await fleet.add_device(robot(name))
        r1 = await restart_alone(fleet, "r1")
        await asyncio.sleep(20)
        assert causes(r1) == {"start"}


@pytest.mark.parametrize("other", [robot("other"), {"device": "other"}], ids=["robot", "camera"])
async def test_robot_that_has_missed_a_stop_gets_no_go_until_the_stop_is_lifted(other):
    async with LocalFleet() as fleet:
        await fleet.add_device(other)
        await fleet.add_device(robot("r1"))
        await asyncio.sleep(2)
        await fleet.kill("r1")
        await order(fleet.device("other"), STOP)
        await fleet.kill("other")
        r1 = await restart_alone(fleet, "r1")
        await asyncio.sleep(20)
        assert causes(r1) == {"start"}, "no running device knows of the stop"
        await fleet.restart("other")
        await order(fleet.device("other"), GO)
        await asyncio.sleep(1)
        assert not causes(r1)


async def test_stop_outlasts_a_restart_of_all_robots():
    async with LocalFleet() as fleet:
        for name in "r1", "r2":
            await fleet.add_device(robot(name))
        await order(fleet.device("r1"), STOP)
        await asyncio.sleep(2)
        await fleet.kill("r2")
        for name in "r1", "r2":
            await fleet.restart(name)
        await asyncio.sleep(20)
        assert causes(fleet.device("r1")) == causes(fleet.device("r2")) == {"operator"}
