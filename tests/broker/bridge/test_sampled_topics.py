"""A sampled command reaches its controller in full through a bridge, and through a hub that loses frames."""

import asyncio

import pytest

from flockmq_broker.bridge.connection import Filter
from tests.broker.bridge import test_bridge, test_hub
from tests.broker.node.fleet import Listener, start

pytestmark = pytest.mark.virtual_time


async def drive(node, count):
    """Publish two sampled commands ten times a second, and return the payloads of each."""
    for payload in (payloads := test_hub.payloads(count)):
        for topic in ("speed", "other"):
            node.sample(topic, 2_000)
            node.publish_leased(topic, payload, 500, b"stop")
        await asyncio.sleep(0.1)
    return payloads


async def test_bridge_gets_each_command_that_its_filters_name_and_then_the_fallback(tmp_path):
    plant = await start("plant", tmp_path)
    try:
        bridges, motor = test_bridge.at(plant, (), (Filter("speed", 0),)), Listener(plant)
        async with test_bridge.pair(tmp_path, bridges) as (gateway, robot):
            sent = await drive(robot, 50)
            await asyncio.sleep(0.6)
            assert (motor.payloads("speed"), gateway.muted_topics) == ([*sent, b"stop"], 1)
    finally:
        await plant.stop()


async def test_mute_ends_although_a_hub_loses_the_first_word_of_it(tmp_path):
    async with test_hub.faulty_hub() as hub, test_hub.pair(tmp_path, hub) as (robot, remote):
        await drive(robot, 40)
        assert remote.muted_topics == 2
        faithful, hub.mangle = hub.mangle, lambda *_: []
        motor = Listener(remote)
        await drive(robot, 1)
        hub.mangle = faithful
        await drive(robot, 11)
        motor.received.clear()
        assert await drive(robot, 20) == motor.payloads("speed")
