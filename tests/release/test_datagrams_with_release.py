"""A device of release 0.5.0, which knows neither true age nor datagrams, between two that do."""

import asyncio
import json
import sys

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
