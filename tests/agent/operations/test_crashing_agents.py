"""The status names an agent that keeps crashing, and a rollout learns whether its version has ended an agent."""

import asyncio
import time

import pytest

from flockmq.features.history.recent_events import EventJournal
from flockmq_agent.operations.agent_ends import CALM_S, STEADY_S
from flockmq_agent.operations.agents import LocalAgents
from tests.agent.operations.one_device import OneDevice
from tests.agent.operations.swarm import problems, swarm

pytestmark = pytest.mark.virtual_time

HEARTBEAT = "local/flockmq/agent/Driver_1/heartbeat"


class Agent:
    """An agent on a device without a node, whose connection ends as the broker reports it."""

    def __init__(self, device):
        self._device = device

    def say(self, verb):
        self._device.on_message(HEARTBEAT.replace("heartbeat", verb), b"")

    async def run(self, seconds):
        for _ in range(round(seconds * 2)):
            self.say("heartbeat")
            await asyncio.sleep(0.5)

    async def crash(self, times=1, *, life_s=1, pause_s=2):
        for _ in range(times):
            await self.run(life_s)
            self._device.node.operations.on_agent_end(HEARTBEAT)
            await asyncio.sleep(pause_s)

    @property
    def problems(self):
        return [problem.what for problem in self._device.problems.values()]

    def subscribe(self, *filters):
        self._device.node.operations.on_agent_subscriptions(HEARTBEAT, list(filters))

    def end_other_reader(self):
        self._device.node.operations.on_agent_subscriptions("", ["flock/v1/+/inference/a/drive"])

    def watch(self):
        return self._device.parts[LocalAgents].watch_living("drive")


@pytest.fixture
async def agent():
    async with OneDevice() as device:
        yield Agent(device)


CRASHING = ["the agent Driver_1 keeps crashing"]
PERIODS = [(0.5, 0.5), (1, 2), (1, 8), (1, 12), (28, 2), (30, 12)]


@pytest.mark.parametrize(("life_s", "pause_s"), PERIODS)
async def test_crashes_are_named_without_flicker_until_they_cease(agent, life_s, pause_s):
    await agent.crash(2, life_s=life_s, pause_s=pause_s)
    assert agent.problems != CRASHING
    await agent.crash(life_s=life_s, pause_s=pause_s)
    crashing = asyncio.create_task(agent.crash(4, life_s=life_s, pause_s=pause_s))
    while not crashing.done():
        assert agent.problems == CRASHING
        await asyncio.sleep(0.5)
    await agent.run(CALM_S)
    assert agent.problems == []
    await agent.crash(2)
    assert agent.problems == ["the agent Driver_1 has exited"]


@pytest.mark.parametrize(("life_s", "pause_s"), [(0.5, 0.5), (1, 8), (9, 2)])
async def test_problem_lasts_from_the_first_crash_until_the_agent_runs_steadily(
    agent, life_s, pause_s
):
    await agent.crash(pause_s=0)
    crashing = asyncio.create_task(agent.crash(4, life_s=life_s, pause_s=pause_s))
    while not crashing.done():
        assert agent.problems
        await asyncio.sleep(0.25)
    await agent.run(CALM_S + 1)
    assert agent.problems == []


async def test_reported_crash_before_any_heartbeat_is_a_problem_until_the_agent_runs():
    async with OneDevice() as device:
        for _ in range(2):
            device.on_message("local/flockmq/agent/agent.py/crashed", b"OSError:\nno motor")
        (problem,) = device.problems.values()
        assert problem[1:3] == ("the agent has crashed", "OSError: no motor (2 times in a row)")
        await asyncio.sleep(1)
        await Agent(device).run(1)
        assert not device.problems


async def test_reported_reason_explains_only_the_latest_crash():
    async with OneDevice() as device:
        await Agent(device).crash()
        device.on_message("local/flockmq/agent/agent.py/crashed", b"OSError")
        assert [problem.why for problem in device.problems.values()] == ["OSError"]
        await Agent(device).crash()
        assert "OSError" not in str(device.problems)


@pytest.mark.slow
async def test_neighbour_has_an_event_for_each_crash():
    async with swarm("a", "b") as fleet:
        journal = EventJournal()
        for _ in range(5):
            await fleet.device("a").heartbeat("Driver_1", timeout_s=60)
            fleet.device("a").node.clients._router.ingress.report_agent_end(HEARTBEAT)
            journal.update(fleet.device("b").world.snapshot(), fleet.device("b").report())
            await asyncio.sleep(2)
            journal.update(fleet.device("b").world.snapshot(), fleet.device("b").report())
        texts = [event.text for event in journal.events if event.kind == "problem"]
        assert [text.partition(";")[0] for text in texts] == [
            *2 * ["a: the agent Driver_1 has exited"],
            *3 * ["a: the agent Driver_1 keeps crashing"],
        ]


async def test_agent_that_stays_away_after_its_crashes_is_lost(agent):
    await agent.crash(3)
    await asyncio.sleep(CALM_S)
    assert agent.problems == ["the agent Driver_1 is lost"]


async def test_rare_restarts_leave_no_problem(agent):
    await agent.crash(5, life_s=CALM_S)
    await agent.run(STEADY_S + 1)
    assert agent.problems == []


@pytest.mark.parametrize("verb", ["goodbye", "restarting"])
@pytest.mark.parametrize("is_said_first", [True, False])
async def test_intended_ends_raise_no_alarm(agent, verb, is_said_first):
    for _ in range(10):
        await agent.run(1)
        if is_said_first:
            agent.say(verb)
        await agent.crash(life_s=0, pause_s=0)
        if not is_said_first:
            agent.say(verb)
        assert agent.problems == []


async def test_agent_that_does_not_return_from_an_intended_restart_is_lost(agent):
    await agent.run(1)
    agent.say("restarting")
    await asyncio.sleep(7)
    assert agent.problems == ["the agent Driver_1 is lost"]


async def test_agent_is_not_blamed_for_giving_up_on_a_slow_device():
    async with OneDevice() as device:
        device.node.effects.delays_clients = True
        await Agent(device).crash(5)
        assert not device.problems


@pytest.mark.long
async def test_neighbour_names_the_agent_and_a_restart_of_the_device_raises_no_alarm():
    async with swarm("a", "b") as fleet:

        async def live_once():
            await fleet.device("a").heartbeat("Driver_1", timeout_s=60)
            await asyncio.sleep(3)
            fleet.device("a").node.clients._router.ingress.report_agent_end(HEARTBEAT)

        for _ in range(4):
            await live_once()
            await fleet.restart("a")
            await asyncio.sleep(5)
        assert not problems(fleet, "b")
        for _ in range(7):
            await live_once()
        (problem,) = problems(fleet, "b")
        assert problem.startswith("a: the agent Driver_1 keeps crashing")


async def failure_after(agent, window_s, story):
    """Return the verdict on a health window during which the agent does what `story` says."""
    judge, until_s = agent.watch(), time.monotonic() + window_s
    acting = asyncio.create_task(story())
    await asyncio.sleep(window_s)
    async with asyncio.timeout(2 * CALM_S):
        while (verdict := judge(until_s)).is_open:
            await asyncio.sleep(0.25)
    acting.cancel()
    return verdict.failure


@pytest.mark.parametrize(("life_s", "pause_s"), PERIODS)
async def test_window_fails_if_the_agent_still_crashes(agent, life_s, pause_s):
    await agent.run(1)
    failure = await failure_after(
        agent, 5 if life_s < 5 else 90, lambda: agent.crash(999, life_s=life_s, pause_s=pause_s)
    )
    assert "Driver_1 keeps crashing" in failure


@pytest.mark.parametrize("times", [1, 999], ids=["lost", "crashing"])
async def test_window_neither_fails_nor_waits_for_an_agent_that_reads_nothing_of_the_model(
    agent, times
):
    await agent.run(1)
    agent.subscribe("local/flockmq/device")
    began_s = time.monotonic()
    assert await failure_after(agent, 15, lambda: agent.crash(times)) == ""
    assert time.monotonic() - began_s < 16


async def test_window_blames_a_reader_that_ends_before_it_has_subscribed_again(agent):
    await agent.run(1)
    agent.subscribe("flock/v1/+/inference/a/drive")
    agent.subscribe()
    assert await failure_after(agent, 15, lambda: agent.crash(999))


@pytest.mark.parametrize(
    ("has_ended", "later_s", "is_blamed"),
    [(True, 0, True), (True, 2, False), (False, 2, True), (False, 9, False)],
)
async def test_window_blames_a_lost_agent_if_a_reading_connection_has_ended_with_it(
    agent, has_ended, later_s, is_blamed
):
    """An agent that connects anew for each heartbeat has no end."""

    async def die():
        await (agent.crash(pause_s=0) if has_ended else agent.run(1))
        await asyncio.sleep(later_s)
        agent.end_other_reader()

    await agent.run(1)
    agent.subscribe()
    assert bool(await failure_after(agent, 15, die)) == is_blamed


async def test_window_fails_if_the_agent_stays_lost(agent):
    await agent.run(1)
    assert "is now lost" in await failure_after(agent, 15, lambda: agent.run(1))


@pytest.mark.parametrize(
    ("times", "life_s", "pause_s"), [(0, 0, 0), (1, 1, 2), (1, 8, 15), (1, 14, 8), (4, 1, 2)]
)
async def test_window_passes_if_the_agent_returns_for_good(agent, times, life_s, pause_s):
    async def story():
        await agent.crash(times, life_s=life_s, pause_s=pause_s)
        await agent.run(999)

    await agent.run(1)
    assert await failure_after(agent, 15, story) == ""


@pytest.mark.parametrize("verb", ["goodbye", "restarting"])
async def test_window_does_not_fail_if_the_agent_is_stopped_on_purpose(agent, verb):
    async def story():
        await agent.crash(pause_s=0)
        agent.say(verb)

    await agent.run(1)
    assert await failure_after(agent, 60, story) == ""


async def test_version_is_not_blamed_for_an_agent_that_was_lost_or_crashing_at_the_switch(agent):
    await agent.crash(pause_s=10)
    assert await failure_after(agent, 60, lambda: asyncio.sleep(0)) == ""
    await agent.crash(3)
    assert await failure_after(agent, 60, lambda: agent.crash(999)) == ""


async def test_window_watches_an_agent_that_a_rollback_has_just_brought_back(agent):
    await agent.crash(3)
    await agent.run(11)
    assert agent.problems == CRASHING
    assert await failure_after(agent, 15, lambda: agent.crash(999))


@pytest.mark.parametrize(("times", "fails"), [(0, False), (999, True)])
async def test_window_after_a_restart_blames_only_an_agent_that_has_returned(times, fails):
    async with OneDevice() as before:
        await Agent(before).run(1)
    async with OneDevice(before.disk) as device:
        agent = Agent(device)
        assert bool(await failure_after(agent, 60, lambda: agent.crash(times))) == fails


@pytest.mark.parametrize("times", [1, 999], ids=["lost", "crashing"])
async def test_agent_that_was_down_at_the_switch_proves_nothing_until_it_runs_steadily(
    agent, times
):
    crashing = asyncio.create_task(agent.crash(times))
    await asyncio.sleep(15)
    judge = agent.watch()
    for _ in range(100):
        assert judge(0) == ("", False, "the agent Driver_1 does not run steadily")
        await asyncio.sleep(1)
    crashing.cancel()
    await agent.run(1)
    assert judge(0).doubt
    await agent.run(STEADY_S)
    assert judge(0) == ("", False, "")


async def test_crashing_agent_that_reads_nothing_of_the_model_raises_no_doubt(agent):
    await agent.run(1)
    agent.subscribe("local/flockmq/device")
    await agent.crash(3)
    assert agent.watch()(0) == ("", False, "")


async def test_agent_that_has_not_returned_after_a_restart_proves_nothing_until_its_goodbye():
    async with OneDevice() as before:
        await Agent(before).run(1)
    async with OneDevice(before.disk) as device:
        judge = Agent(device).watch()
        assert judge(0).doubt == "the agent Driver_1 is not running"
        Agent(device).say("goodbye")
        assert not judge(0).doubt


async def test_agent_that_crashes_before_its_first_heartbeat_proves_nothing():
    async with OneDevice() as device:
        device.on_message("local/flockmq/agent/agent.py/crashed", b"OSError")
        assert Agent(device).watch()(0).doubt == "the agent is not running"


@pytest.mark.parametrize("life_s", [0, 1], ids=["never ran", "ran before"])
async def test_reported_crash_is_named_for_as_long_as_the_agent_stays_away(life_s):
    async with OneDevice() as device:
        await Agent(device).run(life_s)
        device.on_message("local/flockmq/agent/agent.py/crashed", b"No module named 'motor'")
        await asyncio.sleep(3 * CALM_S)
        (problem,) = device.problems.values()
        assert problem.why == "No module named 'motor'"
        assert problem.do.startswith("check its output")
