"""Agents put and remove records, and clear tables."""

import asyncio

import pytest

from flockmq_agent.operations import tables
from flockmq_broker.base.files.journal import PAGE_BYTES
from flockmq_broker.mesh.retained_map import quotas
from flockmq_broker.storage.store.replay import replay
from tests.agent.operations.swarm import send, swarm
from tests.broker.storage.store.state import journals

pytestmark = pytest.mark.virtual_time

CELLS = "flock/v1/home/table/cells/"


async def records(fleet, *names, table="cells"):
    await fleet.agreed()
    return [fleet.device(name).records(table) for name in names]


async def fill(device, number):
    await asyncio.gather(*(device.put_record("cells", str(key), key) for key in range(number)))


@pytest.mark.slow
async def test_record_is_put_replaced_and_removed_at_any_device():
    async with swarm("a", "b") as fleet:
        await send(fleet, "a", "table/cells/3,4/put", '{"depth_m": 4.50}')
        await fleet.device("a").put_record("cells", "Tür", "shut")
        assert await records(fleet, "b") == [{"3,4": {"depth_m": 4.5}, "Tür": "shut"}]
        assert fleet.device("b").node.retained_value(f"{CELLS}3,4") == b'{"depth_m": 4.50}'
        await fleet.device("b").put_record("cells", "3,4", [1, 2])
        await fleet.device("b").remove_record("cells", "Tu\u0308r")
        assert await records(fleet, "a", "b") == [{"3,4": [1, 2]}] * 2


@pytest.mark.slow
async def test_newest_write_wins_after_a_partition_and_a_clear_spares_what_it_has_not_seen():
    async with swarm("a", "b") as fleet:
        a, b = fleet.device("a"), fleet.device("b")
        for key in "seen", "rewritten before", "rewritten after":
            await a.put_record("cells", key, 0)
        await a.put_record("other", "k", 0)
        await fleet.agreed()
        fleet.cut("b")
        for step in (
            lambda: b.put_record("cells", "unseen", 1),
            lambda: b.put_record("cells", "replaced", 1),
            lambda: b.put_record("cells", "removed", 1),
            lambda: b.put_record("cells", "rewritten before", 1),
            lambda: a.clear_table("cells"),
            lambda: b.put_record("cells", "rewritten after", 1),
            lambda: a.put_record("cells", "replaced", 2),
            lambda: a.remove_record("cells", "removed"),
        ):
            await step()
            await asyncio.sleep(0.1)
        await fleet.heal()
        left = {"replaced": 2, "rewritten after": 1, "unseen": 1}
        assert await records(fleet, "a", "b") == [left] * 2
        assert b.records("other") == {"k": 0}


@pytest.mark.slow
async def test_record_expires_everywhere_and_subscribers_are_told():
    async with swarm("a", "b") as fleet:
        await fleet.device("a").put_record("cells", "short", ttl_s=2)
        await fleet.device("a").put_record("cells", "renewed", ttl_s=2)
        await fleet.device("a").put_record("cells", "renewed")
        await fleet.agreed()
        messages = fleet.device("b").messages(f"{CELLS}short")
        assert (await anext(messages)).payload == b'{"ttl_s":2}'
        assert (await asyncio.wait_for(anext(messages), 10)).payload == b""
        await asyncio.sleep(2)
        assert await records(fleet, "a", "b") == [{"renewed": {}}] * 2


async def test_full_tables_refuse_a_record_and_leave_other_retained_values_their_room(monkeypatch):
    monkeypatch.setattr(quotas, "RETAINED_RECORDS_MAX", 3)
    monkeypatch.setattr(quotas, "RETAINED_TOPICS_MAX", 2)
    async with swarm("a") as fleet:
        device = fleet.device("a")
        await fill(device, 3)
        with pytest.raises(ValueError, match=r"tables are full.*; remove records"):
            await device.put_record("other", "k")
        await device.put_record("cells", "0", "longer")
        await device.publish("own/value", "1", qos=1, retain=True)
        assert device.node.retained_value("own/value") == b"1"
        await device.remove_record("cells", "1")
        await device.put_record("other", "k")
        assert device.records("cells") == {"0": "longer", "2": 2}


async def test_clear_returns_once_all_is_stored_and_keeps_a_record_that_is_put_meanwhile():
    async with swarm("a") as fleet:
        device = fleet.device("a")
        await fill(device, 5 * tables.SLICE_RECORDS)
        clearing = asyncio.create_task(device.clear_table("cells"))
        await asyncio.sleep(0)
        assert "0" in device.records("cells"), "the table is cleared in slices"
        await device.put_record("cells", "0", "again")
        await clearing
        await fleet.restart("a")
        assert await records(fleet, "a") == [{"0": "again"}]


@pytest.mark.slow
async def test_bad_page_costs_few_removals_of_an_acknowledged_clear(tmp_path):
    async with swarm("a") as fleet:
        await fill(fleet.device("a"), 400)
        await fleet.device("a").clear_table("cells")
        data = journals(fleet._state("a"))[-1].read_bytes()
    copy = tmp_path / "journal"
    for at in range(0, len(data), PAGE_BYTES):
        copy.write_bytes(data[:at] + bytes(PAGE_BYTES) + data[at + PAGE_BYTES :])
        restored = replay([copy]).changes.retained
        removed = sum("/cells/" in topic and not each.payload for topic, each in restored.items())
        # Without compression, a page touches six slices, and the next one cannot be verified.
        assert 400 - removed <= 7 * tables.SLICE_RECORDS


@pytest.mark.slow
async def test_two_thousand_cells_reach_a_new_board():
    async with swarm("a") as fleet:
        await fill(fleet.device("a"), 2_000)
        await fleet.add_device({"device": "b"})
        assert await records(fleet, "b") == [{str(key): key for key in range(2_000)}]
        world = fleet.device("b").world.snapshot()
        assert world.tables["cells"].size == 2_000


async def test_operation_with_the_retain_flag_leaves_only_its_effect():
    async with swarm("a") as fleet:
        device = fleet.device("a")
        await device.publish("local/flockmq/table/cells/k/put", b"1", qos=1, retain=True)
        assert device.records("cells") == {"k": 1}
        assert not list(device.node.ingress.retained_matching("local/flockmq/table/#"))
