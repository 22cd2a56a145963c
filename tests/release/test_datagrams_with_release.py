"""Datagrams cross to and from the last release."""

import asyncio
import json
import sys

import aiomqtt
import pytest

from tests.agent.fleet.interest.devices import Site, why_not
from tests.support.program import started
from tests.support.releases import LAST, environment
from tests.support.waiting import until

PEER = """
import asyncio, json, sys, flockmq

async def main():
    async with flockmq.Device(json.loads(sys.argv[1])) as device:
        print(device.node.link_port, device.port, flush=True)
        async with device.messages("robot/speed") as commands:
            async for command in commands:
                has_datagrams = device.report().get("datagrams", {}).get("origins", {}).get("robot") == ""
                device.node.leased_topics.publish("echo", command.payload if has_datagrams else b"0", 60_000, b"-1")

asyncio.run(main())
"""


@pytest.mark.slow
async def test_datagrams_cross_to_and_from_the_last_release(tmp_path):
    """The release echoes the numbers only once it gets them as datagrams."""
    site, env = Site(tmp_path), environment(LAST, tmp_path / "release")
    command = [sys.executable, "-P", "-c", PEER, json.dumps(site.settings("relay"))]
    with started(command, env=env, cwd=tmp_path) as old:
        port, plain = map(int, (await asyncio.to_thread(old.stdout.readline)).split())
        async with site.stack, aiomqtt.Client("127.0.0.1", plain) as motor:
            await motor.subscribe("robot/speed")
            robot = await site.start("robot", port)
            echoed = await site.motor(robot, "echo")
            site.command(robot)
            await until(lambda: not why_not(robot, "relay"), "datagrams from the release")
            await until(lambda: echoed and echoed[-1] > 0, "datagrams at the release")
            assert "bad_frames" not in robot.node.statistics().mesh.counters
            assert robot.node.datagrams.receiver.refused == 0
