"""Reports with a fleet-wide id, with further fields, and with latitude and longitude."""

import asyncio

import pytest

from flockmq_agent.contract.geodetic import Origin
from tests.agent.operations.swarm import merged, send, swarm

pytestmark = pytest.mark.virtual_time

HARBOUR = {"origin": [53.54, 9.98], "pose": "pose"}


async def places(fleet, name):
    """Return x of each obstacle, which must be the same in the list and on the map."""
    listed = sorted(each["x_m"] for each in await merged(fleet, name, "obstacles"))
    on_map = await merged(fleet, name, "floor/map/objects")
    assert sorted(each["x_m"] for each in on_map) == listed
    return listed


@pytest.mark.slow
async def test_shared_reports_are_one_object_at_the_newest_position_until_the_last_ends():
    async with swarm(*"abc", floor={}) as fleet:
        for name, x_m, ttl_s in ("c", 1, 600), ("b", 2, 600), ("a", 3, 2):
            await fleet.device(name).report_obstacle("R4", "buoy", x_m, 0, ttl_s=ttl_s, shared=True)
            await fleet.agreed()
        assert [await places(fleet, name) for name in "abc"] == [[3]] * 3
        assert len(fleet.device("a").world.snapshot().obstacles) == 3, "each is its device's event"
        await asyncio.sleep(2)
        assert fleet.device("a").world.snapshot().counts == {"obstacles": 1}
        assert await places(fleet, "c") == [2]
        await fleet.device("b").remove_obstacle("R4")
        assert await places(fleet, "a") == [1]
        await fleet.device("c").remove_obstacle("R4")
        assert await merged(fleet, "a", "obstacles") == []


@pytest.mark.slow
async def test_other_reports_with_that_id_stay_apart():
    async with swarm(*"abc", floor={}) as fleet:
        for x_m, name in enumerate("abc"):
            await fleet.device(name).report_obstacle("0", "buoy", 10 * x_m, 0, shared=name == "a")
        assert await places(fleet, "a") == [0, 10, 20]


async def test_further_fields_reach_subscribers_and_replace_none_of_the_devices():
    async with swarm("a", "b") as fleet:
        further = {"z_m": 0.4, "score": 87, "by": {"sonar": [1]}, "device": "mine"}
        await send(fleet, "a", "obstacle/r/report", {"kind": "rock", "x": 3, "y": 1, **further})
        own = {"device": "a", "id": "r", "kind": "rock", "x_m": 3, "y_m": 1, "frame": "map"}
        assert await merged(fleet, "b", "obstacles") == [further | own]


async def test_frame_with_the_slash_of_ros_is_that_frame():
    async with swarm("a", floor={}) as fleet:
        await fleet.device("a").report_obstacle("r", "rock", 1, 0, frame="/map")
        assert await places(fleet, "a") == [1]


@pytest.mark.parametrize(
    ("origin", "position", "metres"),
    [
        ((0, 0), (0.001, 0), (0, 110.574)),  # the lengths of a degree on WGS 84
        ((0, 0), (0, -0.001), (-111.319, 0)),
        ((60, 10), (60.001, 10.001), (55.799, 111.413)),
        ((-30, 179.9995), (-30, -179.9995), (96.486, 0)),
    ],
)
def test_degrees_become_metres_east_and_north(origin, position, metres):
    assert Origin(origin, 1_000).place(*position) == pytest.approx(metres, abs=0.003)


async def test_pose_and_report_in_degrees_give_the_distance_and_the_bearing():
    async with swarm("a", floor=HARBOUR) as fleet:
        device = fleet.device("a")
        await device.report_obstacle("r", "buoy", lat=53.5402, lon=9.98)
        pose = {"lat": 53.5401, "lon": 9.98, "compass_deg": 0}
        await device.publish("flock/v1/home/sensor/a/pose", pose)
        assert await places(fleet, "a") == [0]
        assert device.world.floor_state.own_pose.pose == pytest.approx((0, 11.13, 1.5708), abs=0.01)
        assert (await merged(fleet, "a", "obstacles"))[0]["y_m"] == pytest.approx(22.26, abs=0.01)


@pytest.mark.parametrize(
    ("floor", "lat", "lon", "remedy"),
    [
        ({}, 53.54, 9.98, "write origin"),
        (HARBOUR, 9.98, 53.54, "order"),
        (HARBOUR, 0, 0, "GPS fix"),
    ],
)
async def test_degrees_without_a_place_are_refused(floor, lat, lon, remedy):
    async with swarm("a", floor=floor) as fleet:
        with pytest.raises(ValueError, match=remedy):
            await fleet.device("a").report_obstacle("r", "buoy", lat=lat, lon=lon)


@pytest.mark.slow
async def test_another_origin_and_a_heading_of_unknown_direction_are_problems():
    async with swarm("a", floor=HARBOUR) as fleet:
        await fleet.add_device({"device": "b", "floor": {"origin": [53.54, 9.99]}})
        for _ in range(20):
            pose = {"lat": 53.54, "lon": 9.98, "heading_deg": 90}
            await fleet.device("a").publish("flock/v1/home/sensor/a/pose", pose)
            await asyncio.sleep(1)
        problems = str(fleet.device("a").report()["problems"])
        assert "b has another origin" in problems
        assert "give compass_deg" in problems


@pytest.mark.parametrize("near_miss", [{"ttl": 5}, {"share": True}])
async def test_method_refuses_a_near_miss_as_a_message_does(near_miss):
    async with swarm("a") as fleet:
        with pytest.raises(ValueError, match="is not a known key, but looks like"):
            await fleet.device("a").report_obstacle("r", "rock", 1, 1, **near_miss)
