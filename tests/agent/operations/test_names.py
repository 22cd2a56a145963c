"""Names come back as people have typed them, and what is gone gives up its place in a limit."""

import asyncio

import pytest

from flockmq_agent.contract.limits import AGENTS_MAX, REPORTED_OBSTACLES_MAX
from flockmq_agent.contract.typed_names import id_for, name_behind
from flockmq_broker.api.topics import is_id
from tests.agent.operations.swarm import merged, problems, send, swarm

pytestmark = pytest.mark.virtual_time

NAMES = ["Rover_1", "rover_1", "rover-1", "Tür", "AA:BB:CC", "牛", "DE 09 123", "x" * 64]
NAMES.append("3f2504e0-4f89-11d3-9a0c-0305e82c3301")


def test_each_name_has_an_id_of_its_own_which_only_it_can_claim():
    ids = [id_for(name) for name in NAMES]
    assert len(set(filter(is_id, ids))) == len(NAMES)
    assert [name_behind(each, name) for each, name in zip(ids, NAMES, strict=True)] == NAMES
    assert name_behind("stock", "Rover_1") == "stock"


def test_derived_id_is_part_of_the_format():
    assert id_for("Rover_1") == "rover-1-f2d5xsfhtegz"


@pytest.mark.slow
async def test_names_of_all_kinds_reach_a_new_board_as_typed():
    async with swarm("a") as fleet:
        device = fleet.device("a")
        for number, name in enumerate(NAMES, 1):
            await device.heartbeat(name, timeout_s=600)
            await device.report_obstacle(name, "rock", number, 0)
            await device.add_to_count(name, number)
            await device.add_to_set(name, name)
        await fleet.restart("a")
        other = await fleet.add_device({"device": "b"})
        for number, name in enumerate(NAMES, 1):
            await fleet.device("a").publish(f"flock/v1/home/sensor/a/{name}", {"n": number})
            assert await merged(fleet, "b", f"count/{name}") == number
            assert await merged(fleet, "b", f"set/{name}") == [name]
            assert other.readings["a", name] == {"n": number}
        assert await merged(fleet, "b", "agents") == {f"a/{name}": "up" for name in NAMES}
        assert {each["id"] for each in await merged(fleet, "b", "obstacles")} == set(NAMES)


@pytest.mark.slow
async def test_decomposed_text_is_the_same_name_and_element():
    async with swarm("a", "b") as fleet:
        await send(fleet, "a", "count/Tür/add", "1")
        await send(fleet, "b", "count/Tu\u0308r/add", "1")
        await send(fleet, "a", "set/vet/add", "Käthe")
        await fleet.agreed()
        await send(fleet, "b", "set/vet/remove", "Ka\u0308the")
        assert await merged(fleet, "a", "count/Tür") == 2
        assert await merged(fleet, "a", "set/vet") == []


async def test_lost_agent_gives_up_its_place():
    async with swarm("a") as fleet:
        await fleet.device("a").heartbeat("Gone_1", timeout_s=1)
        for number in range(1, AGENTS_MAX):
            await fleet.device("a").heartbeat(f"agent-{number}", timeout_s=600)
        await asyncio.sleep(3)
        assert "the agent Gone_1 is lost" in problems(fleet, "a")[0]
        await fleet.device("a").heartbeat("new")
        assert set((await merged(fleet, "a", "agents")).values()) == {"up"}


@pytest.mark.long
async def test_empty_sets_give_up_their_places():
    async with swarm("a", "b") as fleet:
        for number in range(200):
            await fleet.device("a").add_to_set(f"order-{number}", "open")
            await fleet.agreed()
            await fleet.device("ab"[number % 2]).remove_from_set(f"order-{number}", "open")
            await asyncio.sleep(0.1)
        await fleet.device("a").add_to_set("order-0", "again")
        assert await merged(fleet, "b", "set/order-0") == ["again"]
        assert await merged(fleet, "b", "set/order-1") == []


@pytest.mark.long
async def test_removed_obstacles_give_up_their_places_and_displace_no_present_one():
    async with swarm("a", "b") as fleet:
        device = fleet.device("a")
        await device.report_obstacle("stays", "rock", 1, 1, ttl_s=3_600)
        for number in range(3 * REPORTED_OBSTACLES_MAX):
            await device.report_obstacle(f"r{number}", "rock", 1, 1, ttl_s=3_600)
            await device.remove_obstacle(f"r{number}")
        await device.report_obstacle("r0", "rock", 1, 1)
        assert {each["id"] for each in await merged(fleet, "b", "obstacles")} == {"stays", "r0"}
