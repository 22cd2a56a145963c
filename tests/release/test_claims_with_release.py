"""A robot with the last release and an upgraded one agree on who holds a target."""

import asyncio
import json
import sys
import time

import pytest

import flockmq
from tests.support.program import started
from tests.support.releases import LAST, environment

pytestmark = pytest.mark.slow

FLOOR = {"pose": "pose", "body": {"kind": "robot"}}
OLD_ROBOT = """
import asyncio, json, sys, time, flockmq

async def main():
    async with flockmq.Device(json.loads(sys.argv[1])) as device:
        while True:
            claim = (device.node.retained_value("claim") or b"").decode() or None
            pose = {"x_m": 0.5, "y_m": 0, "heading_rad": 0, "claim": claim}
            await device.publish("flock/v1/home/sensor/old/pose", pose)
            floor = device.world.floor("map")
            turns = {each.device: each.claim.turn for each in floor.claims}
            holders = list(floor.claimed_by(time.monotonic_ns()).values())
            await device.publish("shown", {"turns": turns, "holders": holders}, qos=1, retain=True)
            await asyncio.sleep(0.1)

asyncio.run(main())
"""


async def test_both_releases_name_the_same_holder(tmp_path):
    def settings(name):
        state = str(tmp_path / name)
        return {"device": name, "state": state, "broker": {"port": 0}, "floor": FLOOR}

    async def agreed(claim, old_claim, is_right):
        await new.publish("claim", old_claim, qos=1, retain=True)
        pose = {"x_m": 0, "y_m": 0.5, "heading_rad": 0, "claim": claim}
        async with asyncio.timeout(60):
            while True:
                await new.publish("flock/v1/home/sensor/new/pose", pose)
                await asyncio.sleep(0.1)
                shown = json.loads(new.node.retained_value("shown") or b"null")
                holders = list(new.world.floor("map").claimed_by(time.monotonic_ns()).values())
                if shown and shown["holders"] == holders and is_right(**shown):
                    return

    env = environment(LAST, tmp_path / "release")
    async with flockmq.Device(settings("new")) as new:
        await new.report_obstacle("s1", "sample", 0, 0, shared=True, ttl_s=600)
        link = {"name": "new", "host": "127.0.0.1", "port": new.port}
        config = json.dumps(settings("old") | {"neighbour": [link]})
        with started([sys.executable, "-P", "-c", OLD_ROBOT, config], env=env, cwd=tmp_path):
            await agreed("s1", "", lambda turns, holders: turns == {"new": 0} and holders)
            await agreed("s1", "s1", lambda turns, holders: len(turns) == 2 and holders)
            await agreed(None, "s1", lambda turns, holders: [*turns] == holders == ["old"])
            await agreed("s1", "s1", lambda turns, holders: len(turns) == 2 and holders)
