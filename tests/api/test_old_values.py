"""How a program or a client can tell that what it knows of other devices is old."""

import asyncio
import time
from types import SimpleNamespace

import pytest

from flockmq.testing import LocalFleet
from tests.broker.server.clients.client5 import client5


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_age_of_others_grows_without_a_link_although_own_messages_go_on():
    async with LocalFleet() as fleet:
        robot = await fleet.add_device({"device": "robot"})

        def age_s(*device):
            age_ns = robot.world.snapshot().age_of_others_ns(time.monotonic_ns(), *device)
            return age_ns and age_ns / 1e9

        await asyncio.sleep(2)
        assert age_s() is None
        for name in ("near", "far"):
            await fleet.add_device({"device": name})
        await asyncio.sleep(2)
        fleet.cut("far")
        await asyncio.sleep(10)
        assert age_s() == age_s("near") < 1.1
        assert 10 <= age_s("far") < 11.1
        fleet.cut("robot")
        await asyncio.sleep(30)
        assert 30 <= age_s() < 31.1
        assert robot.world.snapshot().age_ns(time.monotonic_ns()) < 1.1e9
        assert age_s("robot") is age_s("unknown") is None


async def test_new_subscriber_gets_a_reading_marked_as_retained_and_with_its_time():
    topic = "flock/v1/home/sensor/hall/door"
    async with LocalFleet() as fleet:
        hall = await fleet.add_device({"device": "hall"})
        await hall.publish(topic, {"open": False})
        async with client5(SimpleNamespace(broker=hall)) as late:
            await late.subscribe((topic, 0))
            flags, _, _, _, values = await late.publish()
        at_ms = hall.world.reading("hall", "door").clock >> 16
        assert (flags & 1, values) == (1, [(0x26, str(at_ms))])
