"""Programs on several devices that share a work queue, on virtual time."""

import asyncio
import contextlib
import os
from collections import Counter
from functools import partial
from itertools import pairwise
from random import Random

import pytest

from flockmq.testing import LocalFleet, until
from flockmq_broker.server.clients.shared_subscriptions.notice import SharedSubscriptionNotice

TASKS = "$share/robots/tasks/+"
RUNS = int(os.environ.get("QUEUE_RUNS", "20"))
REPORTS_WAIT = pytest.mark.xfail(
    reason="reports of finished jobs wait behind a full send window, so a kill repeats these jobs",
    raises=AssertionError,
    strict=True,
)
FILLS_THE_WINDOW = 1
"""The seed with which a robot is killed while the 100 jobs and their reports fill its link's send window."""


class Robots:
    """What the robots of a fleet have done."""

    def __init__(self, fleet, work_s=lambda: 0.1):
        self.fleet, self._work_s = fleet, work_s
        self.done = []
        """Topic and robot."""
        self.in_hand = {}
        self.broken = set()

    async def start(self, *names):
        for name in names:
            self.fleet.run(name, partial(self._work, name))
        await self.fleet.agreed()

    async def _work(self, name, node):
        async with node.messages(TASKS, session="worker") as jobs:
            async for job in jobs:
                with contextlib.suppress(OSError):
                    async with job:
                        self.in_hand[name] = job.topic
                        if name in self.broken:
                            raise OSError
                        await asyncio.sleep(self._work_s())
                        self.done.append((job.topic, name))

    async def publish(self, name, count):
        for number in range(count):
            await self.fleet[name].publish(f"tasks/{number}", "paint", qos=1)

    async def finish(self, count, timeout=60):
        """Wait for all tasks, and return those that are done twice."""
        await until(lambda: len(dict(self.done)) == count, "each task", timeout=timeout)
        await asyncio.sleep(15)
        return {task for task, times in Counter(task for task, _ in self.done).items() if times > 1}

    def done_by(self, name):
        return sum(robot == name for _, robot in self.done)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(RUNS))
@pytest.mark.virtual_time
async def test_jobs_right_after_two_devices_have_linked_are_done_once(seed):
    random = Random(seed)

    async with LocalFleet("a", "b") as fleet:
        robots = Robots(fleet, lambda: 0.03)
        fleet.cut("a")
        await fleet.restart("b")
        await asyncio.sleep(3)  # a has given the link up
        await robots.start("a", "b")
        await asyncio.sleep(random.choice([0, 0.3, 1, 12]))
        healing = asyncio.create_task(fleet.heal())
        await fleet["a"].linked("b")
        await asyncio.sleep(random.uniform(0, 0.1) * (seed % 4 > 0))
        await robots.publish("a", 40)
        await healing
        assert await robots.finish(40) == set()


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize(
    "seed",
    [
        pytest.param(each, marks=REPORTS_WAIT) if each == FILLS_THE_WINDOW else each
        for each in range(RUNS)
    ],
)
@pytest.mark.virtual_time
async def test_robots_that_are_killed_or_restart_repeat_only_the_task_in_hand(seed):
    random = Random(seed)
    work_s = random.choice([0.002, 0.03, 0.2])

    async with LocalFleet("a", "b", "c") as fleet:
        robots = Robots(fleet, lambda: random.uniform(0, work_s))
        await robots.start("a", "b", "c")
        await asyncio.sleep(random.choice([0, 0.5, 2]))
        await robots.publish(random.choice("abc"), 100)
        dies, restarts = random.sample("abc", 2)
        in_hand = set()
        for name in random.sample([dies, restarts], 2):
            await asyncio.sleep(random.uniform(0, 8 * work_s))
            in_hand.add(robots.in_hand.get(name))
            await fleet.kill(name)
        await asyncio.sleep(random.choice([0, 0.5, 2, 3, 8]))
        await fleet.restart(restarts)
        assert await robots.finish(100) <= in_hand


@pytest.mark.slow
@pytest.mark.parametrize("pictures", [0, pytest.param(20, marks=REPORTS_WAIT)])
@pytest.mark.virtual_time
async def test_robot_that_is_killed_while_it_sends_pictures_repeats_only_the_task_in_hand(pictures):
    async with LocalFleet("a", "b") as fleet:
        robots = Robots(fleet, lambda: 0.001)
        await robots.start("a", "b")
        await asyncio.sleep(2)
        await robots.publish("b", 30)
        await asyncio.sleep(0.005)
        for number in range(pictures):
            await fleet["a"].publish("pictures", Random(number).randbytes(20_000), qos=1)
        await asyncio.sleep(0.004)
        in_hand = robots.in_hand["a"]
        await fleet.kill("a")
        assert await robots.finish(30) <= {in_hand}


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize(("loses_power", "within_s"), [(False, 4), (True, 6)])
@pytest.mark.parametrize("seed", range(4))
@pytest.mark.virtual_time
async def test_queue_of_a_killed_program_goes_on_elsewhere_soon(seed, loses_power, within_s):
    async with LocalFleet("a", "b", "c") as fleet:
        robots = Robots(fleet, lambda: 0.001)
        await robots.start("a", "b", "c")
        await asyncio.sleep(2 + seed / 4)
        await robots.publish("b", 100)
        if loses_power:
            fleet.cut("a")
        await fleet.kill("a")
        assert len(robots.done) < 90
        await robots.finish(100, timeout=within_s)


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize("has_waited_alone", [False, True])
@pytest.mark.parametrize("first_dies", [False, True])
@pytest.mark.virtual_time
async def test_robot_that_comes_late_helps_with_the_backlog_and_keeps_it(
    first_dies, has_waited_alone
):
    """It starts in the fleet, or has started out of its reach."""

    async with LocalFleet("a", "desk") as fleet:
        robots = Robots(fleet, lambda: 1)
        await robots.start("a")
        if has_waited_alone:
            fleet.cut("a", "desk")
            await fleet.add("b")
            await robots.start("b")
        await asyncio.sleep(5)
        await robots.publish("a", 40)
        await asyncio.sleep(2.5)
        if has_waited_alone:
            await fleet.heal()
        else:
            await fleet.add("b")
            await robots.start("b")
        await asyncio.sleep(0.1)
        if first_dies:
            await fleet.kill("a")
        else:
            await until(lambda: robots.done_by("b"), "help", timeout=2)
        assert await robots.finish(40) == set()
        assert robots.done_by("b") > 10


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize("returns_s", [None, 5, 7])
@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.virtual_time
async def test_robot_that_comes_late_gets_what_waits_in_sessions_elsewhere(restarts, returns_s):
    """Nobody works on a and c; the worker of a may return while the jobs are on their way."""

    async with LocalFleet("a", "b", "c") as fleet:
        robots = Robots(fleet, lambda: 0.3)
        for name in ("a", "c"):
            fleet[name].messages(TASKS, session="worker").close()
        await asyncio.sleep(5)
        await robots.publish("b", 20)
        await asyncio.sleep(5)
        if restarts:
            await fleet.kill("a")
            await fleet.restart("a")
        await robots.start("b")
        if returns_s is not None:
            await asyncio.sleep(returns_s)
            await robots.start("a")
        assert await robots.finish(20) == set()
        await robots.start("c")
        assert await robots.finish(20) == set()


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_robot_that_returns_from_a_cut_helps_with_what_was_published_meanwhile():
    async with LocalFleet("a", "b") as fleet:
        robots = Robots(fleet, lambda: 1)
        await robots.start("a", "b")
        await asyncio.sleep(5)
        fleet.cut("b")
        await asyncio.sleep(10)
        await robots.publish("a", 40)
        await fleet.heal()
        assert await robots.finish(40) == set()
        assert robots.done_by("b") > 10


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_jobs_that_fail_on_one_robot_go_to_another():
    async with LocalFleet("a", "b", "c") as fleet:
        robots = Robots(fleet)
        robots.broken = {"a", "b"}
        await robots.start("a", "b", "c")
        await asyncio.sleep(2)
        await robots.publish("a", 30)
        assert await robots.finish(30, timeout=6) == set()


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_robot_waits_until_it_knows_all_among_whom_jobs_are_divided():
    """The desk hears of the near robot before that one hears of the far one."""
    chain = ["near", "desk", "relay-1", "relay-2", "relay-3", "far"]

    async with LocalFleet(*chain, links=pairwise(chain)) as fleet:
        robots = Robots(fleet, lambda: 0.001)
        fleet.cut("near")
        await robots.start("near", "far")
        await asyncio.sleep(10)
        healing = asyncio.create_task(fleet.heal())
        for number in range(40):
            await fleet["desk"].publish(f"tasks/{number}", "paint", qos=1)
            await asyncio.sleep(0.0005)
        await healing
        assert await robots.finish(40) == set()


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_job_that_is_done_is_known_to_all_neighbours_although_the_relay_has_failed():
    async with LocalFleet("a", "relay", "c") as fleet:
        robots = Robots(fleet, lambda: 0.01)
        await robots.start("a", "c")
        await asyncio.sleep(2)
        await robots.publish("c", 40)
        await until(lambda: robots.done_by("a"))
        fleet["a"]._mesh._tree.lazy["a"] = {"c"}  # as if the relay had once been faster
        fleet.cut("relay")
        await asyncio.sleep(0.05)
        in_hand = robots.in_hand["a"]
        await fleet.kill("a")
        assert await robots.finish(40) <= {in_hand}


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_jobs_go_on_here_if_the_robot_that_was_given_them_has_not_taken_them():
    """The late robot hears nothing for a while, so it takes the first one for lost, and its copies for outdated."""

    async with LocalFleet("a") as fleet:
        robots = Robots(fleet, lambda: 1)
        await robots.start("a")
        await robots.publish("a", 40)
        subscriptions, late = (await fleet.add("b")).clients.shared_subscriptions, []
        await asyncio.sleep(2)

        def keep_back(notice, device):
            if notice.members is None:
                late.append((notice, device))

        subscriptions.on_notice = keep_back
        await robots.start("b")
        await asyncio.sleep(4)
        del subscriptions.on_notice
        assert any(notice.given for notice, _ in late)
        for each in late:
            subscriptions.on_notice(*each)
        assert await robots.finish(40) == set()


@pytest.mark.parametrize("leaves", [False, True])
@pytest.mark.virtual_time
async def test_older_report_of_another_robot_takes_no_job_that_was_reported_since(leaves):
    """That robot leaves the job to the newer report, which came with its copy, so both would wait."""

    async with LocalFleet("a", "b") as fleet:
        jobs = fleet["a"].messages(TASKS)
        await fleet["a"].publish("tasks/1", "paint", qos=1)
        await anext(jobs)
        await asyncio.sleep(3)
        async with fleet["b"].messages(TASKS):
            before = fleet["b"].clock()
            await asyncio.sleep(0.1)
            subscriptions = fleet["a"].clients.shared_subscriptions
            ((key, group),) = subscriptions._groups.items()
            ((origin, clock),) = group.messages.by_id
            if leaves:
                jobs.abandon()
                await asyncio.sleep(0.01)
            subscriptions.on_notice(
                SharedSubscriptionNotice(clock=before, taken={key: {origin: [clock]}}), "b"
            )
            assert group.messages.by_id[origin, clock].responsible != "b"
