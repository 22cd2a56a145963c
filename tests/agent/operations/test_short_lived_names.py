"""The last of many short-lived names works like the first."""

import asyncio

import pytest

from flockmq_agent.operations import counters
from flockmq_agent.world.state import store
from tests.agent.operations.swarm import LOCAL, merged, send, swarm

pytestmark = [pytest.mark.virtual_time, pytest.mark.slow]


@pytest.fixture(autouse=True)
def few_counters(monkeypatch):
    monkeypatch.setattr(counters, "COUNTERS_WRITTEN_MAX", 10)
    monkeypatch.setattr(counters, "CONTRIBUTIONS_MAX", 25)


@pytest.mark.long
@pytest.mark.parametrize(
    "steps",
    [
        [("a", "add", 2), ("a", "add", -2)],
        [("a", "add", 2), ("b", "add", -2)],
        [("a", "add", 2), ("bcd", "add", -2)],
        [("a", "set", 2), ("bcd", "add", -2)],
        [("a", "set", 2), ("b", "set", 0)],
        [("bcd", "add", 2), ("a", "set", 0)],
    ],
    ids=str,
)
async def test_counter_at_zero_gives_up_its_place_whoever_has_written_it(steps, monkeypatch):
    monkeypatch.setattr("flockmq_agent.operations.settled_counters.SETTLED_S", 2)
    rule = {"name": "open", "when": "count/+", "above": 1}
    async with swarm(*"abcd", rule=[rule]) as fleet:
        totals = {}

        def note(batch):
            for each in batch:
                if each.retained:
                    totals.setdefault(each.topic, []).append(int(each.payload))

        fleet.device("d").node.subscribe(note, prefixes=(LOCAL + "count/",))
        for number in range(50):
            for devices, verb, amount in steps:
                await send(
                    fleet,
                    devices[number % len(devices)],
                    f"count/Order {number}/{verb}",
                    str(amount),
                )
                await asyncio.sleep(0.2)
        assert list(totals.values()) == [[2, 0]] * 50
        world = fleet.device("d").world.snapshot()
        assert len(world.alerts) <= len(world.counts) <= 40
        assert not fleet.device("d").node.ingress.retained_matching(LOCAL + "count/+")
        await send(fleet, "b", "count/Order 0/add", "7")
        assert await merged(fleet, "a", "count/Order 0") == 7


@pytest.mark.long_cases
@pytest.mark.parametrize(("verb", "device"), [("set", "b"), ("add", "b"), ("set", "c")])
async def test_giving_up_a_counter_loses_nothing_from_beyond_a_partition(verb, device):
    async with swarm(*"abc") as fleet:
        await send(fleet, "a", "count/stock/add", "2")
        await send(fleet, "b", "count/stock/add", "-2")
        await fleet.agreed()
        fleet.cut(device)
        await asyncio.sleep(10)
        await send(fleet, device, f"count/stock/{verb}", "30")
        for number in range(30):
            await send(fleet, "a", f"count/order-{number}/set", "0")
            await asyncio.sleep(0.2)
        await fleet.heal()
        await asyncio.sleep(3)
        assert [await merged(fleet, each, "count/stock") for each in "abc"] == [30] * 3


@pytest.mark.long
@pytest.mark.parametrize(
    ("other", "verb", "amount", "total"),
    [("a", "add", -1, -1), ("b", "add", -1, -1), ("b", "set", 30, 29)],
)
async def test_counter_that_is_zero_only_within_a_partition_is_not_reset(
    other, verb, amount, total
):
    async with swarm(*"abc") as fleet:
        await send(fleet, "a", "count/stock/add", "1")
        await asyncio.sleep(35)
        fleet.cut(other)
        await send(fleet, other, f"count/stock/{verb}", str(amount))
        await send(fleet, "c", "count/stock/add", "-1")
        for number in range(24):
            for device in "abc":
                await send(fleet, device, f"count/{device}-{number}/add", "0")
            await asyncio.sleep(0.1 if number < 14 else 4)
        await fleet.heal()
        await asyncio.sleep(3)
        assert [await merged(fleet, each, "count/stock") for each in "abc"] == [total] * 3


@pytest.mark.long
@pytest.mark.parametrize("remover", "ab")
async def test_finished_sets_give_up_their_places_at_once(remover):
    async with swarm("a", "b") as fleet:
        for batch in range(12):
            for device, verb in ("a", "add"), (remover, "remove"):
                for number in range(20):
                    await send(fleet, device, f"set/Order {batch}.{number}/{verb}", "gauze")
                await asyncio.sleep(0.05)
        await send(fleet, "a", "set/Last/add", "saline")
        assert await merged(fleet, "b", "set/+") == ["saline"]


async def test_removed_obstacles_displace_no_present_one_from_a_full_world(monkeypatch):
    monkeypatch.setattr(store, "OBSTACLES_MAX", 3)
    async with swarm("a") as fleet:
        for name, ttl_s, is_removed in (
            ("1", 60, True),
            ("2", 60, True),
            ("3", 60, True),
            ("1", 60, False),
            ("4", 2, False),
        ):
            await send(
                fleet,
                "a",
                f"obstacle/{name}/report",
                {"kind": "person", "x": 1, "y": 0, "ttl_s": ttl_s},
            )
            if is_removed:
                await send(fleet, "a", f"obstacle/{name}/remove")
        assert [each["id"] for each in await merged(fleet, "a", "obstacles")] == ["1", "4"]


async def test_merged_values_of_the_fleet_do_not_count_as_those_of_one_writer(monkeypatch):
    monkeypatch.setattr(
        "flockmq_broker.mesh.retained_map.quotas.RETAINED_WRITER_OWN_TOPICS_MAX", 30
    )
    async with swarm("a", "b") as fleet:
        for number in range(40):
            await send(fleet, "ab"[number % 2], f"set/order-{number}/add", "gauze")
        await asyncio.sleep(1)
        assert len(fleet.device("a").node.ingress.retained_matching(LOCAL + "set/+")) == 40
