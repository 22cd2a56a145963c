"""Whoever reads the age of an obstacle gets that of the agent's last report."""

import asyncio
import json
import time

import aiomqtt
import msgspec
import pytest

from flockmq.device import Device
from flockmq.testing import until
from tests.agent.operations.one_device import OneDevice
from tests.agent.operations.swarm import LOCAL, swarm
from tests.agent.world.world_inputs import resources

REPORT, ROCK = LOCAL + "obstacle/r/report", b'{"kind": "rock", "x": 2, "y": 0}'


def with_model(name, column):
    model = {"name": "m", "unsigned": True, "inputs": {"near": {"nearest": 1, "of": [column]}}}
    return {"device": name, "floor": {"pose": [0, 0, 0]}, "model": model}


async def oldest_s(fleet, reporter, reader):
    """Report a rock ten times a second, and return the greatest age that a device sees."""
    ages_ns = []
    for _ in range(30):
        fleet.device(reporter).node.ingress.client_publish(REPORT, ROCK, 0, retained=False)
        await asyncio.sleep(0.1)
        rocks = fleet.device(reader).world.snapshot().objects.values()
        ages_ns += [time.monotonic_ns() - each.at_ns for each in rocks]
    return max(ages_ns) / 1e9


@pytest.mark.slow
@pytest.mark.parametrize("column", ["age", "distance"])
async def test_device_says_whether_its_model_reads_ages(column):
    async with swarm() as fleet:
        world = (await fleet.add_device(with_model("a", column))).world
        await until(lambda: world.resources("a"), "the resources")
        assert world.resources("a").reads_ages is (column == "age")


@pytest.mark.virtual_time
@pytest.mark.slow
async def test_reports_are_deferred_only_while_no_device_reads_ages():
    async with swarm(*"abc", links=[("a", "b"), ("b", "c")]) as fleet:
        assert await oldest_s(fleet, "a", "c") > 2
        fleet.device("c").world.floor_state.age_consumers.add("inputs")
        await asyncio.sleep(3)
        assert await oldest_s(fleet, "a", "c") < 0.3
        await asyncio.sleep(1.5)  # the next periodic announcement is then far away
        await fleet.restart("a")
        assert await oldest_s(fleet, "a", "c") < 0.3
        await fleet.device("c").stop()
        assert await oldest_s(fleet, "a", "b") > 2


@pytest.mark.virtual_time
@pytest.mark.parametrize(
    ("stated", "events"),
    [
        ({"reads_ages": True}, 3),
        ({"runtime": "onnxruntime"}, 1),
    ],
)
async def test_resources_of_another_device_decide_about_deferral(stated, events):
    async with OneDevice() as device:
        payload = json.dumps(json.loads(resources().payload) | stated).encode()
        device.deliver(msgspec.structs.replace(resources(), payload=payload))
        for _ in range(3):
            device.on_message(REPORT, ROCK)
        assert len(device.published) == events


@pytest.mark.slow
async def test_subscriber_of_the_objects_reads_ages(tmp_path):
    async with Device({"device": "a", "state": str(tmp_path), "broker": {"port": 0}}) as device:
        async with aiomqtt.Client("127.0.0.1", device.port) as client:
            await client.subscribe(LOCAL + "floor/map/objects")
            await device.report_obstacle("r", "rock", 2, 0)
            await until(lambda: device.world.resources("a").reads_ages, "the announcement")
        await until(lambda: not device.node.clients.list_clients(), "the end of the session")
        await device.report_obstacle("r", "rock", 2, 0)
        await until(lambda: not device.world.resources("a").reads_ages, "its withdrawal")
