"""A device of the last release beside one that mutes topics."""

import asyncio
import itertools
import json
import sys

import pytest

from tests.agent.fleet.interest.devices import Site
from tests.support.program import started
from tests.support.releases import LAST, environment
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
    site, env = Site(tmp_path), environment(LAST, tmp_path / "release")
    async with site.stack:
        relay = (await site.start("relay")).node
        origin = (await site.start("camera", relay.link_port)).node
        origin.demand.sample("speed", 2_000)

        async def publish():
            for number in itertools.count():
                origin.leased_topics.publish("speed", b"%d" % number, 9_000, b"-1")
                await asyncio.sleep(0.02)

        site.stack.callback(asyncio.create_task(publish()).cancel)
        await until(lambda: relay.demand.muted_topics, "the mute")
        settings = json.dumps(site.settings("robot", relay.link_port))
        with started([sys.executable, "-P", "-c", OLD_DEVICE, settings], env=env, cwd=tmp_path):
            await until(lambda: origin.retained_value("complete"), "twenty commands in a row")
            assert "bad_frames" not in relay.statistics().mesh.counters
