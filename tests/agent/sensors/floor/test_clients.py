"""The floor as MQTT clients, `flockmq.connect` and `flockmq status` read it, over real sockets."""

import asyncio
import json
import re
import shutil
import subprocess
import sys
from contextlib import asynccontextmanager
from functools import partial

import pytest

import flockmq
from flockmq.cli.connection.device_client import DeviceClient
from flockmq.testing import LocalFleet, until
from flockmq_agent.sensors.floor.part import ANSWER_S, FloorPart
from tests.features.floor_tracker.devices import places, scanning, send, thing
from tests.features.floor_tracker.simulation import HALL, box
from tests.support.program import output_of, run_cli
from tests.support.waiting import DEADLINE_S

FLOOR = {
    "frame": "hall",
    "pose": [0, 0, 0],
    "zones": {"press": box(2, 3, 4, 5), "yard": box(30, 0, 40, 5)},
    "observers": {"lidar": {"covers": HALL, "kinds": ["person", "pallet"]}},
}
SCAN = [thing("person", 3, 4), thing("person", 9, 9), thing("pallet", 1, 0)]


@asynccontextmanager
async def watching(state, floor=FLOOR):
    """Run a device with a program that scans; yields the device and the program's task."""
    config = {"device": "post", "state": str(state), "broker": {"port": 0}, "floor": floor}
    async with flockmq.Device(config) as device:
        program = asyncio.create_task(scanning(lambda: SCAN)(device))
        try:
            await until(lambda: places(device))
            yield device, program
        finally:
            program.cancel()


@asynccontextmanager
async def subscription(device, query):
    """Yield a function that returns the next answer to a query."""
    options = {"mqtt5": False, "tls": None, "username": None, "password": None}
    client = DeviceClient("127.0.0.1", device.port, identifier="", timeout=DEADLINE_S, **options)

    async def answer():
        async with asyncio.timeout(DEADLINE_S):
            return json.loads((await anext(client)).payload)

    async with client:
        await client.subscribe(f"local/flockmq/floor/hall/{query}")
        yield answer


@pytest.mark.virtual_time
async def test_subscribers_on_any_device_get_objects_and_zones_at_once():
    async with LocalFleet() as fleet:
        desk = await fleet.add_device(
            {"device": "desk", "floor": {"frame": "hall", "pose": [6, 8, 0]}}
        )
        await fleet.add_device({"device": "post", "floor": FLOOR})
        fleet.run("post", scanning(lambda: SCAN))
        await until(lambda: places(desk))
        async with subscription(desk, "nearest") as answer:
            nearest = await answer()
        assert {kind: each["x_m"] for kind, each in nearest.items()} == {"person": 9, "pallet": 1}
        assert (nearest["person"]["distance_m"], nearest["person"]["bearing_rad"]) == (3.16, 0.322)
        async with subscription(desk, "zone/yard") as answer:
            assert (await answer())["count"] is None
        async with subscription(desk, "zone/press") as answer:
            assert await answer() == {
                "watched": True, "only_kinds": ["pallet", "person"], "count": 1, "at_least": 1,
                "kinds": {"person": 1}, "objects": [desk.world.floor("hall").nearest(3, 4)[0].id],
            }  # fmt: skip


@pytest.mark.virtual_time
@pytest.mark.parametrize(
    ("floor", "query", "is_over"),
    [
        (FLOOR, "zone/press", lambda zone: zone["count"] is None),
        ({"frame": "hall"}, "objects", lambda objects: objects == []),
    ],
)
async def test_subscriber_hears_when_the_last_report_expires(floor, query, is_over):
    async with LocalFleet() as fleet:
        device = await fleet.add_device({"device": "post", "floor": floor})
        await send(device, SCAN)
        async with subscription(device, query) as answer:
            assert not is_over(await answer())
            assert is_over(await answer())


@pytest.mark.virtual_time
async def test_subscriber_hears_when_the_last_obstacle_expires():
    async with LocalFleet() as fleet:
        device = await fleet.add_device({"device": "post", "floor": {"frame": "hall"}})
        report = json.dumps(thing("rock", 1, 1) | {"ttl_s": 2})
        await device.publish("local/flockmq/obstacle/rock/report", report)
        await asyncio.sleep(2 * ANSWER_S)
        async with subscription(device, "objects") as answer:
            assert await answer()
            assert await answer() == []


@pytest.mark.virtual_time
async def test_floor_is_served_only_while_a_client_subscribes(monkeypatch):
    passes, answer_for = [], FloorPart._answer_for
    monkeypatch.setattr(FloorPart, "_answer_for", lambda *it: passes.append(1) or answer_for(*it))
    async with LocalFleet() as fleet:
        device = await fleet.add_device({"device": "post", "floor": {"frame": "hall"}})

        async def report(verb, x_m=0):
            payload = json.dumps(thing("rock", x_m, 1)) if verb == "report" else ""
            await device.publish(f"local/flockmq/obstacle/rock/{verb}", payload)
            await asyncio.sleep(2 * ANSWER_S)

        await report("report", 1)
        assert places(device) and not passes
        await report("remove")
        assert not device.world.floors()
        async with subscription(device, "objects") as answer:
            await report("report", 5)
            assert [each["x_m"] for each in await answer()] == [5]


@pytest.mark.skipif(not shutil.which("mosquitto_sub"), reason="needs mosquitto-clients")
async def test_mosquitto_sub_prints_the_objects(tmp_path):
    async with watching(tmp_path) as (device, _):
        command = ["mosquitto_sub", "-h", "127.0.0.1", "-p", str(device.port), "-C", "1"]
        command += ["-t", "local/flockmq/floor/+/objects"]
        printed = await asyncio.to_thread(subprocess.check_output, command, timeout=DEADLINE_S)
    found = [(each["kind"], each["x_m"], each["observers"]) for each in json.loads(printed)]
    assert found == [
        (kind, x, ["post/lidar"]) for kind, x in (("pallet", 1), ("person", 3), ("person", 9))
    ]


@pytest.mark.slow
async def test_connected_program_has_the_floor_from_its_first_snapshot_on(tmp_path):
    def read(port):
        with flockmq.connect(f"127.0.0.1:{port}", timeout=DEADLINE_S) as fleet:
            return fleet.snapshot().floor()

    async with watching(tmp_path) as (device, _):
        floor = await asyncio.to_thread(read, device.port)
        assert set(floor.objects) == set(device.world.snapshot().objects)
        assert (floor.zones["press"].count("person"), floor.zones["yard"].count()) == (1, None)


async def test_status_shows_objects_with_coordinates_and_zones(tmp_path):
    async with watching(tmp_path) as (device, _):
        printed = await asyncio.to_thread(output_of, "status", "--world", "-p", device.port)
    assert re.search(r"person \S+ +3\.0, 4\.0 ± 0\.\d m .* 5\.0 m .* post/lidar", printed), printed
    assert printed.count("post/lidar") == 3
    assert "zone press: 1 person; watched only for pallet, person" in printed
    assert "zone yard: not watched" in printed


@pytest.mark.slow
@pytest.mark.parametrize(("scan", "cause"), [(None, "no scan"), (b"{", "lidar has failed")])
async def test_status_check_fails_for_a_hung_or_blind_observer(tmp_path, monkeypatch, scan, cause):
    monkeypatch.setattr("flockmq.features.floor_tracker.scans.ScanSensor.ttl_ms", 1_000)
    async with watching(tmp_path, {}) as (device, program):
        program.cancel()
        check = partial(run_cli, "status", "--check", "-p", device.port)
        async with asyncio.timeout(DEADLINE_S):
            while cause not in " ".join((result := await asyncio.to_thread(check)).out.split()):
                await (send(device, scan) if scan else asyncio.sleep(0.5))
    assert result.code == 1


WITHOUT_NUMPY = """
import asyncio, sys, flockmq

async def main():
    floor = {"remember": ["pallet"], "zones": {"press": [[0, 0], [2, 0], [2, 2]]}}
    config = {"device": "a", "state": sys.argv[1], "broker": {"port": 0}, "floor": floor}
    async with flockmq.Device(config) as device:
        while not device.world.floor("map").landmarks:
            await device.publish("local/flockmq/scan/lidar", '[{"kind": "pallet", "x": 1.5, "y": 1}]')
            await asyncio.sleep(0.01)
        assert device.world.floor("map").zones["press"].objects
        device.report()
    sys.exit("numpy" in sys.modules)

asyncio.run(main())
"""


@pytest.mark.long
def test_observer_without_a_model_does_not_load_numpy(tmp_path):
    subprocess.run([sys.executable, "-c", WITHOUT_NUMPY, tmp_path], check=True, timeout=DEADLINE_S)


async def test_events_are_written_to_disk_and_track_reports_are_not(tmp_path):
    async with watching(tmp_path) as (device, _):
        await until(lambda: device.world.snapshot().obstacles)
        await device.node.committed()
        stored = b"".join(each.read_bytes() for each in tmp_path.rglob("*") if each.is_file())
    assert (b"/obstacle/" in stored, b"/tracks/" in stored) == (True, False)
