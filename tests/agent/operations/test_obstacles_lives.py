"""Faults of obstacles that simulated lives have found."""

import asyncio
import shutil
from contextlib import asynccontextmanager

import pytest
from msgspec.structs import replace

from flockmq.testing.local_fleet import _copy_consistently
from tests.agent.operations.one_device import OneDevice
from tests.agent.operations.swarm import merged, swarm
from tests.features.floor_tracker.devices import send, thing

pytestmark = [pytest.mark.virtual_time, pytest.mark.slow]


@pytest.mark.parametrize("is_removed_first", [False, True])
async def test_shortened_lifetime_may_end_while_its_device_is_off(is_removed_first):
    async with swarm("a", "b") as fleet:
        device = fleet.device("a")
        await device.report_obstacle("r", "rock", 1, 1, ttl_s=600)
        if is_removed_first:
            await device.remove_obstacle("r")
        await device.report_obstacle("r", "rock", 2, 1, ttl_s=2)
        await fleet.kill("a")
        await asyncio.sleep(5)
        await fleet._boot("a", fleet._members["a"])
        await asyncio.sleep(5)
        assert [await merged(fleet, each, "obstacles") for each in "ab"] == [[], []]


async def test_shortened_lifetime_may_end_before_its_report_arrives():
    async with swarm("a", "b") as fleet:
        await fleet.device("a").report_obstacle("r", "rock", 1, 1, ttl_s=600)
        await asyncio.sleep(1)
        fleet.cut("a")
        await fleet.device("a").report_obstacle("r", "rock", 2, 1, ttl_s=2)
        await fleet.kill("a")
        await asyncio.sleep(5)
        await fleet._boot("a", fleet._members["a"])
        await fleet.heal()
        await asyncio.sleep(5)
        assert [await merged(fleet, each, "obstacles") for each in "ab"] == [[], []]


@pytest.mark.parametrize("is_removed", [False, True])
async def test_event_of_a_lost_disk_does_not_outrank_that_of_this_start(is_removed):
    lost = OneDevice(incarnation=9)
    await lost.do("obstacle", "r", "report", {"kind": "rock", "x": 1, "y": 0, "ttl_s": 600})
    async with OneDevice(incarnation=2) as device:
        await device.do("obstacle", "r", "report", {"kind": "rock", "x": 2, "y": 0, "ttl_s": 10})
        if is_removed:
            await device.do("obstacle", "r", "remove")
        device.deliver(replace(lost.published[0], rebuild=True))
        for wait_s, places in (2, [] if is_removed else [2]), (10, []):
            await asyncio.sleep(wait_s)
            assert [each.event.x_m for each in device.world.snapshot().obstacles.values()] == places


@asynccontextmanager
async def lost_in_power_cut(fleet, copy):
    """Restart `a` after the block, with a disk that lacks what it has sent within the block."""
    await asyncio.sleep(1)
    _copy_consistently(state := fleet._state("a"), copy)
    yield
    await asyncio.sleep(0.3)
    await fleet.kill("a")
    shutil.rmtree(state)
    shutil.copytree(copy, state)
    await fleet.restart("a")


def shown(fleet):
    return [len(fleet.device(each).world.snapshot().obstacles) for each in "ab"]


@pytest.mark.parametrize("stored_ttls_s", [[600], [600, 8]])
async def test_report_that_was_sent_but_not_stored_sets_the_lifetime(stored_ttls_s, tmp_path):
    async with swarm("a", "b") as fleet:
        for ttl_s in stored_ttls_s:
            await fleet.device("a").report_obstacle("r", "rock", 1, 1, ttl_s=ttl_s)
        async with lost_in_power_cut(fleet, tmp_path / "state"):
            await fleet.device("a").report_obstacle("r", "rock", 2, 1, ttl_s=15)
        await asyncio.sleep(12)
        assert shown(fleet) == [1, 1]
        await asyncio.sleep(5)
        assert shown(fleet) == [0, 0]


async def test_sensor_ends_an_obstacle_that_was_sent_but_not_stored(tmp_path):
    async with swarm("a", "b") as fleet:
        await send(fleet.device("a"), [thing("person", 9, 9, id="stored")])
        async with lost_in_power_cut(fleet, tmp_path / "state"):
            await send(fleet.device("a"), [thing("person", 1, 1, id="lost")])
        assert [*fleet.device("b").world.snapshot().obstacles] == [("a", "lidar-lost")]
        await send(fleet.device("a"), [thing("person", 5, 5, id="new")])
        assert [*fleet.device("b").world.snapshot().obstacles] == [("a", "lidar-new")]
