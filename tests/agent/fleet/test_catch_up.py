"""A device says whether it is catching up, has caught up with a neighbour, or is alone."""

import asyncio
import json
import time

import pytest

from flockmq.testing import LocalFleet, network, until
from flockmq_agent.contract.catch_up import CATCH_UP_S
from flockmq_agent.contract.local_topics import CATCH_UP_TOPIC, STATUS_TOPIC
from flockmq_agent.world.values.paths import ValuePathError, parse_path
from flockmq_broker.api.node import PROGRAM_PREFIX
from tests.agent.operations.swarm import swarm

pytestmark = [pytest.mark.virtual_time, pytest.mark.slow]


def state(device):
    return json.loads(device.node.ingress.retained_entry(CATCH_UP_TOPIC).payload)["state"]


def follow(device):
    """Return a list that gets each new state, with the device's world at that moment."""
    seen = []

    def note(batch):
        seen.extend((json.loads(each.payload)["state"], device.world.snapshot()) for each in batch)

    device.node.subscribe(note, prefixes=(CATCH_UP_TOPIC,))
    return seen


def published_problems(device):
    report = json.loads(device.node.ingress.retained_entry(STATUS_TOPIC).payload)
    return [each["kind"] for each in report["problems"]]


async def test_state_starts_again_after_each_time_without_links():
    async with swarm("a", "b") as fleet:
        seen = follow(fleet.device("b"))
        for _ in range(2):
            fleet.cut("b")
            await asyncio.sleep(10)
            await fleet.heal()
        await fleet.add_device({"device": "c"})
        await fleet.kill("a")
        await asyncio.sleep(5)
        assert [name for name, _ in seen] == ["alone", "catching_up", "caught_up"] * 2


async def test_device_without_a_fleet_is_alone_at_once():
    async with swarm("a") as fleet:
        await fleet.restart("a")
        await asyncio.sleep(0.1)
        assert state(fleet.device("a")) == fleet.device("a").report()["catch_up"] == "alone"
        assert not published_problems(fleet.device("a"))


async def test_status_has_a_problem_only_while_the_device_catches_up():
    async with swarm("a", "b") as fleet:
        fleet.cut("b")
        await fleet.restart("b")
        await asyncio.sleep(2.2)
        assert "catch_up" in published_problems(fleet.device("b"))
        await fleet.heal()
        await asyncio.sleep(0.05)
        assert "catch_up" not in published_problems(fleet.device("b"))
        await asyncio.sleep(1)
        assert "catch_up" not in published_problems(fleet.device("a"))


@pytest.mark.long
@pytest.mark.parametrize("restarts", [False, True])
async def test_world_has_the_missed_obstacles_once_it_has_caught_up(monkeypatch, restarts):
    monkeypatch.setattr(network, "LATENCY_S", 0.05)
    async with swarm("a", "b") as fleet:
        a = fleet.device("a")
        if not restarts:
            fleet.cut("b")
            await asyncio.sleep(6)
        for number in range(400):
            await a.report_obstacle(f"o{number}", "rock", number, 0, ttl_s=600)
        await asyncio.sleep(6)
        if restarts:
            fleet.cut("b")
            await fleet.restart("b")
        seen = follow(fleet.device("b"))
        await fleet.heal()
        assert len(dict(seen)["caught_up"].obstacles) == 400


@pytest.mark.long_cases
@pytest.mark.parametrize("rover", ["a", "z"])
async def test_device_catches_up_although_a_write_is_always_in_transit(monkeypatch, rover):
    async def count(device):
        while True:
            await device.add_to_count("steps")
            await asyncio.sleep(0.02)

    monkeypatch.setattr(network, "LATENCY_S", 0.03)
    async with swarm("store", rover) as fleet:
        fleet.cut(rover)
        await asyncio.sleep(10)
        await fleet.device("store").add_to_count("rocks", 7)
        await fleet.restart("store")
        seen, began_s = follow(fleet.device(rover)), time.monotonic()
        fleet.run(rover, count)
        healing = asyncio.create_task(fleet.heal())
        await until(lambda: "caught_up" in dict(seen), "the state")
        healing.cancel()
        assert dict(seen)["caught_up"].counts["rocks"] == 7
        assert time.monotonic() - began_s < CATCH_UP_S


@pytest.mark.parametrize("program", [f"{PROGRAM_PREFIX}1", "laptop"])
async def test_linked_program_is_not_a_neighbour(program):
    async with swarm("a", "b", links=[("a", "b"), ("b", program)]) as fleet:
        await fleet.add(program)
        fleet.cut("a")
        await asyncio.sleep(10)
        assert state(fleet.device("b")) == "alone"
        await fleet.restart("b")
        assert state(fleet.device("b")) == "alone"


async def test_broker_that_relays_other_devices_is_a_neighbour():
    async with swarm("a", "b", links=[("a", "relay"), ("b", "relay")]) as fleet:
        await fleet.add("relay")
        await until(lambda: state(fleet.device("b")) == "caught_up", "the state")


@pytest.mark.long_cases
@pytest.mark.parametrize(
    ("when", "equals"), [("catch-up/alone", True), ("catch-up/state", "alone")]
)
async def test_rule_acts_on_the_state_of_its_own_device(when, equals):
    lamp = {"topic": "lamp/{device}", "on": "ON", "off": "OFF", "retain": True}
    rule = {"name": "r", "when": when, "equals": equals, "publish": [lamp]}
    async with LocalFleet() as fleet:
        for name in "abc":
            await fleet.add_device({"device": name, "rule": [rule]})
        retained = fleet.device("c").node.retained_value
        fleet.cut("c")
        await until(lambda: retained("lamp/c") == b"ON", "the alert")
        await fleet.heal()
        await until(lambda: retained("lamp/c") == b"OFF", "its end")
        assert retained("lamp/a") is None


async def test_misspelt_path_names_the_right_ones():
    with pytest.raises(ValuePathError, match="state, caught_up, catching_up or alone"):
        parse_path("catch-up/done")
