"""A second sensor that lists no classes neither clears the targets of the first, nor searches ground."""

import asyncio

import pytest

from flockmq.testing import LocalFleet
from flockmq_agent.world.search.scans import searching_coverage
from tests.features.floor_tracker.team import ROBOT, publish_pose, rows

pytestmark = pytest.mark.virtual_time
CAN = {"kind": "can", "x": 2, "y": 0}


async def scan_for(fleet, seconds, **scans):
    for _ in range(round(seconds * 5)):
        await publish_pose(fleet, "r1", 0, 0, 0)
        for name, objects in scans.items():
            await fleet.device("r1").publish(f"local/flockmq/scan/{name}", objects)
        await asyncio.sleep(0.2)


def searches(device, sensor):
    report = device.world.floor_state.reports["r1", sensor]
    return searching_coverage(report, frozenset(["can"])) is not None


@pytest.mark.slow_cases
@pytest.mark.parametrize("eye", [{}, {"kinds": ["can"]}])
async def test_lidar_beside_a_camera_counts_for_a_class_only_once_it_has_detected_that(eye):
    observers = {"eye": {"range_m": 3, "view_deg": 70} | eye, "lidar": {"range_m": 8}}
    async with LocalFleet() as fleet:
        floor = ROBOT | {"remember": ["can"], "observers": observers}
        device = await fleet.add_device({"device": "r1", "floor": floor})
        await scan_for(fleet, 2, eye=[CAN], lidar=[])
        assert (searches(device, "eye"), searches(device, "lidar")) == (True, False)
        await scan_for(fleet, 8, lidar=[])
        assert rows(fleet, "r1", "can", "x", skip_taken=True)
        await scan_for(fleet, 1, lidar=[CAN])
        await scan_for(fleet, 4, lidar=[])
        assert not rows(fleet, "r1", "can", "x", skip_taken=True)


@pytest.mark.slow
async def test_only_sensor_that_may_find_a_class_searches_from_the_start():
    observers = {"eye": {"range_m": 3}, "lidar": {"range_m": 8, "kinds": ["obstacle"]}}
    async with LocalFleet() as fleet:
        floor = ROBOT | {"remember": ["can"], "observers": observers}
        device = await fleet.add_device({"device": "r1", "floor": floor})
        await scan_for(fleet, 1, eye=[], lidar=[])
        assert (searches(device, "eye"), searches(device, "lidar")) == (True, False)
