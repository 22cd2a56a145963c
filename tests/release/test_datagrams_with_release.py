"""Datagrams pass release 0.5.0 by, which knows neither true age nor datagrams, and cross to and from 0.6.0."""

import asyncio
import json
import sys

import aiomqtt
import pytest

from tests.agent.fleet.interest.devices import Site, why_not
from tests.support.program import started
from tests.support.releases import environment
from tests.support.waiting import until

OLD_DEVICE = """
import asyncio, json, sys, flockmq

async def main():
    async with flockmq.Device(json.loads(sys.argv[1])) as device:
        print(device.node.link_port, flush=True)
        async with device.messages("robot/speed") as commands:
            async for command in commands:
                device.node.publish_leased("echo", command.payload, 60_000, b"-1")

asyncio.run(main())
"""


@pytest.mark.slow
async def test_release_gets_and_gives_commands_over_links_and_datagrams_pass_it_by(tmp_path):
    site, env = Site(tmp_path), environment("0.5.0", tmp_path / "release")
    command = [sys.executable, "-P", "-c", OLD_DEVICE, json.dumps(site.settings("relay"))]
    with started(command, env=env, cwd=tmp_path) as old:
        port = int(await asyncio.to_thread(old.stdout.readline))
        async with site.stack:
            camera, robot = await site.start("camera", port), await site.start("robot", port)
            got, echoed = await site.motor(robot), await site.motor(robot, "echo")
            site.command(camera)
            await until(lambda: not why_not(robot), "datagrams from the camera")
            await until(lambda: "0.5.0" in why_not(robot, "relay"), "the reason for the relay")
            newest = got[-1]
            await until(lambda: echoed[-1] > newest + 5, "further commands")
            assert got == sorted(set(got))
            assert "bad_frames" not in robot.node.statistics().mesh.counters


PEER = """
import asyncio, json, sys, flockmq

async def main():
    async with flockmq.Device(json.loads(sys.argv[1])) as device:
        print(device.node.link_port, device.port, flush=True)
        async with device.messages("robot/speed") as commands:
            async for command in commands:
                has_datagrams = device.report()["datagrams"]["origins"].get("robot") == ""
                device.node.publish_leased("echo", command.payload if has_datagrams else b"0", 60_000, b"-1")

asyncio.run(main())
"""


@pytest.mark.slow
async def test_datagrams_cross_to_and_from_release_0_6_0(tmp_path):
    """The release echoes the numbers only once it gets them as datagrams."""
    site, env = Site(tmp_path), environment("0.6.0", tmp_path / "release")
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
