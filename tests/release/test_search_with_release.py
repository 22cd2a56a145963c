"""A device of the last release passes searched ground on, and is not misled by it."""

import asyncio
import json
import sys
import time
from types import SimpleNamespace
from unittest.mock import patch

import pytest

import flockmq
from flockmq_agent.world.summaries.agreement import shared_digest
from tests.agent.world.search.searchers import Searcher, config, rectangle, watch
from tests.broker.security.identity.fleet import FleetIdentities
from tests.support.program import started
from tests.support.releases import LAST, environment
from tests.support.waiting import DEADLINE_S, until

OLD_DEVICE = """
import asyncio, json, sys, flockmq
from flockmq_agent.world.summaries.agreement import shared_digest

async def main():
    async with flockmq.Device(json.loads(sys.argv[1])) as device:
        while True:
            world = device.world.snapshot()
            await device.publish("echo", {
                "digest": shared_digest(world),
                "zones": {frame: list(floor.outlines) for frame, floor in world.floors.items()},
                "invalid": list(device.world.statistics().last_invalid),
            }, retain=True)
            await asyncio.sleep(0.2)

asyncio.run(main())
"""


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize("tags", ["", "mac", pytest.param("signed", marks=pytest.mark.long)])
async def test_searched_ground_reaches_a_robot_behind_the_last_release(tmp_path, tags):
    identities = FleetIdentities(tmp_path / "fleet", "home", time.time_ns() // 1_000_000)

    def settings(tables):
        name = tables["device"]
        tables |= {"state": str(tmp_path / name), "broker": {"port": 0}}
        if tags:
            identity = str(identities.join(name))
            tables["tls"] = {"identity": identity, "host": "127.0.0.1", "port": 0, "tags": tags}
        return tables

    def robot(device, tables):
        return Searcher(SimpleNamespace(device=lambda _: device), tables, 3, 3)

    def echo(device):
        return json.loads(device.node.retained_value("echo") or "{}")

    first = settings(config("first", floor={"zones": {"dock": rectangle(1, 1, 2, 2)}}))
    late = settings(config("late"))
    with patch("flockmq_agent.part_table.has_inference", return_value=False):
        finder, newcomer = flockmq.Device(first), flockmq.Device(late)
    env = environment(LAST, tmp_path / "release")
    async with finder, newcomer:
        links = [
            {"name": each.node.device, "host": "127.0.0.1", "port": each.node.link_port}
            for each in (finder, newcomer)
        ]
        async with asyncio.timeout(DEADLINE_S):
            while not finder.world.floor("map").searched:
                await watch(0.2, robot(finder, first))
        old = json.dumps(settings({"device": "old", "neighbour": links}))
        with started([sys.executable, "-P", "-c", OLD_DEVICE, old], env=env, cwd=tmp_path):
            left = robot(finder, first).progress.left
            await until(lambda: robot(newcomer, late).progress.left == left < 1, "the ground")
            await until(
                lambda: echo(newcomer).get("digest") == shared_digest(newcomer.world.snapshot()),
                "equal digests",
            )
            assert (echo(newcomer)["zones"], echo(newcomer)["invalid"]) == ({"map": ["dock"]}, [])
            (sent,), (got,) = (
                each.world.floor("map").searched.values() for each in (finder, newcomer)
            )
            assert got.tile == sent.tile
            assert "bad_frames" not in newcomer.node.statistics().mesh.counters
