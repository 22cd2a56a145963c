"""Every device shows an agent that has fallen silent without saying goodbye."""

import asyncio
from types import SimpleNamespace

import pytest

from flockmq_agent.contract.limits import AGENTS_MAX
from flockmq_agent.core.parts.events import LinkChangedEvent
from flockmq_agent.operations.agents import GRACE_S_MAX, LocalAgents
from flockmq_agent.world.reducer import World
from tests.agent.operations.one_device import OneDevice, lone_writer
from tests.agent.operations.swarm import merged, problems, send, swarm
from tests.broker.mesh.hostile_neighbour import containers

pytestmark = pytest.mark.virtual_time


@pytest.mark.slow
async def test_silent_agent_is_lost_until_it_returns_or_says_goodbye():
    async with swarm("a", "b") as fleet:
        assert await merged(fleet, "b", "agents") == {}
        await send(fleet, "a", "agent/driver/heartbeat", qos=0)
        await fleet.device("a").heartbeat("planner", timeout_s=60)
        assert await merged(fleet, "b", "agents") == {"a/driver": "up", "a/planner": "up"}
        await asyncio.sleep(6)
        assert await merged(fleet, "b", "agents") == {"a/driver": "lost", "a/planner": "up"}
        await asyncio.sleep(6)
        (problem,) = problems(fleet, "b")
        assert problem.startswith("a: the agent driver is lost")
        await send(fleet, "a", "agent/driver/heartbeat")
        assert (await merged(fleet, "b", "agents"))["a/driver"] == "up"
        await send(fleet, "a", "agent/driver/goodbye")
        await fleet.device("a").goodbye("planner")
        await asyncio.sleep(12)
        assert await merged(fleet, "b", "agents") == {}
        assert not problems(fleet, "b")


@pytest.mark.slow
async def test_agent_is_lost_with_its_device_and_if_only_the_device_returns():
    async with swarm("a", "b") as fleet:
        for each in "driver", "left":
            await fleet.device("a").heartbeat(each)
        await fleet.device("a").goodbye("left")
        await fleet.agreed()
        await fleet.kill("a")
        await asyncio.sleep(10)
        assert await merged(fleet, "b", "agents") == {"a/driver": "lost"}
        await fleet.restart("a")
        await asyncio.sleep(8)
        assert await merged(fleet, "b", "agents") == {"a/driver": "lost"}
        await fleet.restart("a")
        assert await merged(fleet, "a", "agents") == {"a/driver": "lost"}


@pytest.mark.slow
@pytest.mark.parametrize(("after_s", "state"), [(1, "up"), (8, "lost")])
async def test_goodbye_at_the_wrong_device_is_refused(after_s, state):
    async with swarm("a", "b") as fleet:
        await fleet.device("a").heartbeat("Rover_1")
        await asyncio.sleep(after_s)
        with pytest.raises(ValueError, match="Rover_1 is known at a, not at this device"):
            await send(fleet, "b", "agent/Rover_1/goodbye")
        assert await merged(fleet, "b", "agents") == {"a/Rover_1": state}


@pytest.mark.slow
async def test_method_reports_a_goodbye_at_the_wrong_device_without_raising():
    async with swarm("a", "b") as fleet:
        await fleet.device("a").heartbeat("driver", timeout_s=60)
        await asyncio.sleep(1)
        await fleet.device("b").goodbye("driver")
        (problem,) = problems(fleet, "b")
        assert "driver is known at a, not at this device" in problem


@pytest.mark.slow
async def test_goodbye_may_be_repeated_beside_a_namesake_or_name_nobody():
    async with swarm("a", "b") as fleet:
        for name in "ab":
            await fleet.device(name).heartbeat("Rover_1", timeout_s=60)
        for agent in "Rover_1", "Rover_1", "nobody":
            await asyncio.sleep(1)
            await send(fleet, "b", f"agent/{agent}/goodbye")
        assert await merged(fleet, "b", "agents") == {"a/Rover_1": "up"}
        assert not problems(fleet, "b")


async def test_agents_are_limited():
    async with swarm("a") as fleet:
        for number in range(AGENTS_MAX):
            await send(fleet, "a", f"agent/n{number}/heartbeat", qos=0)
        with pytest.raises(ValueError, match="32 agents"):
            await send(fleet, "a", "agent/n32/heartbeat", qos=0)
        assert len(await merged(fleet, "a", "agents")) == AGENTS_MAX
        (problem,) = problems(fleet, "a")
        assert "has 32 agents, so n32 is not watched" in problem


async def test_each_change_of_an_agents_state_is_announced_once():
    async with OneDevice() as device:
        for _ in range(4):
            await device.do("agent", "driver", "heartbeat", 3)
            await asyncio.sleep(2)
        assert (device.announced, device.problems) == ([{"driver": "up"}], {})
        await asyncio.sleep(4)
        assert list(device.problems) == ["driver"]
        for verb in "heartbeat", "goodbye", "goodbye":
            await device.do("agent", "driver", verb)
            await asyncio.sleep(0.01)
    assert device.announced[1:] == [{"driver": "lost"}, {"driver": "up"}, {}]
    assert not device.disk


async def test_stored_agent_has_its_whole_timeout_after_a_restart():
    before = OneDevice({"agent damaged": b"{"})
    await before.do("agent", "driver", "heartbeat", 3)
    await asyncio.sleep(60)
    async with OneDevice(before.disk) as device:
        await asyncio.sleep(2.5)
        assert (device.announced, device.problems) == ([], {})
        await asyncio.sleep(4)
    assert list(OneDevice(device.disk).problems) == ["driver"]


@pytest.mark.parametrize(
    ("has_agent", "is_up", "has_stopped", "expected"),
    [
        (True, True, False, 1),
        (True, False, False, 0),
        (False, True, False, 0),
        (True, True, True, 0),
    ],
)
async def test_agents_are_announced_again_for_a_new_link(has_agent, is_up, has_stopped, expected):
    async with OneDevice() as device:
        if has_agent:
            await device.do("agent", "driver", "heartbeat", 60)
        device.announced.clear()
        device.node.has_stopped = has_stopped
        device.parts[LocalAgents].listens()[LinkChangedEvent](SimpleNamespace(up=is_up))
        await asyncio.sleep(3)
    assert len(device.announced) == expected


async def test_agents_that_have_said_goodbye_take_bounded_memory():
    local_device = SimpleNamespace(
        site="s", device="a", node=SimpleNamespace(has_stopped=True), world=World("s", "a")
    )
    agents = lone_writer(LocalAgents, local_device)
    sizes = []
    for shift in "early", "late":
        for number in range(300):
            agents.heartbeat(f"{shift}-{number}", 3)
            agents.goodbye(f"{shift}-{number}")
        sizes.append(sorted(containers(agents)))
    assert sizes[0] == sizes[1]


@pytest.mark.slow
async def test_device_that_keeps_delaying_its_clients_still_notices_a_dead_agent():
    async with OneDevice() as device:
        device.on_message("local/flockmq/agent/driver/heartbeat", b"")
        device.node.effects.delays_clients = True
        await asyncio.sleep(GRACE_S_MAX)
        assert device.announced == [{"driver": "up"}]
        await asyncio.sleep(7)
        assert device.announced[-1] == {"driver": "lost"}


@pytest.mark.slow
async def test_agent_that_waits_for_a_long_clear_is_not_lost(monkeypatch):
    monkeypatch.setattr("flockmq_agent.operations.tables.SLICE_PAUSE_S", 8)
    async with swarm("a") as fleet:
        for key in range(10):
            await fleet.device("a").put_record("jobs", str(key))
        await fleet.device("a").heartbeat("driver")
        await fleet.device("a").clear_table("jobs")
        assert await merged(fleet, "a", "agents") == {"a/driver": "up"}
