"""An agent reports, moves and removes obstacles."""

import asyncio
import time

import pytest
from msgspec.structs import replace

from flockmq import Observation
from flockmq.testing import LocalFleet
from flockmq_agent.contract.limits import REPORTED_OBSTACLES_MAX
from flockmq_agent.core.interfaces.sensor import Sighting
from flockmq_agent.core.parts.events import CountEvent
from flockmq_agent.operations.part import OperationsPart
from flockmq_agent.world.kinds.counters import OBSTACLES_COUNT
from flockmq_agent.world.kinds.registry import message_for
from tests.agent.operations.one_device import OneDevice
from tests.agent.operations.swarm import merged, send, swarm
from tests.agent.world.world_inputs import WALL_MS, obstacle

pytestmark = pytest.mark.virtual_time


async def places(fleet, name):
    return {each["id"]: each["x_m"] for each in await merged(fleet, name, "obstacles")}


@pytest.mark.slow
async def test_obstacle_is_reported_moved_and_removed():
    async with swarm("a", "b", floor={"frame": "yard"}) as fleet:
        await send(fleet, "a", "obstacle/r/report", {"kind": "rock", "x": 3, "y": 1})
        assert await merged(fleet, "b", "obstacles") == [
            {"device": "a", "id": "r", "kind": "rock", "x_m": 3, "y_m": 1, "frame": "yard"}
        ]
        await fleet.device("a").report_obstacle("r", "rock", 3.1, 1)
        assert await places(fleet, "b") == {"r": 3.1}
        with pytest.raises(ValueError, match="reported by a, not by this device"):
            await fleet.device("b").remove_obstacle("r")
        for _ in range(2):
            await send(fleet, "a", "obstacle/r/remove")
        assert await places(fleet, "b") == {}
        await fleet.device("a").report_obstacle("r", "rock", 5, 1)
        assert await places(fleet, "b") == {"r": 5}


@pytest.mark.slow
@pytest.mark.parametrize("restarts", [False, True])
async def test_obstacle_ends_with_its_newest_lifetime(restarts):
    async with swarm("a", "b") as fleet:
        for name, ttl_s in ("short", 2), ("long", 2), ("long", 600), ("cut", 600), ("cut", 2):
            await fleet.device("a").report_obstacle(name, "rock", 1, 1, ttl_s=ttl_s)
        if restarts:
            await fleet.restart("a")
        assert len(await places(fleet, "b")) == 3
        await asyncio.sleep(3)
        await fleet.add_device({"device": "c"})
        assert [await places(fleet, each) for each in "abc"] == [{"long": 1}] * 3


class Eye:
    ttl_ms = 10_000

    async def observations(self):
        while True:
            yield Observation(time.monotonic_ns(), None, (Sighting("cat", "cat", "", 1),))
            await asyncio.sleep(0.5)


@pytest.mark.slow
async def test_obstacles_survive_a_kill_beside_a_sensor_and_cannot_replace_its_own():
    async with LocalFleet() as fleet:
        await fleet.add_device({"device": "a"}, sensor=Eye())
        for each in "stays", "goes", "gone":
            await fleet.device("a").report_obstacle(each, "rock", 1, 1)
        await fleet.device("a").remove_obstacle("gone")
        await fleet.kill("a")
        await fleet._boot("a", fleet._members["a"])
        await fleet.device("a").remove_obstacle("goes")
        await asyncio.sleep(2)
        await fleet.add_device({"device": "b"})
        assert [await places(fleet, each) for each in "ab"] == [{"cat": None, "stays": 1}] * 2
        with pytest.raises(ValueError, match="in use by a sensor"):
            await fleet.device("a").remove_obstacle("cat")


async def test_program_on_another_device_changes_only_its_own_obstacles():
    async with swarm("a") as fleet:
        perform = fleet.device("a")._parts.require(OperationsPart).perform
        await fleet.device("a").report_obstacle("r", "rock", 1, 1)
        with pytest.raises(ValueError, match="reported by a"):
            await perform(message_for("obstacle", "r", "remove"), "laptop")
        await perform(
            message_for("obstacle", "s", "report", {"kind": "k", "x": 2, "y": 0}), "laptop"
        )
        await perform(message_for("obstacle", "s", "remove"), "laptop")
        assert await places(fleet, "a") == {"r": 1}


@pytest.mark.slow
async def test_obstacles_are_limited_until_their_lifetimes_end():
    async with swarm("a") as fleet:
        device = fleet.device("a")
        for number in range(REPORTED_OBSTACLES_MAX):
            await device.report_obstacle(f"r{number}", "rock", number, 1, ttl_s=5)
        with pytest.raises(ValueError, match="512 obstacles"):
            await device.report_obstacle("more", "rock", 1, 1)
        await device.report_obstacle("r0", "rock", 7, 1)
        await asyncio.sleep(7)
        await device.report_obstacle("more", "rock", 1, 1)
        assert await places(fleet, "a") == {"more": 1, "r0": 7}


async def report(device, name="r", **more):
    await device.do("obstacle", name, "report", {"kind": "rock", "x": 1, "y": 2, **more})
    return device.newest


async def test_events_have_rising_versions_and_only_a_new_obstacle_is_counted():
    device = OneDevice()
    first, moved = await report(device), await report(device, frame="yard")
    assert (first.frame, moved.frame, moved.distance_m, moved.at_ms) == ("map", "yard", 0, WALL_MS)
    assert len(device.events) == 1
    await device.do("obstacle", "r", "remove")
    removal, again = device.newest, await report(device)
    restarted = await report(OneDevice(incarnation=2))
    assert first.version < moved.version < removal.version < again.version < restarted.version
    assert device.events == [CountEvent([(OBSTACLES_COUNT, 1)])] * 2


@pytest.mark.parametrize("order", [None, 1, -1], ids=["running", "restarted", "newest first"])
async def test_shortened_lifetime_ends_with_a_removal_that_outlasts_the_longer_one(order):
    device = OneDevice()
    await report(device, ttl_s=60)
    await report(device, ttl_s=5)
    await asyncio.sleep(3)
    if order is not None:
        stored, device = device.published[::order], OneDevice(incarnation=2)
        for message in stored:
            device.deliver(replace(message, rebuild=True))
    device.published.clear()
    async with device:
        await asyncio.sleep(1.5)
        assert not device.published
        await asyncio.sleep(2)
        assert (device.newest.state, len(device.published)) == ("gone", 1)
        assert 53_500 <= device.newest.ttl_ms <= 55_001
        await asyncio.sleep(3)
    assert len(device.published) == 1


@pytest.mark.parametrize("changes", [{}, {"rebuild": True, "origin": "b"}])
async def test_only_stored_events_of_the_device_itself_are_taken_over(changes):
    before, device = OneDevice(), OneDevice()
    await report(before)
    device.deliver(replace(before.published[0], **changes))
    with pytest.raises(ValueError, match="not by this device"):
        await device.do("obstacle", "r", "remove")


async def test_stored_event_that_has_expired_is_not_taken_over():
    before, device = OneDevice(), OneDevice()
    await report(before, ttl_s=1)
    await asyncio.sleep(2)
    device.world.expire_until(time.monotonic_ns())
    device.deliver(replace(before.published[0], rebuild=True))
    await device.do("obstacle", "r", "remove")
    assert before.published[0].topic not in [message.topic for message in device.published]


async def test_id_of_a_sensor_is_refused_until_its_obstacle_has_gone():
    device = OneDevice()
    device.deliver(replace(obstacle("a", "r", version=2**40), published_ns=0, rebuild=True))
    with pytest.raises(ValueError, match="in use by a sensor"):
        await report(device)
    device.deliver(replace(obstacle("a", "r", version=2**41, state="gone"), published_ns=0))
    assert (await report(device)).version > 2**41


async def test_full_table_takes_only_known_obstacles_until_a_lifetime_ends(monkeypatch):
    monkeypatch.setattr("flockmq_agent.operations.obstacles.REPORTED_OBSTACLES_MAX", 1)
    async with OneDevice() as device:
        for _ in range(2):
            await report(device, ttl_s=2)
        with pytest.raises(ValueError, match="has 1 obstacles"):
            await report(device, "more")
        await asyncio.sleep(3.5)
        await report(device, "more")
    assert len(device.published) == 3


async def test_obstacle_is_repeated_with_the_rest_of_its_lifetime_when_the_clock_is_set():
    async with OneDevice() as device:
        first = await report(device, ttl_s=600)
        await asyncio.sleep(10)
        assert len(device.published) == 1
        device.wall_ms += 3 * 86_400_000
        await asyncio.sleep(10)
        assert len(device.published) == 2
        assert (device.newest.version, device.newest.x_m) == (first.version + 1, 1)
        assert 588_000 <= device.newest.ttl_ms <= 590_000
