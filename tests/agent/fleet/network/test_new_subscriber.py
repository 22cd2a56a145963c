"""A new subscriber of a sampled reading gets a current one, at both ports and in a program."""

import asyncio
import itertools
import json

import pytest

from flockmq import Neighbour, Node
from tests.agent.fleet.network.embedded_amqtt.devices import client_at, device_with
from tests.support.waiting import until

TOPIC = "flock/v1/home/sensor/robot/odometer"


async def first_at(desk, way):
    if way == "program":
        return (await anext(desk.messages(TOPIC))).payload
    async with client_at(desk, TOPIC, port=desk.node.port if way == "own port" else None) as client:
        await until(lambda: client.got, "a reading")
        return client.payloads(TOPIC)[0]


@pytest.mark.slow
@pytest.mark.virtual_time
@pytest.mark.parametrize("has_paused", [False, True])
@pytest.mark.parametrize("way", ["own port", "amqtt", "program"])
async def test_first_value_is_the_newest(tmp_path, way, has_paused):
    sent = []

    async def drive():
        for number in itertools.count():
            robot.publish_nowait(TOPIC, b'{"m": %d}' % number)
            sent.append(number)
            await asyncio.sleep(0.1)

    def known():
        return json.loads(desk.node.ingress.retained_matching(TOPIC)[0][1])["m"]

    async with device_with(tmp_path, "desk") as desk, Node("robot", port=0) as robot:
        robot.dial(Neighbour("desk", "127.0.0.1", desk.node.port))
        robot.demand.sample(TOPIC, 2_000)
        driving = asyncio.create_task(drive())
        await until(
            lambda: desk.node.demand.muted_topics and sent[-1] - known() > 5, "an old sample"
        )
        if has_paused:
            driving.cancel()
            await until(lambda: known() == sent[-1], "the last sample")
        newest = sent[-1]
        assert json.loads(await asyncio.wait_for(first_at(desk, way), 60))["m"] >= newest
        driving.cancel()
