"""A device catches up with a neighbour of release 0.10.0, which knows nothing of that state."""

import asyncio
import json
import sys

import pytest

import flockmq
from tests.support.program import started
from tests.support.releases import environment
from tests.support.waiting import until

pytestmark = pytest.mark.slow

STORE = """
import asyncio, json, sys, flockmq

async def main():
    async with flockmq.Device(json.loads(sys.argv[1])) as device:
        await device.add_to_count("deliveries", 7)
        await device.put_record("jobs", "a")
        await device.report_obstacle("hole", "hole", 1, 1, ttl_s=600)
        print(device.port, flush=True)
        while device.world.snapshot().counts["deliveries"] or device.records("jobs"):
            await asyncio.sleep(0.05)
        await device.publish("emptied", "yes", qos=1, retain=True)
        await asyncio.Event().wait()

asyncio.run(main())
"""


async def test_shift_undoes_what_a_neighbour_of_0_10_has_written(tmp_path):
    def settings(name):
        return {"device": name, "state": str(tmp_path / name), "broker": {"port": 0}}

    command = [sys.executable, "-P", "-c", STORE, json.dumps(settings("store"))]
    with started(command, env=environment("0.10.0", tmp_path / "release"), cwd=tmp_path) as store:
        port = await asyncio.to_thread(store.stdout.readline)
        neighbour = {"name": "store", "host": "127.0.0.1", "port": int(port)}
        async with flockmq.Device(settings("robot") | {"neighbour": [neighbour]}) as robot:
            await robot.set_count("deliveries", 0)
            world = robot.world.snapshot()
            assert (world.catch_up, len(world.obstacles)) == ("caught_up", 1)
            await robot.clear_table("jobs")
            await until(
                lambda: robot.node.retained_value("emptied"), "no count and no records at 0.10.0"
            )
