"""The status lists a lost agent as one problem, and keeps the problems that have another cause."""

import asyncio
from contextlib import asynccontextmanager

import pytest

from flockmq.testing import LocalFleet
from flockmq_agent.core.problems.finding import ProblemFinding
from flockmq_agent.core.problems.lost_agent import LostAgentFolding
from flockmq_agent.core.problems.own_problems import own_problems
from flockmq_agent.core.reports.fields import DeviceReport, WorkerStatus

pytestmark = [pytest.mark.virtual_time, pytest.mark.slow]

RULE = {"name": "full", "when": "sum(sensor/+/tank/litres)", "above": 100}
READINGS = {"tank": {"litres": 5}, "pose": {"x_m": 0, "y_m": 0, "heading_rad": 0}}


@asynccontextmanager
async def orchard(*names):
    async with LocalFleet() as fleet:
        for name in names:
            await fleet.add_device({"device": name, "floor": {"pose": "pose"}, "rule": [RULE]})
        await work(fleet, *names)
        assert problems(fleet, "a") == []
        yield fleet


async def work(fleet, *names, agent="sprayer", readings=READINGS):
    """Let the agents of these devices work for 90 s."""
    for _ in range(180):
        for name in names:
            await fleet.device(name).heartbeat(agent)
            for reading, values in readings.items():
                await fleet.device(name).publish(f"flock/v1/home/sensor/{name}/{reading}", values)
        await asyncio.sleep(0.5)


def problems(fleet, name):
    return list(fleet.device(name).report()["problems"])


def kinds_of_problems(fleet):
    return {problem["kind"] for problem in problems(fleet, "a")}


@pytest.mark.long
async def test_lost_agent_is_one_problem_on_every_device_also_after_a_restart():
    async with orchard("a", "b") as fleet:
        for _ in range(2):
            await work(fleet, "b")
            for name in "ab":
                assert [one["what"] for one in problems(fleet, name)] == [
                    "the agent sprayer is lost"
                ]
                assert "the position is unknown" in problems(fleet, name)[0]["why"]
            await fleet.restart("a")


@pytest.mark.parametrize(
    ("is_misconfigured", "kinds"), [(False, ["agent"]), (True, ["agent", "model"])]
)
async def test_lost_agent_explains_missing_results_unless_the_settings_are_wrong(
    is_misconfigured, kinds
):
    worker = WorkerStatus(problem="an input has no value", is_misconfigured=is_misconfigured)
    lost = ProblemFinding("agent", "is lost", explains_s=(0, 60))
    findings = [lost, *own_problems(DeviceReport("a", 1, 10, worker=worker), {})]
    assert [finding.kind for finding in LostAgentFolding().fold(findings, worker, 10)] == kinds


@pytest.mark.long
async def test_problem_from_before_the_loss_stays():
    async with orchard("a") as fleet:
        await work(fleet, "a", readings={"tank": READINGS["tank"]})
        await work(fleet)
        assert {"agent", "pose"} <= kinds_of_problems(fleet)


@pytest.mark.long
async def test_agents_old_name_does_not_explain_a_later_problem():
    async with orchard("a") as fleet:
        await work(fleet, "a", agent="renamed")
        for _ in range(2):
            await work(fleet, "a", agent="renamed", readings={})
            assert {"agent", "pose"} <= kinds_of_problems(fleet)
            await fleet.restart("a")
