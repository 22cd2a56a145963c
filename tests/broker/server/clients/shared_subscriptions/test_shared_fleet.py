"""Shared subscriptions in a simulated fleet: nothing is lost, and only failures repeat a message."""

import asyncio
import json

import pytest

from flockmq_broker.mqtt.packets import string_field
from flockmq_broker.server.clients.routing import subscriptions
from flockmq_broker.server.clients.shared_subscriptions.notice import (
    MovedMessage,
    SharedSubscriptionNotice,
)
from flockmq_broker.server.clients.shared_subscriptions.shared_message import SharedMessage
from flockmq_broker.server.limits import Limits
from flockmq_broker.topics.clients_topic import CLIENTS_TOPIC
from tests.broker.server.clients.shared_subscriptions.shared_fleet import GROUP, simulate


@pytest.fixture
def run(monkeypatch):
    def run(story, *args, **options):
        simulate(monkeypatch, story, *args, **options)

    return run


async def work(fleet, jobs, every_s=0.05):
    for _ in range(jobs):
        fleet.job()
        await asyncio.sleep(every_s)


async def end(fleet, seconds=60):
    """Wait until everything is done, and check that nothing is lost or repeated without a reason."""
    await asyncio.sleep(seconds)
    assert fleet.lost == []
    assert fleet.unexplained == {}
    assert fleet.held == 0


async def one_worker_each(fleet, *, clean=True):
    workers = [fleet.worker(device, clean=clean) for device in fleet.devices]
    await asyncio.sleep(2)
    return workers


@pytest.fixture
def run_rounds(run):
    """Publishes jobs in rounds, and lets `change` alter the workers after each."""

    def run_rounds(change, seed, rounds=20, jobs=5, *, repeats=False):
        async def story(fleet):
            await one_worker_each(fleet)
            for _ in range(rounds):
                await work(fleet, jobs, 0.02)
                change(fleet)
            fleet.worker(fleet.devices[0])
            await end(fleet)
            assert bool(fleet.repeated) is repeats

        run(story, seed)

    return run_rounds


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(20))
def test_workers_that_come_and_go_process_each_message_once(run_rounds, seed):
    def change(fleet):
        fleet.worker(fleet.random.choice(fleet.devices))
        idle = [worker for worker in fleet.workers() if not worker.unacknowledged]
        if idle:
            fleet.random.choice(idle).disconnect()

    run_rounds(change, seed, rounds=40)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(20))
def test_worker_that_unsubscribes_can_finish_what_it_has(run_rounds, seed):
    def change(fleet):
        fleet.worker(fleet.random.choice(fleet.devices))
        worker = fleet.random.choice(fleet.workers())
        subscriptions.unsubscribe(worker.device.router, worker.session, GROUP)
        worker.device.request_flush()

    run_rounds(change, seed, jobs=10)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(20))
def test_messages_of_killed_workers_are_processed_by_others(run_rounds, seed):
    def change(fleet):
        fleet.random.choice(fleet.workers()).disconnect()
        fleet.worker(fleet.random.choice(fleet.devices))

    run_rounds(change, seed, repeats=True)


@pytest.mark.slow
@pytest.mark.parametrize("clean", [True, False])
def test_client_that_takes_over_its_own_connection_loses_nothing(run, clean):
    async def story(fleet):
        workers = await one_worker_each(fleet, clean=clean)
        for _ in range(10):
            await work(fleet, 10)
            worker = fleet.random.choice(workers)
            worker.connect()
        await end(fleet)

    run(story, 0)


def test_worker_that_came_later_gets_what_has_waited_for_one_that_dies(run):
    async def story(fleet):
        old = fleet.worker(fleet.devices[0])
        await asyncio.sleep(2)
        fleet.work_s = 100.0
        await work(fleet, 50)
        fleet.work_s = 1.0
        fleet.worker(fleet.devices[1])
        await asyncio.sleep(5)
        old.disconnect()
        await end(fleet)

    run(story, 0)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(10))
def test_member_that_joins_elsewhere_helps_with_the_backlog_and_keeps_it_if_the_first_device_dies(
    run, seed
):
    async def story(fleet):
        old, new = fleet.random.sample(fleet.devices, 2)
        fleet.worker(old)
        await asyncio.sleep(2)
        for _ in range(600):
            fleet.job(device=old)
        await asyncio.sleep(fleet.random.random())
        fleet.worker(new)
        await asyncio.sleep(12)
        assert len({done[0][1] for done in fleet.processed.values()}) == 2
        assert not fleet.repeated
        old.crash()
        await end(fleet)

    run(story, seed, work_s=0.5)


@pytest.mark.slow
@pytest.mark.parametrize("years", [-50, 50])
def test_messages_from_a_wrong_clock_are_handed_over_too(run, years):
    async def story(fleet):
        wrong = fleet.devices[3]
        wrong.skew_ms = years * 365 * 86_400_000
        old = fleet.worker(fleet.devices[0])
        await asyncio.sleep(2)
        fleet.work_s = 100.0
        await work(fleet, 50)
        fleet.work_s = 1.0
        fleet.worker(fleet.devices[1])
        await work(fleet, 50)
        await asyncio.sleep(5)
        old.disconnect()
        await end(fleet)

    run(story, 0)


@pytest.mark.slow_cases
@pytest.mark.parametrize("skews_s", [(0, 0), (3_600, 0), (0, -90), (90, -3_600)])
@pytest.mark.parametrize("stays", [True, False], ids=["absent", "ended"])
def test_waiting_jobs_reach_a_later_worker_whatever_the_clocks_show(run, skews_s, stays):
    async def story(fleet):
        for device, skew_s in zip(fleet.devices, skews_s, strict=True):
            device.skew_ms = skew_s * 1000
        first = fleet.worker(fleet.devices[0], clean=not stays)
        await asyncio.sleep(2)
        fleet.work_s = 1e6
        if stays:
            first.disconnect()
        for _ in range(40):
            fleet.job(device=fleet.devices[0])
        await asyncio.sleep(1)
        fleet.work_s = 0.1
        fleet.worker(fleet.devices[1])
        if not stays:
            first.disconnect()
        await end(fleet)
        assert len(fleet.finished) == 40

    run(story, 0, 2)


def test_jobs_that_a_returning_device_gets_by_repair_reach_a_worker_that_joined_meanwhile(run):
    async def story(fleet):
        away, other = fleet.devices
        fleet.worker(away, clean=False)
        await asyncio.sleep(2)
        away.crash()
        await work(fleet, 10)
        await asyncio.sleep(5)
        fleet.worker(other)
        await asyncio.sleep(5)
        away.start()
        await end(fleet)

    run(story, 0, 2)


def test_only_messages_too_large_for_a_notice_are_not_handed_over(run):
    async def story(fleet):
        old = fleet.worker(fleet.devices[0])
        await asyncio.sleep(2)
        fleet.work_s = 1e6
        for size in (1, 60, 100, 179, 200, 179, 1):
            fleet.job(size * 1024)
        await asyncio.sleep(1)
        fleet.work_s = 1.0
        fleet.worker(fleet.devices[1])
        await asyncio.sleep(5)
        old.disconnect()
        await asyncio.sleep(60)
        counters = fleet.devices[0].router.counters
        assert (counters.dropped_offline, counters.last_dropped_offline) == (1, GROUP)
        assert fleet.held == 0
        assert len(fleet.repeated) == 6

    run(story, 0, 2)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(20))
def test_absent_persistent_members_share_out_what_has_waited(run, seed):
    async def story(fleet):
        workers = await one_worker_each(fleet, clean=False)
        for worker in workers:
            worker.disconnect()
        await work(fleet, 60)
        for worker in workers:
            worker.connect()
            await asyncio.sleep(fleet.random.random() / 10)
        await end(fleet)
        assert not fleet.repeated
        assert len({done[0][1] for done in fleet.processed.values()}) > 1

    run(story, seed)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(20))
def test_devices_that_crash_and_restart_lose_nothing(run, seed):
    async def story(fleet):
        await one_worker_each(fleet, clean=False)
        for _ in range(4):
            await work(fleet, 30)
            device = fleet.random.choice(fleet.devices)
            device.crash()
            await asyncio.sleep(fleet.random.choice([0.1, 3.0, 10.0]))
            device.start()
            await asyncio.sleep(fleet.random.choice([0.1, 3.0]))
            for worker in device.workers:
                worker.connect()
        await end(fleet)

    run(story, seed)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(20))
def test_three_parts_that_meet_in_turn_repeat_nothing_that_is_finished(run, seed):
    async def story(fleet):
        await one_worker_each(fleet)
        fleet.split(0, 1, 1, 2)
        await asyncio.sleep(10)
        await work(fleet, 60)
        # In half of the cases some still wait when the parts meet.
        await asyncio.sleep(fleet.random.choice([3, 20]))
        for parts in ((0, 0, 0, 1), (0, 1, 1, 1), (0, 0, 0, 0)):
            fleet.split(*parts)
            await asyncio.sleep(fleet.random.uniform(3, 9))
        await end(fleet)
        assert not fleet.repeated

    run(story, seed)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(20))
def test_network_that_keeps_changing_loses_nothing(run, seed):
    async def story(fleet):
        await one_worker_each(fleet)
        for _ in range(5):
            await work(fleet, 20, 0.2)
            fleet.split(*(fleet.random.randrange(3) for _ in fleet.devices))
        await work(fleet, 20)
        fleet.split(0, 0, 0, 0)
        await asyncio.sleep(60)
        assert fleet.lost == []
        assert fleet.held == 0

    run(story, seed)


def test_reports_are_repeated_while_the_mesh_has_no_room(run):
    async def story(fleet):
        await one_worker_each(fleet)
        fleet.work_s = 0.1
        fleet.devices[0].refuses = True
        await work(fleet, 20)
        await asyncio.sleep(1)
        fleet.devices[0].refuses = False
        await end(fleet)
        assert not fleet.repeated

    run(story, 0, 2)


def test_stored_messages_survive_a_journal_that_describes_everything_anew(run):
    async def story(fleet):
        device = fleet.devices[0]
        worker = fleet.worker(device, clean=False)
        await asyncio.sleep(1)
        worker.disconnect()
        await work(fleet, 5)
        device.router.journal.on_store_failed()
        device.request_flush()
        await asyncio.sleep(1)
        device.crash()
        device.start()
        worker.connect()
        await end(fleet)

    run(story, 0, 1)


def test_stored_messages_are_deleted_a_minute_after_the_last_member_has_left(run):
    async def story(fleet):
        device = fleet.devices[0]
        worker = fleet.worker(device, clean=False)
        fleet.work_s = 100.0
        fleet.worker(device)
        await work(fleet, 50)
        subscriptions.unsubscribe(device.router, worker.session, GROUP)
        device.request_flush()
        await asyncio.sleep(1)
        device.crash()
        device.start()
        device.request_flush()
        await asyncio.sleep(62)
        device.request_flush()
        await asyncio.sleep(1)
        assert device.database.execute("SELECT COUNT(*) FROM session_message").fetchone() == (0,)

    run(story, 0, 1)


def test_message_that_expires_at_one_device_is_not_held_by_others(run):
    async def story(fleet):
        for worker in await one_worker_each(fleet):
            worker.limit = 0
        fleet.work_s = 100.0
        await work(fleet, 10, 0)
        await asyncio.sleep(3)
        for device in fleet.devices:
            for message in device.group.messages.by_id.values():
                if message.responsible == device.name:
                    message.flags |= 1 << 8  # expired long ago
        await asyncio.sleep(200)
        assert fleet.held == 0

    run(story, 0, 2, limits=Limits(shared_in_flight_max=1))


@pytest.mark.parametrize(
    "subscriptions",
    [
        {"members": {"x": [1, [[1, 1 << 40]]]}},
        {"members": {"x": [1, [[1, 0]]]}},
        {"members": {"KEY": [1, [[2, 1], [1, 1]]]}},
        {"done": {"KEY": {"\ud800": [1]}}},
        {"done": {"KEY": {"": [-(1 << 70)]}}},
        {"taken": {"KEY": {"d0": [1.5]}}},
        {"moved": [["KEY", 2, "", ""]]},
        {"moved": [["KEY", 2, "AAFh", "//8="]]},
        {"moved": [["KEY", -5, "AAZqb2JzL2E=", "AWQAAAAAAAAAAQBh"]]},
        {"moved": [["KEY", 2, "AAFh", "AWQAAAAAAAAAAQBh"]]},
    ],
)
def test_malformed_notice_changes_nothing(run, subscriptions):
    async def story(fleet):
        await one_worker_each(fleet)
        key = next(iter(fleet.devices[0].router.shared_subscriptions._groups))
        notice = json.dumps({"shares": subscriptions}).replace("KEY", key).encode()
        fleet.publish(fleet.devices[1], CLIENTS_TOPIC, notice, 1)
        await work(fleet, 10)
        await end(fleet)
        assert not fleet.repeated
        assert len(fleet.processed) == 10

    run(story, 0, 2)


@pytest.mark.parametrize("seed", range(20))
def test_jobs_published_while_devices_meet_are_done_once(run, seed):
    """Two or three devices, of which one may have no worker, meet at once or one after the other."""

    async def story(fleet):
        count = len(fleet.devices)
        fleet.split(*range(count))
        idle = fleet.random.choice([None, *fleet.devices[2:]])
        for device in fleet.devices:
            if device is not idle:
                fleet.worker(device)
        await asyncio.sleep(fleet.random.choice([0.1, 2, 12]))
        meetings = sorted(fleet.random.sample(range(40), count - 1))
        publisher = fleet.random.choice([device for device in fleet.devices if device is not idle])
        for number in range(40):
            if number in meetings:
                met = meetings.index(number) + 2
                fleet.split(*[0] * met, *range(met, count))
            fleet.job(device=publisher)
            await asyncio.sleep(fleet.random.choice([0, 0, 0.01]))
        await asyncio.sleep(20)
        assert fleet.lost == []
        assert fleet.repeated == {}
        assert fleet.held == 0

    run(story, seed, 2 + seed % 2, work_s=0.06)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(10))
def test_killed_and_restarted_robots_repeat_only_what_they_had_in_hand(run, seed):
    async def story(fleet):
        dies, restarts, _ = fleet.random.sample(fleet.devices, 3)
        await one_worker_each(fleet, clean=False)
        for _ in range(100):
            fleet.job()
            await asyncio.sleep(fleet.random.choice([0, 0.01]))
        in_hand = set()
        for device in (dies, restarts):
            await asyncio.sleep(fleet.random.random())
            (worker,) = device.workers
            in_hand |= set(worker.unacknowledged.values())
            sent_s = fleet.loop.time() - 0.05  # later reports are lost on the way
            in_hand |= {number for number, at_s in fleet.finished.items() if at_s > sent_s}
            device.crash()
        killed_s = fleet.loop.time()
        await asyncio.sleep(fleet.random.choice([0.5, 3, 8]))
        restarts.start()
        for worker in restarts.workers:
            worker.connect()
        await asyncio.sleep(30)
        assert fleet.lost == []
        assert fleet.repeated.keys() <= in_hand
        last_s = max(done[0][0] for done in fleet.processed.values())
        assert last_s < killed_s + 4 + 100 * fleet.work_s

    run(story, seed, 3, work_s=0.06, limits=Limits(shared_in_flight_max=1))


@pytest.mark.parametrize("group", ["$share/g/local/a", "$share/g/+/a", "$share/g/#"])
@pytest.mark.parametrize("clean", [True, False])
def test_local_jobs_wait_for_the_workers_of_their_own_device(run, group, clean):
    async def story(fleet):
        here, there = fleet.devices
        busy = fleet.worker(here, clean=clean, group=group)
        await asyncio.sleep(2)
        for _ in range(60):
            fleet.local_job(here)
        await asyncio.sleep(2)
        fleet.worker(there, group=group)
        await asyncio.sleep(10)
        for _ in range(20):
            fleet.local_job(here)
        busy.disconnect()
        await asyncio.sleep(20)
        fleet.work_s = 0.1
        fleet.worker(here, group=group)
        await end(fleet, 10)
        workers = {name for done in fleet.processed.values() for _, name in done}
        assert workers == {"d0-0", "d0-1"}
        assert not any(fleet.logs.values()), "the other device is told nothing about the jobs"

    run(story, 0, 2, work_s=1e6)


def test_local_jobs_that_a_neighbour_hands_over_are_ignored(run):
    async def story(fleet):
        (device,) = fleet.devices
        fleet.worker(device, group="$share/g/#")
        (key,) = device.router.shared_subscriptions._groups
        jobs = [
            SharedMessage(("old", number), 2, string_field(topic), b"%d" % number, b"")
            for number, topic in enumerate(["local/a", "jobs/a"])
        ]
        moved = [MovedMessage(key, *job.stored()) for job in jobs]
        device.router.shared_subscriptions.on_notice(SharedSubscriptionNotice(moved=moved), "old")
        await asyncio.sleep(10)
        assert list(fleet.processed) == [1]

    run(story, 0, 1)
