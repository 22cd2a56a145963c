"""A scan's report goes out first. Its obstacle events follow at once."""

import asyncio
import time

import pytest

from flockmq import Observation, Sighting
from flockmq.features.floor_tracker.observer import FloorObserver
from flockmq.testing import LocalFleet

pytestmark = pytest.mark.virtual_time


class Camera:
    ttl_ms = 4_000

    def __init__(self):
        self._scans = asyncio.Queue()

    async def observations(self):
        while True:
            sightings = await self._scans.get()
            yield Observation(time.monotonic_ns(), None, sightings)
            self._scans.task_done()

    async def see(self, *sightings):
        """Return when the device asks for the next scan."""
        self._scans.put_nowait(sightings)
        await self._scans.join()


def person(name, x_m=1.0, **fields):
    return Sighting(name, "person", "", 1.0, x_m, 1.0, frame="map", **fields)


def obstacles(device):
    return {each.obstacle: each.event for each in device.world.snapshot().obstacles.values()}


@pytest.fixture
async def pair():
    async with LocalFleet() as fleet:
        cameras = Camera(), Camera()
        a = await fleet.add_device({"device": "a"}, sensor=cameras[0])
        b = await fleet.add_device({"device": "b"}, sensor=cameras[1])
        await asyncio.sleep(5.33)
        yield a, b, *cameras


@pytest.mark.slow
async def test_events_follow_the_report_and_hold_what_the_sensor_gave(pair):
    _, b, camera, _ = pair
    arrived = []
    b.node.subscribe(arrived.extend, prefixes=("flock/v1/home/tracks/", "flock/v1/home/obstacle/"))
    await camera.see(person("ada", zones=(zones := ["door"])))
    zones.clear()
    await asyncio.sleep(0.003)
    assert [each.topic.split("/")[3] for each in arrived] == ["tracks", "obstacle"]
    assert obstacles(b)["ada"].zones == ("door",)


@pytest.mark.slow
async def test_neither_the_next_scan_nor_a_stop_loses_an_event(pair):
    a, b, camera, _ = pair
    events = []
    b.node.subscribe(events.extend, prefixes=("flock/v1/home/obstacle/",))
    await camera.see(person("ada"))
    await camera.see(person("bob", 5.0))
    await a.stop()
    await asyncio.sleep(0.1)
    assert sorted(each.topic[-3:] for each in events) == ["ada", "ada", "bob"]


@pytest.mark.slow
async def test_tracker_adopts_the_id_from_a_report_that_has_just_arrived(pair):
    a, _, first, second = pair
    await first.see(person(""))
    await asyncio.sleep(0.003)
    await second.see(person(""))
    await asyncio.sleep(0.02)
    assert [each.observers for each in a.world.floor("map").objects.values()] == [("a", "b")]


async def test_exception_in_a_follow_up_is_a_defect_and_stops_no_report(pair, monkeypatch):
    a, _, camera, _ = pair
    monkeypatch.setattr(FloorObserver, "follow_up", lambda *_: 1 / 0)
    await camera.see(person("ada"))
    await camera.see(person("ada"), person("bob", 5.0))
    await asyncio.sleep(0.01)
    assert len(a.world.floor("map").objects) == 2
    assert "ZeroDivisionError" in str(a.node.statistics().defects)
