"""Tests that what the broker's clients publish during a takeover enters the mesh once. All run on virtual time."""

import asyncio
import contextlib
from collections import Counter
from dataclasses import replace
from itertools import count, cycle, repeat

import pytest

from flockmq_broker.optional.bridge.filters import Filter
from flockmq_broker.optional.bridge.inbound import matching
from tests.broker.node.fleet import Listener
from tests.broker.optional.bridge.brokers import Habits
from tests.broker.optional.bridge.hosted_site import add_standby, bridged, publish, status, values
from tests.support.waiting import until

pytestmark = pytest.mark.virtual_time

QUEUEING = Habits(keeps_sessions=True, queue_max=1_000)
VERSIONS = pytest.mark.parametrize(
    "habits", [QUEUEING, replace(QUEUEING, mqtt5=False)], ids=["5", "3.1.1"]
)
A, B = "flockmq-a-cloud", "flockmq-b-cloud"
LOSS = "may be lost; they arrive only if a returns"


@contextlib.asynccontextmanager
async def publishing(broker, payloads=None, every_s=0.2):
    """Publish on `in/x` at the broker, and yield the list of the payloads so far."""
    published = []

    async def run():
        for payload in payloads or (b"%d" % number for number in count()):
            broker.publish("in/x", payload)
            published.append(payload)
            await asyncio.sleep(every_s)

    task = asyncio.create_task(run())
    try:
        yield published
    finally:
        task.cancel()
    await asyncio.sleep(1)


async def taken_over(node):
    await until(lambda: status(node).state == "active", "the takeover")
    await asyncio.sleep(3)


def gaps(node):
    return {name: n for name, n in status(node).counters.items() if name.startswith("in_gaps")}


async def return_of_a(site, seconds=20):
    node = await site.start("a")
    await site.heal()
    await asyncio.sleep(seconds)
    assert status(node).state == "standby"
    return node


@pytest.mark.slow
@pytest.mark.long_cases
@VERSIONS
@pytest.mark.parametrize("fault", ["crash", "stop", "shut out"])
async def test_standby_lets_in_what_the_failed_gateway_has_missed(tmp_path, habits, fault):
    async with bridged(tmp_path, habits) as (broker, site, _):
        standby = await add_standby(site)
        received = Listener(standby)
        async with publishing(broker) as published:
            await asyncio.sleep(1.1)
            if fault == "shut out":
                broker.shut_out(A)
            else:
                await getattr(site, fault)("a")
            await taken_over(standby)
        assert received.payloads("in/x") == published
        assert not status(standby).last_failure


@pytest.mark.slow
@pytest.mark.parametrize(
    "payloads", [lambda: repeat(b"1"), lambda: cycle([b"on", b"on", b"off"])], ids=["1", "on off"]
)
async def test_equal_messages_are_counted_and_stay_in_order(tmp_path, payloads):
    async with bridged(tmp_path, QUEUEING) as (broker, site, node):
        async with publishing(broker, payloads()):
            standby = await add_standby(site)  # it subscribes in the middle of the stream
        received = Listener(standby)
        async with publishing(broker, payloads()) as published:
            await asyncio.sleep(1.1)
            await site.crash("a")
            await taken_over(standby)
        assert received.payloads("in/x") == published
        assert status(node).counters["in"]


@pytest.mark.slow
async def test_relieved_gateway_discards_its_session_also_after_its_successors_restart(tmp_path):
    async with bridged(tmp_path, QUEUEING) as (broker, site, _):
        standby = await add_standby(site)
        await site.crash("a")
        async with publishing(broker):
            await taken_over(standby)
        await site.stop("b")
        received = Listener(successor := await site.start("b"))
        await taken_over(successor)
        returned = await site.start("a")
        returned._bridges[0]._inward.copies.on_mesh_copy = lambda *_, **__: None  # a long absence
        await site.heal()
        await asyncio.sleep(20)
        assert not [each for each in received.received if each.origin == "a" and each.via]
        assert status(returned).state == "standby"


@pytest.mark.long
@VERSIONS
async def test_messages_that_only_the_failed_gateway_has_are_named_and_enter_at_its_return(
    tmp_path, habits
):
    async with bridged(tmp_path, habits) as (broker, site, _):
        standby = await add_standby(site)
        received = Listener(standby)
        broker.shut_out(B)
        await site.crash("a")
        async with publishing(broker, every_s=0.05) as published:
            await asyncio.sleep(10)
            broker.busy_for.clear()
            await taken_over(standby)
            assert LOSS in status(standby).last_failure
            await return_of_a(site, 15)
        assert Counter(received.payloads("in/x")) == Counter(published)
        await until(lambda: not status(standby).last_failure, "the end of the warning", 60)


@pytest.mark.slow
async def test_standby_that_could_not_hold_everything_relieves_nobody(tmp_path, monkeypatch):
    monkeypatch.setattr(matching, "HELD_MAX", 3)
    async with bridged(tmp_path, QUEUEING) as (broker, site, _):
        standby = await add_standby(site)
        received = Listener(standby)
        await site.crash("a")
        async with publishing(broker) as published:
            await taken_over(standby)
            assert LOSS in status(standby).last_failure
            await return_of_a(site)
        assert Counter(received.payloads("in/x")) == Counter(published)


@pytest.mark.slow
async def test_standby_that_was_off_does_not_repeat_what_the_broker_queued_for_it(tmp_path):
    async with bridged(tmp_path, QUEUEING) as (broker, site, _):
        await add_standby(site)
        await site.stop("b")
        async with publishing(broker):
            await asyncio.sleep(2)
        await site.stop("a")
        spare = await site.start("b")
        await taken_over(spare)
        assert "in" not in status(spare).counters


@pytest.mark.slow
@VERSIONS
async def test_echoes_and_outdated_values_do_not_enter_at_a_takeover(tmp_path, habits):
    async with bridged(tmp_path, habits) as (broker, site, node):
        standby = await add_standby(site)
        received = Listener(standby)
        for payload in (b"1", b"2"):
            await publish(node, "both/event", [payload])
            await publish(standby, "both/value", [payload], retained=True)
        await until(lambda: broker.retained == {"both/value": b"2"}, "the value")
        await asyncio.sleep(2)  # until the standby knows that they were sent
        await site.crash("a")
        for payload in (b"1", b"2"):
            broker.publish("in/value", payload, retained=True)
        await taken_over(standby)
        assert received.payloads("both/event") == received.payloads("both/value") == [b"1", b"2"]
        assert received.payloads("in/value")[:2] == [b"1", b"2"]
        assert values(standby) == broker.retained


@pytest.mark.slow
async def test_standby_does_not_subscribe_to_filters_at_qos_0_or_shared_ones(tmp_path):
    inward = (Filter("in/#", 1), Filter("cheap/#", 0), Filter("$share/site/jobs/#", 1))
    async with bridged(tmp_path, QUEUEING, inward) as (broker, site, _):
        standby = await add_standby(site)
        assert list(broker.sessions[B]) == ["in/#"]
        await site.stop("a")
        await taken_over(standby)
        assert len(broker.sessions[B]) == len(inward)


@pytest.mark.slow
@VERSIONS
async def test_message_that_only_the_active_gateway_got_hides_no_equal_one(tmp_path, habits):
    async with bridged(tmp_path, habits) as (broker, site, _):
        standby = await add_standby(site)
        received = Listener(standby)
        filters = broker.sessions.pop(B)  # as if the broker had queued it before b subscribed
        broker.publish("in/x", b"pressed")
        broker.sessions[B] = filters
        await asyncio.sleep(0.5)
        async with publishing(broker, repeat(b"pressed"), every_s=1) as published:
            await asyncio.sleep(8.5)
            await site.crash("a")
            await taken_over(standby)
        assert received.payloads("in/x") == [b"pressed", *published]


@pytest.mark.slow
@VERSIONS
async def test_message_is_not_taken_for_the_echo_of_an_equal_one_that_was_never_sent(
    tmp_path, habits
):
    async with bridged(tmp_path, habits) as (broker, site, _):
        standby = await add_standby(site)
        received = Listener(standby)
        await site.crash("a")
        await publish(standby, "both/light", [b"toggle"])
        await asyncio.sleep(0.5)
        broker.publish("both/light", b"toggle")
        await taken_over(standby)
        assert received.payloads("both/light") == [b"toggle"] * 2
        assert broker.payloads("both/light") == [b"toggle"]


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize("missed", [2, pytest.param(7, marks=pytest.mark.slow)])
async def test_drained_messages_are_not_taken_for_copies_of_later_equal_ones(tmp_path, missed):
    async with bridged(tmp_path, QUEUEING) as (broker, site, _):
        standby = await add_standby(site)
        received = Listener(standby)
        broker.shut_out(B)
        await site.crash("a")
        for _ in range(missed):
            broker.publish("in/x", b"1")
        broker.busy_for.clear()
        await taken_over(standby)
        async with publishing(broker, repeat(b"1")) as published:
            await return_of_a(site)
            assert not status(standby).last_failure
        assert len(received.payloads("in/x")) - len(published) in {missed, missed + 1}
        assert gaps(standby) == {"in_gaps": 1, "in_gaps_ended": 1}


@pytest.mark.slow
async def test_loss_is_counted_if_the_broker_has_ended_the_awaited_session(tmp_path):
    async with bridged(tmp_path, QUEUEING) as (broker, site, _):
        standby = await add_standby(site)
        broker.shut_out(B)
        await site.crash("a")
        broker.busy_for.clear()
        await taken_over(standby)
        assert gaps(standby) == {"in_gaps": 1}
        del broker.sessions[A]
        assert gaps(await return_of_a(site, 10)) == {"in_gaps_lost": 1}


@pytest.mark.slow
async def test_gateway_that_reaches_the_broker_before_the_mesh_repeats_nothing(tmp_path):
    """Its cable was pulled for so long that the mesh no longer has the messages of the meantime."""
    async with bridged(tmp_path, QUEUEING) as (broker, site, node):
        standby = await add_standby(site)
        node._bridges[0]._inward.copies.on_mesh_copy = lambda *_, **__: None
        site.split()
        broker.shut_out(A)
        async with publishing(broker):
            await taken_over(standby)
            await asyncio.sleep(10)
        broker.busy_for.clear()
        await until(lambda: status(node).state != "away", "the connection")
        await asyncio.sleep(1)
        await site.heal()
        await asyncio.sleep(20)
        assert "in" not in status(node).counters
        assert status(node).state == "standby"


@pytest.mark.slow
async def test_relief_outlasts_a_takeover_by_a_third_gateway(tmp_path):
    async with bridged(tmp_path, QUEUEING) as (broker, site, _):
        second, third = await add_standby(site), await site.start("c")
        await site.heal()
        await asyncio.sleep(10)
        async with publishing(broker):
            await site.crash("a")
            await taken_over(second)
            await asyncio.sleep(5)
            await site.crash("b")
            await taken_over(third)
        returned = await site.start("a")
        returned._bridges[0]._inward.copies.on_mesh_copy = lambda *_, **__: None  # a long absence
        await site.heal()
        await asyncio.sleep(15)
        assert "in" not in status(returned).counters
        assert status(returned).state == "standby"


@pytest.mark.slow
async def test_relief_does_not_apply_after_the_gateway_has_been_active_again(tmp_path):
    async with bridged(tmp_path, replace(QUEUEING, queue_max=30)) as (broker, site, _):
        standby = await add_standby(site)
        await site.crash("a")
        await taken_over(standby)
        await site.stop("b")
        await taken_over(await site.start("a"))
        async with publishing(broker, every_s=0.05):  # this fills the queue of b
            await asyncio.sleep(2)
        await site.stop("a")
        broker.publish("in/x", b"only for a")
        received = Listener(successor := await site.start("b"))
        await taken_over(successor)
        await return_of_a(site)
        assert b"only for a" in received.payloads("in/x")
