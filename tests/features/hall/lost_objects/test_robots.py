"""A rover of a swarm folder keeps a lost neighbour in its model's rows."""

import asyncio
from contextlib import asynccontextmanager

import pytest

from flockmq.testing import LocalFleet
from flockmq_agent.contract.local_topics import REMOVE_TOPIC
from flockmq_broker.api.topics import RELEASE_TOPIC
from tests.features.floor_tracker.team import rows, stand
from tests.features.hall.lost_objects.rovers import start_rovers

pytestmark = pytest.mark.virtual_time

HERE = {"x_m": 0}
THERE = {"x_m": 3, "vx_mps": -1, "vy_mps": 0, "battery": 80}
VIEW = [[-1, -5], [9, -5], [9, 5], [-1, 5]]


@asynccontextmanager
async def with_dead_rover(lidar=None, **pose):
    async with LocalFleet() as fleet:
        await start_rovers(fleet, "r1", "r2", observers={"lidar": lidar} if lidar else {})
        for name, x_m in ("near", 3.5), ("far", 6):
            await fleet.device("r1").report_obstacle(name, "sample", x_m, 0, shared=True, ttl_s=600)
        await stand(fleet, 2, r1=HERE, r2=THERE | pose)
        await fleet.kill("r2")
        await stand(fleet, 3, r1=HERE)
        yield fleet


def rovers(fleet):
    return rows(fleet, "r1", "rover", "x", "vx", "fields.battery")


def lost_objects(fleet):
    listed = fleet.device("r1").report()["problems"]
    return [
        [each[key] for key in ("what", "why", "do")]
        for each in listed
        if each["kind"] == "lost_object"
    ]


async def scan(fleet, seconds, *objects, covers=VIEW):
    for _ in range(10 * seconds):
        message = {"objects": objects, "covers": covers}
        await fleet.device("r1").publish("local/flockmq/scan/lidar", message)
        await stand(fleet, 0.1, r1=HERE)


async def test_row_stays_without_velocity_and_claim_until_the_first_new_pose():
    async with with_dead_rover(claim="far") as fleet:
        await stand(fleet, 20, r1=HERE)
        assert rovers(fleet) == {"r2": [3, 0, 80]}
        assert rows(fleet, "r1", "sample", "taken") == {"near": [0], "far": [0]}
        await fleet.restart("r2")
        await stand(fleet, 0.1, r1=HERE, r2={"x_m": 7})
        assert rovers(fleet) == {"r2": [7, 0, 0]}


async def test_status_lists_it_and_a_release_ends_it():
    async with with_dead_rover() as fleet:
        await stand(fleet, 12, r1=HERE)
        assert lost_objects(fleet) == [[
            "a rover is assumed to be still at (3.0, 0.0)", "that is the last pose that r2 has reported",
            "restore r2; or once it is gone from there, run `flockmq release r2`",
        ]]  # fmt: skip
        await fleet.device("r1").publish(RELEASE_TOPIC, "now")
        await stand(fleet, 2, r1=HERE)
        assert (rovers(fleet), lost_objects(fleet)) == ({}, [])


@pytest.mark.parametrize("is_away", [False, True])
async def test_row_ends_when_the_rover_is_removed_from_the_fleet(is_away):
    async with with_dead_rover() as fleet:
        laptop = await fleet.add_device({"device": "laptop"})
        await stand(fleet, 10, r1=HERE)
        if is_away:
            await fleet.kill("r1")
        await laptop.publish(REMOVE_TOPIC, "r2")
        if is_away:
            await start_rovers(fleet, "r1", is_restart=True)
        await stand(fleet, 1, r1=HERE)
        assert rovers(fleet) == {}


async def test_row_outlasts_a_crash_of_the_device():
    async with with_dead_rover() as fleet:
        await stand(fleet, 3, r1=HERE)
        await start_rovers(fleet, "r1", is_restart=True)
        await stand(fleet, 1, r1=HERE)
        assert rovers(fleet) == {"r2": [3, 0, 0]}


async def test_row_ends_once_a_sensor_sees_its_place_empty():
    async with with_dead_rover({"kinds": ["rover"]}) as fleet:
        await scan(fleet, 3, covers=[[-1, -5], [1, -5], [1, 5], [-1, 5]])
        assert list(rovers(fleet)) == ["r2"]
        await scan(fleet, 2)
        assert rovers(fleet) == {}
        await stand(fleet, 12, r1=HERE)
        assert not lost_objects(fleet)


async def test_row_stays_while_a_sensor_detects_an_object_of_another_class_there():
    async with with_dead_rover({"kinds": ["obstacle", "rover"]}) as fleet:
        await scan(fleet, 5, {"kind": "obstacle", "x": 2.9, "y": 0})
        assert rovers(fleet) == {"r2": [3, 0, 80]}
        await scan(fleet, 5)
        assert rovers(fleet) == {}


@pytest.mark.parametrize(("kind", "x_m"), [("rock", 7), ("obstacle", 2.9)])
async def test_sensor_that_is_not_known_to_detect_its_class_leaves_it_to_a_release(kind, x_m):
    async with with_dead_rover() as fleet:
        await scan(fleet, 2, {"kind": kind, "x": x_m, "y": 0})
        await scan(fleet, 10)
        assert rovers(fleet) == {"r2": [3, 0, 80]}
        ((_, _, do),) = lost_objects(fleet)
        assert "`flockmq release r2`" in do
        await fleet.device("r1").publish(f"{RELEASE_TOPIC}/r2", "now")
        await scan(fleet, 1)
        assert rovers(fleet) == {}


async def test_sensor_without_kinds_ends_it_if_it_has_detected_that_class_before():
    async with with_dead_rover() as fleet:
        await scan(fleet, 2, {"kind": "rover", "x": 7, "y": 3}, {"kind": "rock", "x": 3, "y": 0})
        await scan(fleet, 5, covers=[[5, -5], [9, -5], [9, 5], [5, 5]])
        assert list(rovers(fleet)) == ["r2"]
        await scan(fleet, 3)
        assert rovers(fleet) == {}


async def test_detection_stands_for_it_only_while_the_sensor_looks():
    async with with_dead_rover() as fleet:
        await scan(fleet, 3, {"kind": "rover", "x": 2.9, "y": 0})
        assert [x_m for x_m, *_ in rovers(fleet).values()] == [2.9]
        await scan(fleet, 8, covers=[[-9, -5], [-1, -5], [-1, 5], [-9, 5]])
        assert rovers(fleet) == {"r2": [3, 0, 80]}


async def test_other_objects_are_not_kept_and_a_lost_robot_is_no_observer():
    async with with_dead_rover() as fleet:
        await scan(fleet, 2, *({"kind": kind, "x": 3, "y": 0} for kind in ("rover", "sample")))
        for name in "near", "far":
            await fleet.device("r1").publish(f"local/flockmq/obstacle/{name}/remove", "")
        await stand(fleet, 12, r1=HERE)
        floor = fleet.device("r1").world.floor("map")
        assert [each.object.kind for each in floor.cautious if each.is_lost] == ["rover"]
        assert not floor.is_observed


async def test_object_with_no_room_beside_it_is_taken_for_a_robot_that_claims_such_ones():
    async with with_dead_rover() as fleet:
        await fleet.device("r1").report_obstacle("rock", "rock", 3, 0.5)
        for claim in "near", None:
            await stand(fleet, 0.2, r1=HERE | {"claim": claim})
            assert set(rows(fleet, "r1", [], "x", skip_taken=True)) == {"r2", "rock", "far"}
        await fleet.device("r1").publish(RELEASE_TOPIC, "now")
        await asyncio.sleep(0.1)
        assert list(rows(fleet, "r1", "sample", "x", skip_taken=True)) == ["near", "far"]
