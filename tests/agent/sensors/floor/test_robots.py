"""The pose and the body of a robot, on whole devices."""

import asyncio
import json
import math
import time

import pytest

from flockmq.features.http.page.floor_records import FloorSources
from flockmq.testing import LocalFleet, until
from flockmq_agent.world.floor.geometry import to_pose
from flockmq_agent.world.floor.own_pose import body_id
from tests.features.floor_tracker.devices import places, problems, send, thing
from tests.features.http.page.pages import finished

pytestmark = pytest.mark.virtual_time


def robot_config(**floor):
    return {"device": "robot", "floor": {"pose": "pose", **floor}}


async def give_pose(robot, x, y, heading, **more):
    pose = {"x_m": x, "y_m": y, "heading_rad": heading, **more}
    await robot.publish(f"flock/v1/{robot.world.site}/sensor/robot/pose", json.dumps(pose))


@pytest.mark.slow
async def test_body_is_one_object_with_the_sightings_of_it_and_is_drawn_once():
    async with LocalFleet() as fleet:
        robot = await fleet.add_device(robot_config(body={"kind": "Robot"}))
        post = await fleet.add_device({"device": "post"})
        await send(post, [thing("robot", 0, 0.4)])
        for step in range(15):
            given_ns = time.monotonic_ns()
            await give_pose(robot, step * 0.2, 0, 0, age_ms=100)
            await send(post, [thing("robot", step * 0.2 + 0.1, 0.4)])
        floor = post.world.floor("map")
        assert list(floor.objects) == [body_id("robot")]
        _, body = floor.tracks[body_id("robot")]
        assert (body.track.kind, body.track.position) == ("robot", (2.8, 0))
        assert body.track.velocity == pytest.approx((1, 0), abs=0.05)
        assert (given_ns - body.at_ns) / 1e6 == pytest.approx(100, abs=10)
        assert (body.due_ns - given_ns) / 1e6 < 600
        drawn = finished(FloorSources().update(post.world.snapshot()))
        assert (list(drawn["objects"]), list(drawn["places"])) == ([], [("map", "robot")])


@pytest.mark.slow
async def test_vehicle_that_loads_another_map_leaves_the_floor_at_once():
    fields = {
        "x_m": "at.x",
        "y_m": "at.y",
        "heading_rad": "at.theta",
        "frame": "at.mapId",
        "timestamp": "timestamp",
    }
    sensor = {"name": "agv", "readings": [{"topic": "local/agv", "name": "pose", "fields": fields}]}
    async with LocalFleet() as fleet:
        robot = await fleet.add_device({**robot_config(pose="agv-pose"), "sensor": [sensor]})
        await asyncio.sleep(1)
        for name, kind in (("map", "person"), ("level-2", "pallet")):
            state = {
                "at": {"x": 1, "y": 2, "theta": 0, "mapId": name},
                "timestamp": "2026-01-01T00:00:00Z",
            }
            await robot.publish("local/agv", json.dumps(state))
            await asyncio.sleep(0.01)
            await send(robot, [thing(kind, 2, 0, frame="self")])
        assert (places(robot), robot.world.floor("map").poses) == ([("person", 3, 2)], {})
        assert robot.world.floor_state.own_pose.expires_ns < time.monotonic_ns()
        await until(lambda: "the pose is in the frame 'level-2'" in problems(robot))


@pytest.mark.slow
@pytest.mark.parametrize(("scans_per_pose", "turn_deg"), [(10, 30), (2, 90)])
async def test_turn_that_begins_and_ends_between_poses_makes_no_ghost(scans_per_pose, turn_deg):
    async with LocalFleet() as fleet:
        robot = await fleet.add_device(robot_config())
        for step in range(60):
            pose = 0, 0, math.radians(turn_deg) * min(max(step / 10 - 2, 0), 2)
            if step % scans_per_pose == 0:
                await give_pose(robot, *pose)
            scan = [thing("person", *to_pose(pose, 6, 0), frame="self")]
            await robot.publish("local/flockmq/scan/lidar", json.dumps(scan))
            await asyncio.sleep(0.1)
            assert len(places(robot)) == 1


@pytest.mark.parametrize("frame", ["level-2", "SELF"])
async def test_pose_of_a_scan_in_another_frame_places_nothing_on_this_floor(frame):
    objects = [{"kind": "person", "range_m": 2, "bearing_deg": 0}, thing("cart", 1, 1)]
    async with LocalFleet() as fleet:
        robot = await fleet.add_device(robot_config())
        await send(robot, {"frame": frame, "pose": [0, 0, 0], "objects": objects})
        assert places(robot) == []
