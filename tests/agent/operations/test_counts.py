"""An agent adds to a counter, and every device has the exact total."""

import asyncio

import pytest

from flockmq.features.hourly_counts.part import HourlyCountsPart
from flockmq.testing import LocalFleet
from flockmq_agent.contract.limits import COUNT_MAX, COUNTERS_WRITTEN_MAX, OPERATION_IDS_MAX
from flockmq_agent.contract.messages import encode
from flockmq_agent.operations.counters import STARTS_LISTED_ALONE
from flockmq_agent.world.crdt.contributions import Contribution
from flockmq_agent.world.kinds.counters import to_count
from flockmq_agent.world.state.writer_quotas import CLASS_QUOTAS
from flockmq_broker.base.errors import Refused
from tests.agent.fleet.disks import quiet, replace_disk
from tests.agent.operations.swarm import merged, problems, send, swarm

pytestmark = pytest.mark.virtual_time


@pytest.mark.slow
async def test_five_rocks_a_restart_and_one_more_are_six():
    async with swarm("a", "b") as fleet:
        assert await merged(fleet, "a", "count/rocks") == 0
        for _ in range(5):
            await send(fleet, "b", "count/rocks/add", "1")
        await fleet.restart("b")
        await fleet.device("b").add_to_count("rocks")
        assert await merged(fleet, "a", "count/rocks") == 6


@pytest.mark.slow
async def test_both_sides_of_a_split_count_and_a_kill_loses_nothing():
    async with swarm("a", "b") as fleet:
        fleet.cut("b")
        await fleet.device("a").add_to_count("rocks", 10)
        await fleet.device("b").add_to_count("rocks", -3)
        await fleet.restart("b")
        assert await merged(fleet, "b", "count/rocks") == -3
        await fleet.heal()
        assert [await merged(fleet, each, "count/rocks") for each in "ab"] == [7, 7]


async def test_operations_of_one_turn_apply_in_their_order():
    async with swarm("a") as fleet:
        for verb, number in ("add", 20), ("add", 1), ("set", 30), ("add", 1):
            fleet.device("a").node.publish_nowait(f"local/flockmq/count/rocks/{verb}", number)
        assert await merged(fleet, "a", "count/rocks") == 31


@pytest.mark.slow
async def test_addition_right_after_the_start_builds_on_the_stored_contribution():
    async with swarm("a") as fleet:
        await fleet.device("a").add_to_count("rocks", 5)
        for add in (
            lambda a: a.add_to_count("rocks"),
            lambda a: a.publish("local/flockmq/count/rocks/add", 1),
        ):
            await fleet.kill("a")
            await fleet._boot("a", fleet._members["a"])
            await add(fleet.device("a"))
        await fleet.restart("a")
        assert await merged(fleet, "a", "count/rocks") == 7


@pytest.mark.slow
async def test_repetition_with_an_id_counts_once_also_after_a_kill():
    async with swarm("a") as fleet:
        for _ in range(2):
            await send(fleet, "a", "count/rocks/add", {"amount": 5, "id": "x"})
            await send(fleet, "a", "count/rocks/add", {"amount": 5, "id": "x"})
            await fleet.restart("a")
        await send(fleet, "a", "count/rocks/add", {"amount": 1, "id": "y"})
        await send(fleet, "a", "count/pits/add", {"amount": 1, "id": "x"})
        assert await merged(fleet, "a", "count/rocks") == 6
        assert await merged(fleet, "a", "count/pits") == 1


@pytest.mark.long
async def test_only_the_latest_ids_are_remembered():
    async with swarm("a") as fleet:
        for number in range(OPERATION_IDS_MAX + 1):
            await send(fleet, "a", "count/rocks/add", {"amount": 1, "id": number})
        await fleet.restart("a")
        assert len(fleet.device("a").node.stored_values.restored("operation ")) == OPERATION_IDS_MAX
        for number in 1, 0:
            await send(fleet, "a", "count/rocks/add", {"amount": 1, "id": number})
        assert await merged(fleet, "a", "count/rocks") == OPERATION_IDS_MAX + 2


async def test_addition_that_a_full_mesh_refuses_has_no_effect_and_is_tried_again(monkeypatch):
    async with swarm("a") as fleet:
        device = fleet.device("a")

        def refuse(*_, **__):
            raise Refused("full")

        monkeypatch.setattr(device.node.effects, "publish", refuse)
        with pytest.raises(Refused):
            await send(fleet, "a", "count/rocks/add", {"amount": 1, "id": "x"})
        asyncio.get_running_loop().call_later(2, monkeypatch.undo)
        await device.add_to_count("rocks", 10)
        await send(fleet, "a", "count/rocks/add", {"amount": 1, "id": "x"})
        assert await merged(fleet, "a", "count/rocks") == 11


@pytest.mark.slow
async def test_replaced_disk_loses_no_addition():
    async with swarm("a", "b") as fleet:
        await fleet.device("a").add_to_count("rocks", 5)
        await fleet.agreed()
        await replace_disk(fleet, "a")
        await fleet.device("a").add_to_count("rocks")
        await fleet.heal()
        await quiet()
        assert [await merged(fleet, each, "count/rocks") for each in "ab"] == [6, 6]


@pytest.mark.slow
async def test_wrong_operation_changes_nothing_and_is_a_problem_on_every_device():
    async with swarm("a", "b") as fleet:
        await send(fleet, "a", "count/rocks/add", "2")
        with pytest.raises(ValueError, match="'one' is refused"):
            await send(fleet, "a", "count/rocks/add", "one")
        await asyncio.sleep(7)
        assert await merged(fleet, "b", "count/rocks") == 2
        (problem,) = problems(fleet, "b")
        assert problem.startswith(
            "a: an operation on local/flockmq/count/rocks/add was refused: 'one'"
        )
        assert "publish a number such as 1 or -3" in problem


@pytest.mark.slow
async def test_counters_are_limited_and_a_deleted_one_makes_room():
    async with swarm("a") as fleet:
        device = fleet.device("a")
        with pytest.raises(ValueError, match="flockmq itself counts obstacles"):
            await device.add_to_count("obstacles")
        for number in range(COUNTERS_WRITTEN_MAX):
            await device.add_to_count(f"c{number}")
        await fleet.restart("a")
        device = fleet.device("a")
        await device.add_to_count("c1")
        with pytest.raises(ValueError, match="200 counters"):
            await device.add_to_count("more")
        await device.publish("flock/v1/home/count/a/c1", b"")
        await device.add_to_count("more")
        assert len(device.world.snapshot().counts) == COUNTERS_WRITTEN_MAX
        assert await merged(fleet, "a", "count/c1") == 0


async def test_all_counters_of_a_device_fit_its_quota_after_many_starts_without_a_link():
    async with swarm("a") as fleet:
        device = fleet.device("a")
        first, large = device.node.clock(), COUNT_MAX // STARTS_LISTED_ALONE
        starts = {first + each: (large, large - 1) for each in range(STARTS_LISTED_ALONE)}
        payload = encode(to_count(Contribution(starts=starts), first, device.node.incarnation))
    quota = CLASS_QUOTAS["count"]
    assert COUNTERS_WRITTEN_MAX * quota.cost(payload) <= quota.safe_bytes


@pytest.mark.slow
async def test_addition_to_a_contribution_that_the_world_has_evicted_keeps_the_contribution(
    monkeypatch,
):
    monkeypatch.setitem(CLASS_QUOTAS, "count", CLASS_QUOTAS["count"]._replace(bytes_max=512 * 1024))
    async with swarm("a") as fleet:
        await fleet.device("a").add_to_count("rocks", 5)
        await fleet.restart("a")
        device = fleet.device("a")
        for number in range(300):
            await device.publish(f"flock/v1/home/count/a/raw{number}", {"replicas": {"1": [1, 0]}})
        assert "rocks" not in device.world.snapshot().counts
        for number in range(200, 300):
            await device.publish(f"flock/v1/home/count/a/raw{number}", b"")
        await device.add_to_count("rocks")
        assert await merged(fleet, "a", "count/rocks") == 6


async def test_additions_of_agents_count_once_in_the_hourly_count(monkeypatch):
    taken = []
    monkeypatch.setattr(HourlyCountsPart, "_take", lambda _, *counted: taken.append(counted))
    async with swarm("a", hourly=[{"name": "found", "count": "count/rocks"}]) as fleet:
        for _ in range(2):
            await send(fleet, "a", "count/rocks/add", {"amount": 5, "id": "x"})
        await asyncio.sleep(2)
        assert taken == [("found", 5)]
        assert await merged(fleet, "a", "count/rocks") == 5


async def test_node_without_an_agent_says_that_it_takes_no_operations(caplog):
    async with LocalFleet("a") as fleet:
        with pytest.raises(ValueError, match="no agent"):
            await fleet["a"].publish("local/flockmq/count/rocks/add", "1")
    assert "has no effect, since this node has no agent" in caplog.text
