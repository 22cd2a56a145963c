"""A device of release 0.4.0, which knows no floor, between two that do."""

import asyncio
import json
import sys

import pytest

import flockmq
from flockmq.testing import until
from tests.agent.sensors.floor.devices import places, scanning, thing
from tests.agent.sensors.floor.simulation import HALL, box
from tests.support.program import started
from tests.support.releases import environment

OLD_DEVICE = """
import asyncio, json, time, flockmq

class Eyes:
    ttl_ms = 60_000

    async def observations(self):
        seen = [("p", "person", 1.0), ("c", "cart", 8.0)]
        sightings = tuple(flockmq.Sighting(i, kind, "", 1.0, x, 1.0, frame="hall") for i, kind, x in seen)
        while True:
            yield flockmq.Observation(time.monotonic_ns(), None, sightings)
            await asyncio.sleep(0.2)

async def main():
    async with flockmq.Device({"device": "old", "state": "old", "broker": {"port": 0}}, sensor=Eyes()) as device:
        print(device.port, flush=True)
        while not (seen := [v.event for k, v in device.world.snapshot().obstacles.items() if k[0] == "new"]):
            await asyncio.sleep(0.05)
        print(json.dumps([(each.kind, each.x_m, each.y_m, each.frame) for each in seen]), flush=True)
        await asyncio.Event().wait()

asyncio.run(main())
"""


@pytest.mark.slow
async def test_release_sees_new_obstacles_relays_the_floor_and_its_own_are_on_the_map(tmp_path):
    def device(name, port, **tables):
        neighbour = {"name": "old", "host": "127.0.0.1", "port": port}
        config = {"device": name, "state": str(tmp_path / name), "broker": {"port": 0}}
        return flockmq.Device({**config, "neighbour": [neighbour], **tables})

    floor = {"frame": "hall", "zones": {"press": box(0, 0, 2, 2)}}
    scan = {"objects": [thing("person", 1, 1, id=7, score=0.9)], "covers": HALL}
    env = environment("0.4.0", tmp_path / "release")
    with started([sys.executable, "-P", "-c", OLD_DEVICE], env=env, cwd=tmp_path) as old:
        port = int(await asyncio.to_thread(old.stdout.readline))
        async with device("new", port, floor=floor) as new, device("desk", port) as desk:
            program = asyncio.create_task(scanning(lambda: scan)(new))

            def observers():
                return sorted(each.observers for each in desk.world.snapshot().objects.values())

            await until(lambda: any("new/lidar" in each for each in observers()))
            await until(lambda: places(desk) == [("cart", 8, 1), ("person", 1, 1)])
            await until(lambda: desk.world.floor("hall").zones)
            assert desk.world.floor("hall").zones["press"].count() == 1
            seen_by_old = json.loads(await asyncio.to_thread(old.stdout.readline))
            assert seen_by_old == [["person", 1, 1, "hall"]]
            program.cancel()
