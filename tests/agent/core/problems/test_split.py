"""Devices that fall silent at the same moment are one problem: a split network."""

import asyncio

import pytest

from flockmq.testing import LocalFleet

pytestmark = pytest.mark.virtual_time

SETTLED_S = 15


async def add_devices(fleet):
    for name in "abcd":
        await fleet.add_device({"device": name})
    await asyncio.sleep(SETTLED_S)


def problems(fleet, name):
    return fleet.device(name).report()["problems"]


@pytest.mark.long
async def test_both_sides_call_a_split_a_split_until_it_heals():
    async with LocalFleet() as fleet:
        await add_devices(fleet)
        fleet.cut("c", "d")
        await asyncio.sleep(SETTLED_S)
        for name, others in (("a", "c, d"), ("d", "a, b")):
            (found,) = problems(fleet, name)
            assert found["what"] == "the network seems split: 2 devices are out of reach"
            assert found["why"] == f"these devices stopped responding at the same time: {others}"
        await fleet.heal()
        await asyncio.sleep(SETTLED_S)
        assert not problems(fleet, "a")


@pytest.mark.slow
async def test_devices_that_fail_one_after_the_other_are_no_split():
    async with LocalFleet() as fleet:
        await add_devices(fleet)
        for name in "cd":
            await fleet.kill(name)
            await asyncio.sleep(SETTLED_S)
        found = [(each["device"], each["what"]) for each in problems(fleet, "a")]
        assert found == [("c", "is lost"), ("d", "is lost")]
