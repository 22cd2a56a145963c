"""A counter's `set`: the newest wins, and additions that no `set` had seen count on top."""

import asyncio

import pytest

from flockmq_agent.contract.limits import COUNTERS_WRITTEN_MAX
from tests.agent.fleet.disks import quiet, replace_disk
from tests.agent.operations.swarm import merged, send, swarm

pytestmark = pytest.mark.virtual_time


async def totals(fleet, names="abc"):
    await fleet.agreed()
    return {await merged(fleet, name, "count/Stock") for name in names}


async def test_resets_at_three_devices_give_the_newest_total():
    async with swarm(*"abc") as fleet:
        await fleet.device("a").add_to_count("Stock", 400)
        assert await totals(fleet) == {400}
        await asyncio.gather(*(send(fleet, name, "count/Stock/set", "0") for name in "abc"))
        assert await totals(fleet) == {0}


@pytest.mark.slow
async def test_total_below_zero_outlasts_a_restart():
    async with swarm(*"ab") as fleet:
        await fleet.device("b").add_to_count("Stock", 400)
        await fleet.agreed()
        await fleet.device("a").set_count("Stock", -3)
        await fleet.restart("a")
        await fleet.device("a").add_to_count("Stock", 1)
        assert await totals(fleet, "ab") == {-2}


@pytest.mark.slow
async def test_additions_that_no_reset_had_seen_count_on_top():
    async with swarm(*"abc") as fleet:
        a, b, c = map(fleet.device, "abc")
        await c.set_count("Stock", 100)
        assert await totals(fleet) == {100}
        for name in "bc":
            fleet.cut(name)
        await b.add_to_count("Stock", 1)
        await b.set_count("Stock", 50)
        await b.add_to_count("Stock", 2)
        await c.add_to_count("Stock", -4)
        await asyncio.sleep(1)
        await a.set_count("Stock", 20)
        await fleet.heal()
        assert await totals(fleet) == {20 + 2 - 4}


@pytest.mark.slow
async def test_reset_outlives_the_disk_of_its_device():
    async with swarm(*"abc") as fleet:
        await fleet.device("b").add_to_count("Stock", 400)
        await fleet.agreed()
        await fleet.device("a").set_count("Stock", 10)
        await fleet.agreed()
        await replace_disk(fleet, "a")
        await fleet.device("a").add_to_count("Stock", 1)
        await fleet.heal()
        await quiet()
        await fleet.add_device({"device": "d"})
        assert await totals(fleet, "abcd") == {11}


@pytest.mark.long
async def test_counter_at_zero_gives_up_its_place():
    async with swarm("a") as fleet:
        device = fleet.device("a")
        for number in range(COUNTERS_WRITTEN_MAX):
            await device.add_to_count(f"order-{number}", 1)
        with pytest.raises(ValueError, match=r"200 counters.*set an unused one to 0"):
            await device.add_to_count("more", 1)
        await device.set_count("order-0", 0)
        for number in range(2 * COUNTERS_WRITTEN_MAX):
            await device.add_to_count(f"more-{number}", 1)
            await device.add_to_count(f"more-{number}", -1)
        await device.add_to_count("more-0", 5)
        counts = device.world.snapshot().counts
        assert (counts["more-0"], sum(counts.values())) == (5, COUNTERS_WRITTEN_MAX + 4)
        assert len(counts) <= COUNTERS_WRITTEN_MAX + 1
