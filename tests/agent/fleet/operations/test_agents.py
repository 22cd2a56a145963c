"""Every device shows an agent that has fallen silent without saying goodbye."""

import asyncio

import pytest

from flockmq_agent.contract.limits import AGENTS_MAX
from tests.agent.fleet.operations.swarm import merged, problems, send, swarm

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


async def test_agents_are_limited():
    async with swarm("a") as fleet:
        for number in range(AGENTS_MAX + 1):
            await send(fleet, "a", f"agent/n{number}/heartbeat", qos=0)
        assert len(await merged(fleet, "a", "agents")) == AGENTS_MAX
        (problem,) = problems(fleet, "a")
        assert "has 32 agents, so n32 is not watched" in problem
