"""Faults of agents' obstacles that simulated lives have found."""

import asyncio

import pytest
from msgspec.structs import replace

from tests.agent.fleet.operations.one_device import OneDevice
from tests.agent.fleet.operations.swarm import merged, swarm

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
