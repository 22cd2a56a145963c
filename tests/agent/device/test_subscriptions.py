"""A message costs the agent nothing unless something in it reads the topic."""

import asyncio

import pytest

from flockmq import Device

RULE = {
    "name": "hot",
    "when": "sensor/+/room/celsius",
    "above": 30,
    "publish": [{"topic": "fans/{device}/set", "on": "1", "off": "0"}],
}


@pytest.mark.slow
async def test_agent_subscribes_to_the_topics_of_its_parts_and_streams_only(tmp_path):
    config = {
        "device": "a",
        "state": str(tmp_path),
        "broker": {"port": 0},
        "http": {"port": 0},
        "rule": [RULE],
    }
    async with Device(config) as device:

        async def read_topics():
            found = set()
            for topic in ("home/door", "fans/b/set", "local/flockmq/x", "garden"):
                # No message overtakes an earlier one of its turn, such as the device's heartbeat.
                while device.node._publisher._is_deferring:
                    await device.node.committed()
                    await asyncio.sleep(0)
                if device.node.ingress.client_publish(topic, b"1", 0, retained=False):
                    found.add(topic)  # it has a clock, so it has not bypassed the agent
            return found

        assert await read_topics() == {"fans/b/set", "local/flockmq/x"}
        stream = device.messages("home/+")
        assert await read_topics() == {"fans/b/set", "local/flockmq/x", "home/door"}
        assert (await anext(stream)).topic == "home/door"
