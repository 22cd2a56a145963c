"""Robots with the recommended file among other robots, shelves and lost objects."""

import asyncio
import math
import re

import pytest

from flockmq.cli.commands.doctor.safety_settings import check_safety_settings
from flockmq.testing import LocalFleet
from flockmq_agent.contract.errors import ConfigError
from flockmq_agent.core.config.device_config import load
from sim.driving.geometry import Box
from sim.loop.robot_file import FILE
from sim.loop.settings import WATCHED_DEG
from tests.features.floor_tracker.devices import thing
from tests.features.hall.commands.vehicles import Vehicle, add_camera

pytestmark = [pytest.mark.virtual_time, pytest.mark.slow]
SHELF = Box(-8, 0.7, 20, 2)
GUIDE = FILE.with_name("drive.md").read_text()


@pytest.mark.parametrize("loss", ["pose", "radio", "power"])
async def test_robot_stops_before_the_edge_of_one_that_has_failed(loss):
    async with LocalFleet() as fleet:
        one, other = Vehicle("r1"), Vehicle("r2", 12, heading=math.pi)
        one.others, other.tables["floor"]["body"]["radius_m"] = [other], 0.8
        await other.start(fleet)
        await one.start(fleet)
        await asyncio.sleep(2)
        if loss == "pose":
            other.said = {"valid": False}
        elif loss == "radio":
            fleet.cut("r2")
        else:
            await fleet.kill("r2")
        other.x, one.wish_mps = 5, 1.5
        assert await one.limit_after(9) < 0.05
        assert 1.79 < other.x - one.x < 1.9


@pytest.mark.long
async def test_robot_is_unaffected_by_the_loss_of_a_distant_one_whose_pose_has_fields():
    async with LocalFleet() as fleet:
        one, other = Vehicle("r1"), Vehicle("r2", 3)
        other.said = {"battery": 80}
        await other.start(fleet)
        await one.start(fleet)
        before = await one.limit_after(12)
        await fleet.kill("r2")
        assert await one.limit_after(15) == pytest.approx(before) == pytest.approx(0.8)
        assert {problem["kind"] for problem in one.device.report()["problems"]} >= {"lost_object"}


async def test_each_robot_counts_with_its_own_radius():
    async with LocalFleet() as fleet:
        large = Vehicle("r1")
        large.tables["floor"]["body"]["radius_m"] = 0.8
        await large.start(fleet)
        small = await Vehicle("r2", 4.2, heading=math.pi).start(fleet)
        assert (await large.limit_after(4), small.limit) == pytest.approx((1.4, 1.2))


async def release(robot, word):
    async with robot.device.messages("local/flockmq/released") as answers:
        await robot.device.publish(f"local/flockmq/release/{robot.name}", word)
        return (await anext(answers)).json()["kept"]


async def test_release_keeps_and_names_what_is_far_away_or_in_the_next_aisle():
    async with LocalFleet() as fleet:
        await add_camera(
            fleet, [thing("person", 0.9, 0), thing("person", 1, 3), thing("robot", 25, 0)]
        )
        robot = await Vehicle("r1", shelves=[SHELF]).start(fleet)
        await asyncio.sleep(3)
        await fleet.kill("camera")
        assert await robot.limit_after(4) == 0
        robot.said = {"valid": False}
        await asyncio.sleep(0.5)
        assert len(await release(robot, "now")) == 3
        robot.said = {}
        await asyncio.sleep(0.5)
        assert await release(robot, "now") == ["a person at (1.0, 3.0)", "a robot at (25.0, 0.0)"]
        assert await robot.limit_after(4) == 1.5
        assert await release(robot, "all") == []


async def test_release_keeps_what_is_far_away_although_an_input_reaches_it():
    async with LocalFleet() as fleet:
        await add_camera(fleet, [thing("person", 1, 3), thing("robot", 25, 0)])
        robot = Vehicle("r1", shelves=[SHELF])
        robot.tables["command"][0]["curve"].append([30, 1.5])
        await robot.start(fleet)
        await asyncio.sleep(3)
        await fleet.kill("camera")
        await asyncio.sleep(4)
        assert await release(robot, "now") == ["a person at (1.0, 3.0)", "a robot at (25.0, 0.0)"]


async def test_robot_does_not_start_without_watched():
    async with LocalFleet() as fleet:
        robot = Vehicle("r1")
        del robot.tables["command"][0]["watched"]
        with pytest.raises(ConfigError, match=r"add watched = \{ range_m"):
            await robot.start(fleet)


@pytest.mark.long
@pytest.mark.parametrize(("y_m", "has_watched"), [(1.5, True), (1.5, False), (-10, True)])
async def test_impossible_pose_never_starts_a_waiting_robot(y_m, has_watched):
    async with LocalFleet() as fleet:
        await add_camera(fleet, people := [thing("person", 0.9, 0)])
        robot = Vehicle("r1", shelves=[SHELF])
        if not has_watched:
            robot.tables["command"][0]["watched"] = False
        await robot.start(fleet)
        await asyncio.sleep(2)
        robot.said = {"y_m": y_m}
        assert await robot.limit_after(7) == 0
        assert "is inside a solid, or outside the walls" in robot.why
        robot.said = {}
        people.clear()
        assert await robot.limit_after(3) > 0


@pytest.mark.long_cases
@pytest.mark.parametrize(
    ("robot_y", "place"),
    [(0, (0.3, 0.75)), (0.2, (0.1, 1.1)), (-8.3, (0.3, -9.05))],
    ids=["in a shelf", "deep in a shelf", "outside of the walls"],
)
async def test_place_on_which_nobody_can_stand_is_seen_with_the_ground_beside_it(robot_y, place):
    async with LocalFleet() as fleet:
        await add_camera(fleet, [thing("person", *place)])
        robot = Vehicle("r1", y=robot_y, shelves=[SHELF])
        robot.scan = lambda: None
        await robot.start(fleet)
        await asyncio.sleep(3)
        await fleet.kill("camera")
        assert await robot.limit_after(4) == 0
        robot.scan = list
        assert await robot.limit_after(3) == 0.2


@pytest.mark.long_cases
@pytest.mark.parametrize("view_deg", [270, 180, 120, 87])
async def test_robot_with_a_sensor_at_its_bumper_drives_as_the_guide_and_doctor_advise(view_deg):
    advised = int(re.search(rf"\n\| {view_deg}° \| \d+ \| (\d+) \|", GUIDE)[1])
    assert WATCHED_DEG.get(view_deg, advised) == advised
    robot = Vehicle("r1", heading=0.6, wish_mps=1.5)
    robot.tables["floor"]["observers"]["lidar"] |= {"view_deg": view_deg, "mount": [0.4, 0, 0]}
    advice = "".join(each.advice for each in check_safety_settings(load(robot.tables)))
    assert f"view_deg = {advised} in watched" in advice if advised < 120 else not advice
    robot.tables["command"][0]["watched"]["view_deg"] = advised
    async with LocalFleet() as fleet:
        await robot.start(fleet)
        assert await robot.limit_after(3) == 1.5
