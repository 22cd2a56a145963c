"""A curve gives a command its results, under the same guards as a model."""

import subprocess
import sys

import pytest

from flockmq.features.hall.decision.curve import interpolate
from tests.agent.world.floor_messages import thing
from tests.features.hall.commands.drives import CRAWL, FULL, Drive, area
from tests.features.hall.commands.robots import curve_settings

AHEAD = {"input": {"nearest": ["person"], "view_deg": 180}, "curve": [[1, 0], [2.5, FULL]]}


def test_curve_is_straight_between_its_points_and_level_beyond():
    points = (1, 0), (2, 1), (4, 0.5)
    assert [interpolate(points, x) for x in (0, 1, 1.5, 2, 3, 4, 9)] == [
        0,
        0,
        0.5,
        1,
        0.75,
        0.5,
        0.5,
    ]


@pytest.mark.virtual_time
@pytest.mark.parametrize(
    ("source", "speed"),
    [
        (AHEAD["input"], 1),
        ({"nearest": ["forklift"]}, FULL),
        ({"nearest": []}, 0.5),
        ("floor/hall/nearest.person.distance_m", 0.5),
        ("floor/hall/nearest.person.present", 0),
        ("floor/hall/zones.unknown.count", CRAWL),
    ],
)
async def test_input_selects_kinds_and_a_sector(source, speed):
    drive = Drive(**AHEAD | {"input": source}, safe=False)
    drive.sees("camera", thing(1, 2, 0), thing(2, -1.5, 0))
    assert await drive.speed(0.3) == speed


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_lost_person_holds_the_robot_until_the_place_is_seen_empty():
    drive = Drive(**AHEAD, safe="low")
    drive.sees("other")
    drive.sees("camera", thing(1, 0.9, 0))
    await drive.speed(1)
    del drive.scans["camera"]
    assert await drive.speeds(6) == {0}
    drive.sees("camera")
    assert await drive.speed(2) == FULL


@pytest.mark.virtual_time
@pytest.mark.parametrize(
    ("covers", "why"),
    [
        (area(-9, -9, 1, 9), "not watched for person"),
        (area(-9, -9, 9, 9, kinds=("car",)), "camera detects only car"),
    ],
)
async def test_unwatched_ground_is_not_empty(covers, why):
    drive = Drive(**AHEAD, watched={"range_m": 2}, safe=False)
    drive.sees("camera", covers=covers)
    assert await drive.speeds(1) == {CRAWL}
    assert why in drive.why


PROGRAM = """
import asyncio, sys
from flockmq import Device
from flockmq_agent.fleet.settings.publishing import publish_go_unless_stopped
from flockmq.models.publishing.node_access import NodeAccess

async def main():
    scan = b'{"objects": [], "covers": [[-9, -9], [9, -9], [9, 9], [-9, 9]]}'
    got = []
    async with Device(%r) as device:
        device.node.subscribe(lambda batch: got.extend(each.payload for each in batch), prefixes=("do",))
        await publish_go_unless_stopped(NodeAccess(device.node, None, device._current_values))
        while b"go" not in got:
            device.node.publish_nowait("local/flockmq/scan/a", scan)
            await asyncio.sleep(0.1)
    print(got[-1].decode(), [name for name in sys.modules if name == "numpy" or ".engine." in name])

asyncio.run(main())
"""


@pytest.mark.long
def test_device_resumes_without_numpy_or_a_worker_and_pauses_at_its_stop(tmp_path):
    pause = {"topic": "do", "at": 0, "until": 1, "on": "stop", "off": "go"}
    settings = curve_settings(pause=pause) | {"state": str(tmp_path), "broker": {"port": 0}}
    shown = subprocess.check_output(
        [sys.executable, "-c", PROGRAM % settings], text=True, timeout=50
    )
    assert shown == "stop []\n"


@pytest.mark.virtual_time
@pytest.mark.parametrize(("watched", "speed"), [(None, CRAWL), ({"range_m": 2}, FULL)])
async def test_robot_without_its_lidar_crawls_unless_others_cover_its_watched_ground(
    watched, speed
):
    drive = Drive(**AHEAD, watched=watched)
    drive.sees("camera")
    drive.sees("robot/lidar")
    assert await drive.speed(2) == FULL
    del drive.scans["robot/lidar"]
    assert await drive.speed(5) == speed


@pytest.mark.virtual_time
async def test_machine_with_a_fixed_pose_crawls_without_its_lidar():
    drive = Drive(floor={"pose": [0, 0, 0]}, **AHEAD)
    drive.sees("camera")
    drive.sees("robot/lidar")
    assert await drive.speed(2) == FULL
    del drive.scans["robot/lidar"]
    assert await drive.speed(5) == CRAWL
