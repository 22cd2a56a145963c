"""Devices of earlier releases beside ones that mute topics, or are leaves."""

import asyncio
import itertools
import json
import sys

import pytest

from tests.agent.fleet.interest.devices import Site
from tests.support.program import started
from tests.support.releases import environment
from tests.support.short_links import take_all_links_as_short
from tests.support.waiting import until

OLD_DEVICE = """
import asyncio, json, sys, flockmq

async def main():
    async with flockmq.Device(json.loads(sys.argv[1])) as device, device.messages("speed") as commands:
        numbers = []
        async for command in commands:
            numbers.append(int(command.payload))
            if numbers[-20:] == list(range(numbers[-1] - 19, numbers[-1] + 1)):
                await device.publish("complete", "yes", qos=1, retain=True)

asyncio.run(main())
"""


@pytest.mark.slow
async def test_release_gets_every_message_of_a_sampled_topic(tmp_path):
    site, env = Site(tmp_path), environment("0.5.0", tmp_path / "release")
    async with site.stack:
        relay = (await site.start("relay")).node
        origin = (await site.start("camera", relay.link_port)).node
        origin.sample("speed", 2_000)

        async def publish():
            for number in itertools.count():
                origin.leased_topics.publish("speed", b"%d" % number, 9_000, b"-1")
                await asyncio.sleep(0.02)

        site.stack.callback(asyncio.create_task(publish()).cancel)
        await until(lambda: relay.muted_topics, "the mute")
        settings = json.dumps(site.settings("robot", relay.link_port))
        with started([sys.executable, "-P", "-c", OLD_DEVICE, settings], env=env, cwd=tmp_path):
            await until(lambda: origin.retained_value("complete"), "twenty commands in a row")
            assert "bad_frames" not in relay.statistics().mesh.counters


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize("release", ["0.5.0", "0.6.0"])
@pytest.mark.interpreted
async def test_leaf_relays_for_a_release_that_has_no_other_link(tmp_path, release, monkeypatch):
    take_all_links_as_short(monkeypatch)
    site, env = Site(tmp_path), environment(release, tmp_path / "release")
    async with site.stack:
        relay = await site.start("relay")
        camera = await site.start("camera", relay.node.link_port)
        robot = await site.start_leaf("robot", relay, camera)
        camera.node.sample("speed", 2_000)

        async def publish():
            for number in itertools.count():
                camera.node.leased_topics.publish("speed", b"%d" % number, 9_000, b"-1")
                await asyncio.sleep(0.02)

        site.stack.callback(asyncio.create_task(publish()).cancel)
        await until(lambda: robot.node.muted_topics, "the mute")
        old = site.settings("old")
        old["neighbour"] = [{"name": "robot", "host": "127.0.0.1", "port": robot.node.link_port}]
        with started(
            [sys.executable, "-P", "-c", OLD_DEVICE, json.dumps(old)], env=env, cwd=tmp_path
        ):
            await until(lambda: camera.node.retained_value("complete"), "twenty commands in a row")
            assert sorted(each["use"] for each in robot.report()["links"]) == [
                "",
                "spare",
                "uplink",
            ]
            assert "bad_frames" not in robot.node.statistics().mesh.counters
