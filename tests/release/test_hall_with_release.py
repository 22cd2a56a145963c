"""A device of the last release takes a floor plan's setting and passes it on."""

import json
import sys

import pytest

import flockmq
from tests.agent.fleet.settings.halls import HALL, SHELF, WALLS, set_to
from tests.support.program import started
from tests.support.releases import LAST, environment
from tests.support.waiting import until

OLD_DEVICE = """
import asyncio, json, sys, flockmq

async def main():
    async with flockmq.Device(json.loads(sys.argv[1])) as device:
        async with device.messages("local/flockmq/setting/" + sys.argv[2]) as values:
            async for value in values:
                await device.publish("echo", value.payload, qos=1, retain=True)

asyncio.run(main())
"""


@pytest.mark.slow
async def test_hall_reaches_a_device_behind_the_last_release(tmp_path):
    def settings(name):
        return {"device": name, "state": str(tmp_path / name), "broker": {"port": 0}}

    env, hall = environment(LAST, tmp_path / "release"), {"walls": WALLS, "solid": [SHELF]}
    async with flockmq.Device(settings("desk")) as desk, flockmq.Device(settings("far")) as far:
        links = [
            {"name": each.node.device, "host": "127.0.0.1", "port": each.port}
            for each in (desk, far)
        ]
        old = json.dumps(settings("old") | {"neighbour": links, "floor": {"pose": [1, 1, 0]}})
        with started([sys.executable, "-P", "-c", OLD_DEVICE, old, HALL], env=env, cwd=tmp_path):
            await set_to(desk, hall)
            await until(lambda: far.world.floor("map").hall.shelves, "the hall behind it")
            await until(lambda: desk.node.retained_value("echo"), "its program's echo")
            assert json.loads(desk.node.retained_value("echo"))["solid"] == [SHELF]
