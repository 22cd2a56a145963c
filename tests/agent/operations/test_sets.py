"""An agent adds and removes elements, and every device has the same set."""

import asyncio
import json

import pytest

from flockmq_agent.contract.limits import TASKS_MAX
from flockmq_agent.operations import sets
from flockmq_agent.world.crdt.orset import OrSet
from flockmq_agent.world.kinds.sets import Sets
from tests.agent.fleet.disks import copy_disk, quiet, replace_disk
from tests.agent.operations.one_device import OneDevice
from tests.agent.operations.swarm import merged, send, swarm
from tests.agent.world.world_inputs import deletion, tasks

pytestmark = pytest.mark.virtual_time


async def everywhere(fleet, names="ab"):
    first, *others = [await merged(fleet, each, "set/tasks") for each in names]
    assert all(each == first for each in others)
    return first


@pytest.mark.slow
async def test_element_that_one_device_adds_another_removes():
    async with swarm("a", "b") as fleet:
        assert await everywhere(fleet) == []
        await send(fleet, "a", "set/tasks/add", "fetch pallet 7")
        await fleet.device("a").add_to_set("tasks", "dig")
        assert await everywhere(fleet) == ["dig", "fetch pallet 7"]
        await send(fleet, "b", "set/tasks/remove", "dig")
        await fleet.device("b").remove_from_set("tasks", "never added")
        assert await everywhere(fleet) == ["fetch pallet 7"]


@pytest.mark.slow
async def test_addition_beats_a_removal_that_had_not_seen_it():
    async with swarm("a", "b") as fleet:
        for each in "dig", "fetch":
            await fleet.device("a").add_to_set("tasks", each)
        await fleet.agreed()
        fleet.cut("b")
        await fleet.device("a").add_to_set("tasks", "dig")
        for each in "dig", "fetch":
            await fleet.device("b").remove_from_set("tasks", each)
        await fleet.restart("b")
        assert await merged(fleet, "b", "set/tasks") == []
        await fleet.heal()
        assert await everywhere(fleet) == ["dig"]


async def test_operations_of_one_turn_apply_in_their_order_and_survive_a_kill():
    async with swarm("a") as fleet:
        node = fleet.device("a").node
        for verb, element in ("add", "x"), ("add", "y"), ("remove", "x"), ("add", "z"):
            node.publish_nowait(f"local/flockmq/set/tasks/{verb}", element)
        await node.committed()
        await fleet.kill("a")
        await fleet._boot("a", fleet._members["a"])
        await fleet.device("a").remove_from_set("tasks", "z")
        await fleet.restart("a")
        assert await merged(fleet, "a", "set/tasks") == ["y"]


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize("is_restored", [False, True])
async def test_lost_disk_undoes_neither_additions_nor_removals(tmp_path, is_restored):
    async with swarm("a", "b") as fleet:
        await fleet.device("b").add_to_set("tasks", "done")
        await fleet.device("a").add_to_set("tasks", "old")
        await fleet.agreed()
        await copy_disk(fleet, "a", tmp_path / "image")
        await fleet.device("a").add_to_set("tasks", "later")
        await fleet.device("a").remove_from_set("tasks", "done")
        await fleet.agreed()
        await replace_disk(fleet, "a", tmp_path / "image" if is_restored else None)
        await fleet.device("a").add_to_set("tasks", "new")
        await fleet.heal()
        await quiet()
        await fleet.add_device({"device": "c"})
        assert await everywhere(fleet, "abc") == ["later", "new", "old"]


@pytest.mark.slow
async def test_raw_replica_of_a_program_merges_with_operations_and_may_be_replaced():
    async with swarm("a", "b") as fleet:
        topic = "flock/v1/home/task/b/tasks"
        raw = {"elements": {"raw": [["b:3", 1]], "done": [["b:3", 2]]}, "context": {"b:3": 2}}
        await fleet.device("b").publish(topic, raw)
        await fleet.agreed()
        await fleet.device("a").add_to_set("tasks", "dig")
        assert await everywhere(fleet) == ["dig", "done", "raw"]
        await fleet.device("b").publish(topic, {"elements": {}, "context": {}})
        assert await everywhere(fleet) == ["dig"]


@pytest.mark.long
async def test_set_that_two_sides_have_overfilled_refuses_additions_but_no_removal():
    async with swarm("a", "b") as fleet:
        fleet.cut("b")
        for name in "ab":
            for number in range(TASKS_MAX // 2 + 1):
                await fleet.device(name).add_to_set("tasks", f"{name}{number}")
        await fleet.heal()
        with pytest.raises(ValueError, match="514 elements, and the limit is 512"):
            await fleet.device("a").add_to_set("tasks", "more")
        for name in "abb":
            await fleet.device(name).remove_from_set(
                "tasks", (await everywhere(fleet))[0 if name == "a" else -1]
            )
        await fleet.agreed()
        await fleet.device("a").add_to_set("tasks", "more")
        assert len(await everywhere(fleet)) == TASKS_MAX
        replica = json.loads(fleet.device("a").node.retained_value("flock/v1/home/task/a/tasks"))
        assert "b0" not in replica["elements"]


@pytest.mark.slow
async def test_sets_beyond_the_quota_are_refused_before_a_world_evicts_one():
    async with swarm("a") as fleet:
        device = fleet.device("a")
        for number in range(84):
            await device.add_to_set(f"s{number}", "x")
        with pytest.raises(ValueError, match="84 sets fill its quota"):
            await device.add_to_set("more", "x")
        await device.publish("flock/v1/home/task/a/s0", b"")
        await device.add_to_set("more", "x")
        assert len(device.world.snapshot().sets) == 84
        assert not device.world.statistics().evicted


def add_now(device, element, name="patrol"):
    device.on_message(f"local/flockmq/set/{name}/add", element.encode())


async def test_replica_keeps_removals_of_one_turn_and_leaves_out_what_it_has_not_touched():
    device = OneDevice()
    for writer, element in ("b", "done"), ("c", "open"):
        device.deliver(tasks(writer, OrSet().add(f"{writer}:1", element)))
    device.on_message("local/flockmq/set/patrol/remove", b"done")
    add_now(device, "first")
    assert device.newest.context["b:1"] == 1, "the removal is still in the replica"
    device.deliver(device.published[0])
    add_now(device, "second")
    await asyncio.sleep(0)
    assert device.world.store.merges["task"].joined("patrol").value == {"open", "first", "second"}
    assert set(device.newest.elements) == {"first", "second"}
    device.deliver(deletion(device.published[-1], at=10**6))
    add_now(device, "third")
    assert set(device.newest.elements) == {"third"}


async def test_device_can_remove_its_own_element_however_many_the_others_have_added():
    device, theirs = OneDevice(), OrSet().add("b:1", "done")
    device.deliver(tasks("b", theirs))
    device.on_message("local/flockmq/set/patrol/remove", b"done")
    for element in "xyz":
        add_now(device, element)
    for number in range(TASKS_MAX - 1):  # behind a split
        theirs = theirs.add("b:1", f"b{number}")
    device.deliver(tasks("b", theirs, at=1))
    for element in b"x", b"b1", b"b0":
        device.on_message("local/flockmq/set/patrol/remove", element)
    await asyncio.sleep(0)
    assert not device.problems
    expected = (theirs.value | {"y", "z"}) - {"done", "b0", "b1"}
    assert device.world.store.merges["task"].joined("patrol").value == expected
    assert set(device.newest.elements) == {"y", "z"}, "later additions of b are left to b"


async def test_replica_of_a_later_start_has_a_higher_number():
    numbers = []
    for incarnation in range(1, 6):
        add_now(device := OneDevice(incarnation=incarnation << 20), "x")
        (replica,) = device.newest.context
        numbers.append(int(replica.removeprefix("a:")))
    assert numbers == sorted(numbers)
    assert device.node.read_back.prefixes == (
        "earlier/",
        "flock/v1/town/count/a/",
        "flock/v1/town/task/a/",
    )
    assert device.node.read_back.merged_prefixes == ("flock/v1/town/task/",)


@pytest.mark.parametrize("is_full", [False, True])
async def test_displaced_replica_is_restored_as_soon_as_the_mesh_has_room(is_full):
    add_now(lost := OneDevice(), "old")
    async with OneDevice(incarnation=2 << 20) as device:
        add_now(device, "new")
        await asyncio.sleep(0)
        device.is_full = is_full
        device.deliver(lost.published[0])
        assert len(device.published) == (1 if is_full else 2)
        device.is_full = False
        await asyncio.sleep(3)
    assert (device.world.store.merges["task"].joined("patrol").value, len(device.published)) == (
        {"old", "new"},
        2,
    )
    assert not device.world.merge_of(Sets).displaced


async def test_displaced_replica_that_does_not_fit_is_logged_and_given_up(monkeypatch, caplog):
    add_now(lost := OneDevice(), "old")
    add_now(device := OneDevice(incarnation=2 << 20), "new")
    await asyncio.sleep(0)
    monkeypatch.setattr(sets, "_QUOTA", sets._QUOTA._replace(bytes_max=0))
    device.deliver(lost.published[0])
    assert (
        "a lost replica was not restored" in caplog.text
        and not device.world.merge_of(Sets).displaced
    )


async def test_full_set_takes_only_elements_that_it_has(monkeypatch):
    monkeypatch.setattr(sets, "TASKS_MAX", 1)
    device = OneDevice()
    for _ in range(2):
        add_now(device, "x")
    with pytest.raises(ValueError, match="the limit is 1"):
        add_now(device, "y")


async def test_quota_counts_stored_and_new_sets_once_and_no_deleted_one(monkeypatch):
    quota = sets._QUOTA
    monkeypatch.setattr(sets, "_QUOTA", quota._replace(bytes_max=3 * quota.small_cost))
    device, stored = OneDevice(), tasks("a", OrSet().add("a:1", "x"), name="stored")
    device.deliver(stored)
    for _ in range(2):
        add_now(device, "x", "new")
    with pytest.raises(ValueError, match="2 sets fill its quota"):
        add_now(device, "x", "more")
    device.deliver(deletion(stored, at=1))
    add_now(device, "x", "more")
    assert len(device.published) == 3
