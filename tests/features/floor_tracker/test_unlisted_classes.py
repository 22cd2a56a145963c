"""An object of a class that its observer does not list is never ignored."""

import asyncio
import tomllib
from pathlib import Path

import pytest

from flockmq.features.floor_tracker.unlisted_classes import UnlistedClasses
from flockmq.testing import LocalFleet
from flockmq_agent.core.config.tables.floor import ObserverConfig
from flockmq_agent.core.interfaces.sensor import FloorDetection, FloorScan, Sighting
from tests.features.hall.commands.robots import controller

ROBOT = Path(__file__).parents[3] / "docs/guide/robot.toml"
CRAWL, FULL = 0.2, 1.5


async def scan(robot, seconds, *kinds):
    """Scan with objects 0.9 m ahead, while each other observer sees nothing."""
    for _ in range(seconds * 10):
        await robot.publish("flock/v1/home/sensor/r1/pose", {"x_m": 0, "y_m": 0, "heading_rad": 0})
        objects = [{"kind": kind, "x": 0.9, "y": 0} for kind in kinds]
        await robot.publish("local/flockmq/scan/lidar", objects)
        if "radar" in robot.report().get("sensors", ()):
            await robot.publish("local/flockmq/scan/radar", [])
        await asyncio.sleep(0.1)


@pytest.mark.virtual_time
@pytest.mark.long_cases
@pytest.mark.parametrize(
    ("kind", "has_radar"), [("0", False), ("pedestrian", False), ("pedestrian", True)]
)
async def test_robot_crawls_at_most_and_the_line_in_its_status_makes_it_stop(kind, has_radar):
    config = tomllib.loads(ROBOT.read_text())
    observers = config["floor"]["observers"]
    if has_radar:
        observers["radar"] = dict(observers["lidar"])
    async with LocalFleet() as fleet:
        robot = await fleet.add_device(config)
        async with controller(robot) as motor:
            await scan(robot, 10)
            assert motor.last == FULL
            await scan(robot, 1, kind)
            motor.got.clear()
            await scan(robot, 4, kind)
            assert max(motor.got) <= CRAWL
            problems = {each["kind"]: each for each in robot.report()["problems"]}
            assert "unplaced" not in problems
            await scan(robot, 5)
            assert motor.last == FULL
    line = f'rename = {{ {kind} = "person" }}'
    assert line in problems["unlisted_class"]["do"]
    observers["lidar"] |= tomllib.loads(line)
    async with LocalFleet() as fleet:
        robot = await fleet.add_device(config)
        async with controller(robot) as motor:
            await scan(robot, 10)
            await scan(robot, 1, kind)
            assert motor.last == 0


def seen(kind):
    return [Sighting("a", kind, "", 0.0)]


@pytest.mark.parametrize(
    ("kinds", "sightings", "floor", "is_unlisted"),
    [
        ((), seen("0"), FloorScan(), False),
        (("Person",), seen("PERSON"), FloorScan(), False),
        (("person",), seen("walker"), FloorScan(), False),
        (("person",), seen("0"), FloorScan(), True),
        ((), seen("0"), FloorScan(kinds=("person",)), True),
        (("person",), [], FloorScan(unplaced=("0",)), True),
        (("person",), [], FloorScan(unplaced=("", "?")), False),
        (("person",), [], FloorScan(detections=(FloorDetection("0", 1, 1, (1, 0, 1)),)), True),
        ((), [], FloorScan(kinds=("cat",), detections=(FloorDetection("0", 1, 1, (1, 0, 1)),)), False),
    ],
)  # fmt: skip
def test_every_form_of_a_detection_is_checked(kinds, sightings, floor, is_unlisted):
    classes = UnlistedClasses(ObserverConfig(kinds=kinds, rename={"walker": "person"}))
    assert classes.note(sightings, floor) == is_unlisted


def test_suggested_lines_keep_what_the_table_has():
    classes = UnlistedClasses(ObserverConfig(kinds=("cart", "person"), rename={"1": "cart"}))
    classes.note(seen("fork lift"), FloorScan())
    (problem,) = classes.problems("lidar")
    assert 'rename = { 1 = "cart", "fork lift" = "person" }' in problem.do
    assert 'kinds = ["cart", "person", "fork lift"]' in problem.do
