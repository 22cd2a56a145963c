"""Topics that are built on demand reach each kind of subscriber, also when it is the only one."""

import asyncio
import json

import pytest

from flockmq.features.http.page.limits import LOOKING_NS
from flockmq.features.http.page.topics import TopicTree
from flockmq.testing import LocalFleet, until

pytestmark = pytest.mark.virtual_time

OBSTACLES, OBJECTS = "local/flockmq/obstacles", "local/flockmq/floor/map/objects"
ROBOT = {"device": "r1", "floor": {"pose": [0, 0, 0]}}


async def expect_each_change(device, newest):
    """Report three obstacles, and wait for each to appear in the payload that `newest` returns."""
    for number in range(1, 4):
        await asyncio.sleep(1)
        await device.report_obstacle(f"t{number}", "target", 3, number)
        await until(lambda n=number: len(json.loads(newest() or "[]")) == n, f"{number} obstacles")


@pytest.mark.parametrize(
    ("topic", "topic_filter"),
    [
        (OBSTACLES, OBSTACLES),
        (OBSTACLES, "#"),
        (OBJECTS, OBJECTS),
        (OBJECTS, "local/+/floor/+/objects"),
    ],
)
@pytest.mark.parametrize("config", [ROBOT, {"device": "r1"}])
async def test_python_program_gets_every_change(topic, topic_filter, config):
    newest = {}

    async def listen(stream):
        async for message in stream:
            newest[message.topic] = message.payload

    async with LocalFleet() as fleet:
        device = await fleet.add_device(config)
        async with device.messages(topic_filter) as stream:
            listener = asyncio.create_task(listen(stream))
            await expect_each_change(device, lambda: newest.get(topic))
        await listener
        assert not device.node.demand.has_subscribers(topic)


@pytest.mark.parametrize("topic", [OBSTACLES, OBJECTS])
async def test_dashboard_gets_every_change_and_costs_nothing_once_it_looks_away(topic):
    async with LocalFleet() as fleet:
        device = await fleet.add_device(ROBOT)
        tree = TopicTree(device.node)
        device.node.demand.add_subscriber(tree.topic_filters)
        tree.watch(True)

        def shown():
            return (tree.value(topic, whole=True) or {}).get("text")

        assert not device.node.demand.has_subscribers(topic)
        await expect_each_change(device, shown)
        await asyncio.sleep(LOOKING_NS / 1e9 + 1)
        assert not device.node.demand.has_subscribers(topic)

        await device.report_obstacle("late", "target", 5, 5, ttl_s=60)
        await asyncio.sleep(2)
        assert (await tree.find(topic, 1))["rows"][0]["text"] != "[]"
        assert device.node.demand.has_subscribers(topic)
        assert 5 in [each["x_m"] for each in json.loads(shown())]
