"""Whole devices go on from the files and folders that release 0.6.0 left after `kill -9`.

`r1` had stopped for a person at 0.8 m and paused its vehicle, and then its only observer, `eye`, fell silent. `desk`
knew its claim. An operator had saved zones for `shop`, and a calibration, a line and a mask for the camera of `gate`,
which looked at `hall.png`.
"""

import asyncio
import json

import numpy as np
import pytest

import flockmq
from bench.common.archives import unpack
from flockmq.testing import until
from flockmq_broker.api.errors import PublishForbidden
from tests.support.paths import DATA

HALL = [[-8, -8], [8, -8], [8, 8], [-8, 8]]


@pytest.fixture
def folders(tmp_path):
    unpack((DATA / "release-0.6.0" / "folders.tar.gz").read_bytes(), tmp_path)
    return tmp_path


async def scan(device, observer, seconds, objects=(), **more):
    """Send scans of the hall for some time, beside a vehicle that says that it is paused."""
    for _ in range(seconds * 5):
        await device.publish(
            f"local/flockmq/scan/{observer}", {"objects": objects, "covers": HALL, **more}
        )
        await device.publish("agv/state", {"paused": True})
        await asyncio.sleep(0.2)


def collect(device, topic):
    """Return a list to which the payloads of a topic are added."""
    got = []
    device.node.subscribe(
        lambda batch: got.extend(each.payload for each in batch), prefixes=(topic,)
    )
    return got


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_lost_person_holds_the_robot_and_then_it_resumes_its_own_pause(folders):
    config = folders / "r1.toml"
    config.write_text("drive_alone = true\n" + config.read_text())  # the rest of its fleet is off
    async with flockmq.Device(config) as robot:
        speeds, orders = collect(robot, "robots/r1/speed"), collect(robot, "agv/do")
        beyond = [[1.8, -8], [8, -8], [8, 8], [1.8, 8]]
        await scan(robot, "mast", 15, covers=beyond)
        assert set(map(float, speeds)) == {0}
        assert not any(each.startswith(b"resume") for each in orders)
        # The curve requires each of the robot's observers.
        await asyncio.gather(scan(robot, "mast", 15, covers=beyond), scan(robot, "eye", 15))
        assert float(speeds[-1]) == 1.5
        counters = [int(each.split()[1]) for each in orders if each.startswith(b"resume")]
        assert min(counters) > 6


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_stops_are_listed_with_their_scenes(folders):
    async with flockmq.Device(folders / "r1.toml") as robot:
        answers = robot.messages("local/flockmq/explained")
        await asyncio.sleep(2)
        await robot.publish("local/flockmq/explain", {"device": "r1"})
        records = (await anext(answers)).json()["records"]
    stop = next(each for each in records if each["at_ms"] == 1_798_445_150_141)
    (person,) = stop["scene"]["objects"]
    assert (stop["state"], person["position"], person["observers"]) == (
        "stop",
        [0.8, 0],
        ["r1/eye"],
    )


@pytest.mark.virtual_time
async def test_claim_of_an_absent_robot_still_protects_its_topic(folders):
    async with flockmq.Device(folders / "desk.toml") as desk:
        await asyncio.sleep(5)
        with pytest.raises(PublishForbidden, match="r1"):
            await desk.publish("robots/r1/speed", "1.5")
        assert (await anext(desk.messages("robots/r1/speed"))).json() == 0


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_saved_zones_replace_those_of_the_file(folders):
    async with flockmq.Device(folders / "shop.toml") as shop:
        await scan(shop, "eye", 5, [{"kind": "person", "x": 2.5, "y": 2.5}])
        zones = shop.world.floor("shop").zones
        assert {name: zone.count("person") for name, zone in zones.items()} == {"press": 1}


def film(folder, shift):
    """Write the video of the gate's camera, which is turned by some pixels."""
    cv2 = pytest.importorskip("cv2")
    picture, noise = (
        np.roll(cv2.imread(str(folder / "hall.png")), shift, axis=1),
        np.random.default_rng(0),
    )
    video = cv2.VideoWriter(
        str(folder / "door.avi"), cv2.VideoWriter_fourcc(*"MJPG"), 10, (128, 96)
    )
    for _ in range(20):
        video.write((picture + noise.integers(-2, 3, picture.shape)).clip(0, 255).astype(np.uint8))
    video.release()


@pytest.mark.slow
async def test_saved_calibration_and_line_are_in_force(folders):
    """With the points in its file, the camera would watch other ground."""
    film(folders, 0)
    async with flockmq.Device(folders / "gate.toml") as gate:
        await until(lambda: gate.world.floor("yard").is_watched(2.5, 0), "the watched ramp")
        await until(
            lambda: "entry" in gate.readings.get(("gate", "door"), {}).get("lines", ()), "the line"
        )


@pytest.mark.slow
async def test_camera_that_was_turned_during_the_upgrade_watches_nothing(folders):
    film(folders, 5)
    async with flockmq.Device(folders / "gate.toml") as gate:
        await until(lambda: "turned" in json.dumps(gate.report()["problems"]), "the problem")
        assert not gate.world.floor("yard").is_watched(2.5, 0)
