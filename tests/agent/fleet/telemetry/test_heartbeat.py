"""How often a device sends its heartbeat."""

import asyncio
import time

import pytest

from flockmq import Device
from flockmq.testing import LocalFleet, until
from flockmq_agent.contract.messages import Resources
from flockmq_agent.fleet.telemetry.heartbeat import HeartbeatPublisher
from flockmq_agent.world.reducer import World
from tests.agent.world.world_inputs import SITE, clock, delivered

pytestmark = pytest.mark.virtual_time


@pytest.fixture
def heartbeats(tmp_path, monkeypatch):
    async def count(others, *, releases=()):
        """Return how many heartbeats a device sends in 12 s beside `others` live devices."""
        world, topics, now_ns = World(SITE, "a"), [], time.monotonic_ns()
        for number in range(others):
            world.liveness.heartbeat(f"d{number}", 1, now_ns)
        for number, release in enumerate(releases):
            topic = f"flock/v1/{SITE}/resources/d{number}"
            world.apply(
                delivered(
                    f"d{number}", clock(), topic, Resources(0, 0, 0, None, 0, release=release)
                ),
                now_ns,
            )
        device = Device({"device": "a", "site": SITE, "state": str(tmp_path)})
        local_device = device._context.local_device
        monkeypatch.setattr(local_device, "publish", lambda topic, _: topics.append(topic))
        publisher = HeartbeatPublisher(local_device, world)
        for second in range(12):
            publisher.on_second(uptime_s=second, links=1)
        await device.stop()
        return topics.count(f"flock/v1/{SITE}/heartbeat/a")

    return count


@pytest.mark.parametrize(("others", "expected"), [(15, 12), (16, 6), (49, 4), (500, 4)])
async def test_heartbeats_are_rarer_in_a_large_fleet(heartbeats, others, expected):
    assert await heartbeats(others) == expected


@pytest.mark.virtual_time
async def test_heartbeats_reach_the_world_of_another_device():
    async with LocalFleet() as fleet:
        await fleet.add_device({"device": "a", "site": SITE})
        receiver = await fleet.add_device({"device": "b", "site": SITE})
        await until(lambda: "a" in receiver.world.snapshot().peers, "the first heartbeat")
        await asyncio.sleep(10)
        assert receiver.world.snapshot().states(time.monotonic_ns())["a"] == "up"
