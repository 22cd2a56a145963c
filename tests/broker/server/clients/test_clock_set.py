"""What is stored of messages that expire, after the wall clock was set."""

import time
from contextlib import closing

import pytest

from flockmq_broker.mqtt import packets
from flockmq_broker.mqtt import properties as p
from flockmq_broker.server.clients.queues import queued_message
from flockmq_broker.server.clients.queues.queued_message import EXPIRES_SHIFT
from flockmq_broker.storage.store.tables.sessions import SessionTable
from tests.broker.server.clients.client5 import client5, publish5
from tests.broker.server.clients.harness import running
from tests.broker.server.clients.restarts import restart, store
from tests.support.waiting import until

STAYS = [(p.SESSION_EXPIRY, 0xFFFFFFFF)]
HOUR = [(p.MESSAGE_EXPIRY, 3_600)]
DAY_S = 86_400


@pytest.fixture
def set_clock(monkeypatch):
    """Set the clock of a broker forward by a day."""
    wall_s = [time.time() - DAY_S]
    monkeypatch.setattr(queued_message.time, "time_ns", lambda: int(wall_s[0] * 1e9))

    def step(node):
        wall_s[0] += DAY_S
        node.broker.on_clock_set()

    return step


async def finished(node):
    """Wait until all is stored anew."""
    await until(lambda: not node.broker._router.slices._deferred, "the end")


async def subscribed(node):
    """Create the session of a client that is away."""
    async with client5(node, values=STAYS) as five:
        await five.subscribe(("t", 1))
    await node.until(lambda: node.broker.statistics().connections == 0)


def route(node, count):
    for number in range(count):
        block = p.encode_properties(HOUR)[1:]
        node.broker.route("t", b"%04d" % number, 1, properties=block)


async def test_acknowledged_message_does_not_return_after_a_restart(set_clock):
    async with running() as node:
        await subscribed(node)
        route(node, 1)
        with closing(store(node)) as database:
            set_clock(node)
            await finished(node)
            async with client5(node, clean=False, values=STAYS) as five:
                (message,) = await five.messages()
                five.send(packets.encode_ack(packets.PUBACK, message[3]))
                session = next(iter(node.broker._router.sessions.values()))
                await until(lambda: not session.queued_bytes, "the acknowledgement")
            store(node, database)
            assert [stored.messages for stored in SessionTable().load(database)] == [[]]


async def test_message_in_flight_keeps_its_expiry_interval(set_clock):
    async with running() as node, client5(node, values=[*STAYS, (p.RECEIVE_MAXIMUM, 1)]) as five:
        await five.subscribe(("t", 1))
        for number in (1, 2):  # the second one waits for the first
            five.send(publish5("t", qos=1, packet_id=number, values=HOUR))
        (first,) = await five.messages()
        five.send(packets.encode_ack(packets.PUBACK, first[3]))
        await five.publish()
        set_clock(node)
        await finished(node)
        async with restart(node) as again, client5(again, clean=False, values=STAYS) as returned:
            flags, _, _, _, ((_, left_s),) = await returned.publish()
            assert flags & packets.FLAG_DUP
            assert 3_500 <= left_s <= 3_600


@pytest.mark.slow
async def test_many_messages_are_stored_anew_over_several_turns(set_clock):
    async with running() as node:
        await subscribed(node)
        route(node, 2_000)
        with closing(store(node)) as database:
            router = node.broker._router
            router.slices._slice_s = 1e-6
            (session,) = router.sessions.values()
            set_clock(node)
            assert router.slices._deferred
            session.queue.drop_older_half()
            route(node, 1)
            await finished(node)
            store(node, database)
            ((_, _, _, messages, *_),) = SessionTable().load(database)
        assert [int(each.payload[-4:]) for each in messages] == [*range(1_000, 2_000), 0]
        left_s = {(each.flags >> EXPIRES_SHIFT) / 1000 - time.time() for each in messages}
        assert 3_500 < min(left_s) < max(left_s) <= 3_601


async def test_job_of_a_shared_subscription_is_stored_anew(set_clock):
    async with running() as node:
        async with client5(node, values=STAYS) as worker:
            await worker.subscribe(("$share/workers/t", 1))
        await node.until(lambda: node.broker.statistics().connections == 0)
        route(node, 1)
        with closing(store(node)) as database:
            set_clock(node)
            await finished(node)
            store(node, database)
            (job,) = [each for stored in SessionTable().load(database) for each in stored.messages]
        assert 3_500 < (job.flags >> EXPIRES_SHIFT) / 1000 - time.time() <= 3_601
