"""A rule of a whole device, whose camera dies or uses another word."""

import asyncio

import pytest

from flockmq.testing import LocalFleet
from flockmq_broker.api.topics import RELEASE_TOPIC

pytestmark = pytest.mark.virtual_time

RULE = {"name": "pause", "when": "floor/map/nearest.person.distance_m", "below": 3, "pause_s": 0}
VEHICLE = {"device": "vehicle", "floor": {"pose": [0, 0, 0]}, "rule": [RULE]}


async def is_paused_after(seconds, vehicle, kind=None):
    """Let the scanner see nothing, and the camera an object of a kind unless that is None."""
    for _ in range(seconds * 5):
        await vehicle.publish("local/flockmq/scan/scanner", [])
        if kind:
            await vehicle.publish("local/flockmq/scan/camera", [{"kind": kind, "x": 2, "y": 0}])
        await asyncio.sleep(0.2)
    return vehicle.report()["rules"]["pause"]["on"] == 1


def problems(vehicle, kind):
    return [each["what"] for each in vehicle.report()["problems"] if each["kind"] == kind]


@pytest.mark.long
async def test_alert_outlasts_its_camera_and_a_crash_until_the_release():
    async with LocalFleet() as fleet:
        vehicle = await fleet.add_device(VEHICLE)
        # A retained release must not act again at the restart.
        await vehicle.publish(RELEASE_TOPIC, "now", qos=1, retain=True)
        assert await is_paused_after(12, vehicle, "person")
        assert await is_paused_after(15, vehicle)
        assert problems(vehicle, "lost_object") == ["a person is assumed to be still at (2.0, 0.0)"]
        await fleet.kill("vehicle")
        await fleet.restart("vehicle")
        vehicle = fleet.device("vehicle")
        assert await is_paused_after(15, vehicle)
        await vehicle.publish(RELEASE_TOPIC, "now")
        assert not await is_paused_after(2, vehicle)
        assert not problems(vehicle, "lost_object")


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize("dead_s", [0, 3, 4])
async def test_alert_outlasts_a_crash_from_which_the_camera_does_not_return(dead_s):
    async with LocalFleet() as fleet:
        vehicle = await fleet.add_device(VEHICLE)
        assert await is_paused_after(12, vehicle, "person")
        assert await is_paused_after(dead_s, vehicle)
        await fleet.kill("vehicle")
        await fleet.restart("vehicle")
        assert await is_paused_after(15, fleet.device("vehicle"))


@pytest.mark.long
async def test_miss_of_a_person_who_is_already_stored_outlasts_a_crash():
    async def scan(seconds, **scans):
        for _ in range(seconds * 5):
            for sensor, payload in scans.items():
                await fleet.device("vehicle").publish(f"local/flockmq/scan/{sensor}", payload)
            await asyncio.sleep(0.2)

    person = [{"kind": "person", "x": 2, "y": 0}]
    observers = {name: {"range_m": 5} for name in ("camera", "scanner")}
    async with LocalFleet() as fleet:
        await fleet.add_device(VEHICLE | {"floor": {"pose": [0, 0, 0], "observers": observers}})
        await scan(12, camera=person)
        await scan(8, camera=person, scanner=[])
        await fleet.kill("vehicle")
        await fleet.restart("vehicle")
        await scan(15, scanner=[])
        assert fleet.device("vehicle").report()["rules"]["pause"]["on"] == 1


async def test_observer_is_named_until_it_has_reported_a_used_kind():
    async with LocalFleet() as fleet:
        vehicle = await fleet.add_device(VEHICLE)
        await is_paused_after(2, vehicle, "pedestrian")
        assert problems(vehicle, "unused_kinds") == [
            "no input or rule uses what vehicle/camera reports"
        ]
        await is_paused_after(2, vehicle, "person")
        await is_paused_after(5, vehicle, "pallet")
        assert not problems(vehicle, "unused_kinds")


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize("content", [b'[{"frame": "ma', b'[{"frame": "\xff"}]', b"[{}]"])
async def test_damaged_file_is_kept_and_named_and_later_objects_are_stored(content, caplog):
    async with LocalFleet() as fleet:
        await fleet.add_device(VEHICLE)
        await fleet.kill("vehicle")
        (fleet._state("vehicle") / "lost-objects.json").write_bytes(content)
        await fleet.restart("vehicle")
        assert "lost objects are forgotten" in caplog.text
        assert "lost-objects.json" in str(fleet.device("vehicle").report()["problems"])
        assert await is_paused_after(12, fleet.device("vehicle"), "person")
        await fleet.restart("vehicle")
        assert await is_paused_after(12, fleet.device("vehicle"))


@pytest.mark.slow
async def test_each_place_of_an_object_that_was_lost_twice_is_named():
    async with LocalFleet() as fleet:
        vehicle = await fleet.add_device(VEHICLE)
        for y, scans in ((2, 60), (0, 2)):
            for _ in range(scans):
                scan = [{"id": "ada", "kind": "person", "x": 2, "y": y}]
                await vehicle.publish("local/flockmq/scan/camera", scan)
                await asyncio.sleep(0.1)
            await asyncio.sleep(2.8)
        assert await is_paused_after(25, vehicle)
        assert sorted(problems(vehicle, "lost_object")) == [
            "a person is assumed to be still at (2.0, 0.0)",
            "a person is assumed to be still at (2.0, 2.0)",
        ]
