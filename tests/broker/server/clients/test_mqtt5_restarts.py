"""Sessions and wills of MQTT 5 clients when the device restarts."""

import asyncio
import time
from contextlib import closing

import pytest

from flockmq_broker.mesh.wire.expiry import reduce_expiry
from flockmq_broker.mqtt import packets
from flockmq_broker.mqtt import properties as p
from flockmq_broker.server.clients.sessions import session_expiry
from flockmq_broker.server.limits import Limits
from tests.broker.server.clients.client5 import client5, publish5
from tests.broker.server.clients.harness import running
from tests.broker.server.clients.restarts import restart, restarted, store

NEVER = 0xFFFFFFFF
STAYS = [(p.SESSION_EXPIRY, NEVER)]


@pytest.mark.parametrize("expiry_s", [1_000, NEVER])
async def test_queued_message_that_was_sent_keeps_its_expiry_interval(expiry_s):
    values = [*STAYS, (p.RECEIVE_MAXIMUM, 1)]
    async with running() as node, client5(node, values=values) as five:
        await five.subscribe(("t", 1))
        for number in (1, 2):  # the second one waits for the first
            five.send(publish5("t", qos=1, packet_id=number, values=[(p.MESSAGE_EXPIRY, expiry_s)]))
        (first,) = await five.messages()
        five.send(packets.encode_ack(packets.PUBACK, first[3]))
        ((_, left_s),) = (await five.publish())[4]
        assert expiry_s - 100 <= left_s <= expiry_s
        async with restart(node) as again, client5(again, clean=False, values=STAYS) as returned:
            flags, _, _, _, ((_, left_s),) = await returned.publish()
            assert flags & packets.FLAG_DUP
            assert expiry_s - 100 <= left_s <= expiry_s


async def test_absent_client_gets_the_properties_of_messages_after_a_restart():
    async with running() as node:
        async with client5(node, values=STAYS) as five:
            await five.subscribe(("t", 1), values=[(p.SUBSCRIPTION_ID, 7)])
        await node.until(lambda: node.broker.statistics().connections == 0)
        async with restart(node) as again:
            block = p.encode_properties([(p.CONTENT_TYPE, "text")])[1:]
            again.broker.route("t", b"x", 1, properties=block)
            async with client5(again, clean=False, values=STAYS) as five:
                assert (await five.publish())[4] == [
                    (p.CONTENT_TYPE, "text"),
                    (p.SUBSCRIPTION_ID, 7),
                ]


@pytest.mark.slow
async def test_will_is_published_when_the_session_ends_after_a_restart():
    will = {"will": ("w", b"lost", 1, False), "will_values": [(p.WILL_DELAY, NEVER)]}
    for expiry_s in (0, 1):
        async with (
            running() as node,
            client5(node, values=[(p.SESSION_EXPIRY, expiry_s)], **will),
            restart(node) as again,
        ):
            await again.until(lambda: again.published)


async def test_will_waits_after_a_restart_for_the_keep_alive_that_the_client_was_told():
    limits = Limits(keep_alive_s_max=1)
    async with (
        running(limits=limits) as node,
        client5(node, keep_alive_s=65_535, will=("w", b"lost", 1, False)),
        restart(node) as again,
    ):
        await again.until(lambda: again.published)


@pytest.mark.parametrize(
    ("before", "after", "ends"),
    [(True, True, True), (False, True, False), (True, False, False)],
    ids=["clock was right", "clock was wrong before", "clock is not set yet"],
)
async def test_time_before_a_restart_counts_if_the_clock_was_right(
    monkeypatch, before, after, ends
):
    clock = {"synchronised": before, "now": 1_000_000}
    monkeypatch.setattr(session_expiry, "CLOCK_CHECK_S", 0.01)
    monkeypatch.setattr(session_expiry, "is_synchronised", lambda: clock["synchronised"])
    monkeypatch.setattr(session_expiry.time, "time", lambda: clock["now"])
    async with running() as node:
        async with client5(node, values=[(p.SESSION_EXPIRY, 100)]):
            pass
        await node.until(lambda: node.broker.statistics().connections == 0)
        clock.update(synchronised=after, now=clock["now"] + 200)
        async with restart(node) as again:
            if not ends:
                await asyncio.sleep(0.05)
                assert again.broker.statistics().sessions == 1
            clock["synchronised"] = True
            again.broker.on_clock_set()
            if before:
                await again.until(lambda: again.broker.statistics().sessions == 0)


async def test_session_of_a_client_that_returns_during_the_start_does_not_expire(monkeypatch):
    monkeypatch.setattr(session_expiry, "SECOND_S", 0.01)
    async with running() as node, client5(node, values=[(p.SESSION_EXPIRY, 1)]) as five:
        await five.subscribe(("t", 1))
        router = node.broker._router
        router.expiry.start(router.sessions.values())  # the listeners were opened before
        await asyncio.sleep(0.05)
        five.send(publish5("t", qos=1, packet_id=1))
        assert len(await five.messages()) == 1


@pytest.mark.parametrize("step_s", [86_400, -86_400])
async def test_session_and_message_outlive_a_restart_after_the_clock_was_set(monkeypatch, step_s):
    wall_s = [time.time() - step_s]
    monkeypatch.setattr(session_expiry.time, "time", lambda: wall_s[0])
    monkeypatch.setattr(session_expiry.time, "time_ns", lambda: int(wall_s[0] * 1e9))
    values = [(p.SESSION_EXPIRY, 3_600)]
    async with running() as node:
        async with client5(node, values=values) as five:
            await five.subscribe(("t", 1))
        await node.until(lambda: node.broker.statistics().connections == 0)
        block = p.encode_properties([(p.MESSAGE_EXPIRY, 3_600)])[1:]
        node.broker.route("t", b"x", 1, properties=block)
        with closing(store(node)) as database:
            wall_s[0] += step_s
            node.broker.on_clock_set()
            again = await restarted(node, database=database)
        async with client5(again, clean=False, values=values) as five:
            ((_, left_s),) = (await five.publish())[4]
            assert 3_500 <= left_s <= 3_600
        await again.broker.shutdown()


def test_expiry_interval_does_not_grow_when_the_wall_clock_is_set_back():
    longest = b"\2" + b"\xff" * 4
    assert reduce_expiry(longest, -5000) == longest
