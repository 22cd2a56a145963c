"""Shared subscriptions across real devices: a worker that dies, a split network, and a restart."""

import asyncio

import pytest

from flockmq_broker.mqtt import packets
from flockmq_broker.server.clients.shared_subscriptions import registry as shared_subscriptions
from flockmq_broker.server.clients.shared_subscriptions import subscription as shared_subscription
from flockmq_broker.server.links.link import Neighbour
from tests.broker.node.fleet import Listener, chain, established, graph, start
from tests.broker.server.clients.client5 import Client5, ack
from tests.support.waiting import until

JOBS = "$share/g/jobs"


@pytest.fixture(autouse=True)
def quick(monkeypatch):
    """Report at once. Whatever waits for other devices waits as long as usual, since they may be busy."""
    monkeypatch.setattr(shared_subscriptions, "TICK_S", 0.05)
    monkeypatch.setattr(shared_subscriptions, "ANNOUNCE_S", 0.2)


class Worker(Client5):
    """Acknowledges what it gets, unless it is lazy."""

    @classmethod
    async def at(cls, node, client_id, *, lazy=False, clean=True):
        worker = cls(*await asyncio.open_connection("127.0.0.1", node.port))
        worker.got, worker.lazy = [], lazy
        await worker.connect(client_id, clean=clean, values=() if clean else [(0x11, 1 << 20)])
        if clean:
            assert await worker.subscribe((JOBS, 1)) == [1]
        worker.task = asyncio.ensure_future(worker.work())
        return worker

    async def work(self):
        try:
            while True:
                kind, flags, body = await self.next_packet()
                if kind == packets.PUBLISH:
                    _, _, payload, packet_id, _ = self.parse(flags, body)
                    self.got.append(payload)
                    if not self.lazy:
                        self.send(ack(packets.PUBACK, packet_id))
        except (EOFError, ConnectionError):
            pass

    async def die(self):
        self.writer.transport.abort()
        await self.task


def counts(*workers):
    found = [payload for worker in workers for payload in worker.got]
    return len(found), len(set(found))


def held(node):
    """Return how many messages a device holds that nobody has reported as done."""
    return sum(
        len(group.messages.by_id)
        for group in node.clients._router.shared_subscriptions._groups.values()
    )


def known_members(node):
    """Return the other devices of which a device knows members."""
    others = node.clients._router.shared_subscriptions._others._announced
    return [device for device, (_, members) in others.items() if members]


async def publish(node, numbers):
    for number in numbers:
        await node.publish("jobs", b"%d" % number, qos=1)


@pytest.mark.slow
async def test_work_is_shared_across_devices_and_survives_a_worker(tmp_path):
    async with chain(tmp_path, "abc") as (a, b, c):
        one, other = await Worker.at(a, "one"), await Worker.at(c, "other")
        lazy = await Worker.at(c, "lazy", lazy=True)
        await publish(b, range(60))
        await until(lambda: counts(one, other, lazy)[1] == 60, "all messages")
        assert min(len(one.got), len(other.got)) > 5
        assert counts(one, other, lazy)[0] == 60
        left = len(lazy.got)
        await lazy.die()
        await until(lambda: counts(one, other) == (60, 60), f"the {left} of the dead one")
        await one.die()
        await other.die()


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_split_network_processes_everything_and_repeats_nothing_when_it_heals(
    tmp_path, monkeypatch
):
    async with chain(tmp_path, "ab") as (a, b):
        heard = [Listener(node) for node in (a, b)]
        one, other = await Worker.at(a, "one"), await Worker.at(b, "other")
        await publish(a, range(10))
        await until(lambda: counts(one, other) == (10, 10), "the first messages")
        await until(lambda: not held(a) and not held(b), "the reports that they are done")
        a.fault_switch.silence(["b"])
        b.fault_switch.silence(["a"])
        await until(lambda: not established(a) and not established(b), "the split")
        with monkeypatch.context() as patch:
            patch.setattr(shared_subscriptions, "LOST_S", 0.0)
            await until(lambda: not known_members(a) + known_members(b), "nobody else")
        await publish(a, range(10, 30))
        await publish(b, range(30, 50))
        await until(lambda: counts(one, other) == (50, 50), "both sides")
        a.fault_switch.restore()
        b.fault_switch.restore()
        await until(lambda: a.ingress.has_neighbours() and b.ingress.has_neighbours(), "the link")
        await publish(a, range(50, 60))
        await until(
            lambda: all(len(set(each.payloads("jobs"))) == 60 for each in heard),
            "all, everywhere",
        )
        await until(lambda: not held(a) and not held(b), "the reports that they are done")
        assert counts(one, other) == (60, 60)
        await one.die()
        await other.die()


async def test_device_that_stops_reports_what_is_done(tmp_path, monkeypatch):
    for name, seconds in (("TICK_S", 60), ("LOST_S", 60), ("SETTLE_S", 0), ("REPORT_S", 1e9)):
        monkeypatch.setattr(shared_subscriptions, name, seconds)

    async with graph(tmp_path, [("a", "b")]) as nodes:
        workers = [await Worker.at(node, name) for name, node in nodes.items()]
        groups = [
            next(iter(n.clients._router.shared_subscriptions._groups.values()))
            for n in nodes.values()
        ]
        await until(lambda: all(len(group.members) == 2 for group in groups), "both members")
        await publish(nodes["b"], range(20))
        await until(lambda: counts(*workers) == (20, 20), "all messages")
        await until(lambda: not any(group.is_processing for group in groups), "the last one")
        assert held(nodes["b"]) == len(workers[0].got) > 0
        await nodes["a"].stop()
        await until(lambda: not held(nodes["b"]), "the reports of a")
        for worker in workers:
            await worker.die()


async def test_messages_for_an_absent_persistent_member_survive_a_restart(tmp_path, monkeypatch):
    monkeypatch.setattr(shared_subscription, "LATE_S", 0.0)  # there is no other device

    async def story():
        node = await start("a", tmp_path)
        worker = await Worker.at(node, "one", clean=False)
        assert await subscribe(worker) == [1]
        await worker.die()
        await until(lambda: not node.statistics().broker.connections, "the worker to go")
        await publish(node, range(5))
        await node.stop()
        node = await start("a", tmp_path)
        worker = await Worker.at(node, "one", clean=False)
        await until(lambda: counts(worker) == (5, 5), "all messages")
        await worker.die()
        await node.stop()

    async def subscribe(worker):
        worker.task.cancel()
        codes = await worker.subscribe((JOBS, 1))
        worker.task = asyncio.ensure_future(worker.work())
        return codes

    await story()


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_busy_device_that_stops_reports_what_its_workers_have_just_finished(tmp_path):
    async with chain(tmp_path, "b") as (b,):
        a = await start("a", tmp_path)
        a.dial(Neighbour("b", "127.0.0.1", b.port))
        one, other = await Worker.at(a, "one"), await Worker.at(b, "other")
        await asyncio.sleep(10)
        for first in 0, 20:  # the report of the second batch is not due yet
            await publish(b, range(first, first + 20))
            await asyncio.sleep(0.002)
        unreported = held(b)
        a._schedule.pauses = True
        await a.stop()
        await asyncio.sleep(10)
        for each in one, other:
            await each.die()
        assert unreported
        assert counts(one, other) == (40, 40)
