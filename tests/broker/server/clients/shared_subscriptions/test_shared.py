"""Shared subscriptions in one broker: each message reaches one member."""

import asyncio
import time
from collections import Counter
from random import Random

import pytest

from flockmq_broker.mesh.limits import MESSAGE_BYTES_MAX
from flockmq_broker.mesh.wire.expiry import with_expiry
from flockmq_broker.mqtt import packets
from flockmq_broker.mqtt.client_packets import NO_LOCAL
from flockmq_broker.mqtt.properties import MESSAGE_EXPIRY, SESSION_EXPIRY, encode_properties
from flockmq_broker.mqtt.reason_codes import PROTOCOL_ERROR
from flockmq_broker.server.clients.broker import EmbeddedBroker
from flockmq_broker.server.clients.queues.queued_message import expires_flags, left_ms
from flockmq_broker.server.clients.shared_subscriptions import members
from flockmq_broker.server.clients.shared_subscriptions import registry as shared_subscriptions
from flockmq_broker.server.clients.shared_subscriptions import subscription as shared_subscription
from flockmq_broker.server.clients.shared_subscriptions.members import (
    LEAD,
    STEPS_MAX,
    MemberRing,
    next_steps,
)
from flockmq_broker.server.clients.shared_subscriptions.notice import (
    MovedMessage,
    SharedSubscriptionNotice,
)
from flockmq_broker.server.clients.shared_subscriptions.shared_message import SharedMessage
from flockmq_broker.server.clients.wills.client_notice import ClientNotice, encode_notice
from flockmq_broker.server.limits import Limits
from flockmq_broker.storage.store.session_journal import StoredSession
from tests.broker.server.clients.client5 import ack, client5, publish5, subscribe5
from tests.broker.server.clients.harness import FakeNode, client, running

JOBS = "$share/g/jobs/+"


def route(node, numbers, qos=1):
    for number in numbers:
        node.broker.route("jobs/a", b"%d" % number, qos, source=("x", number + 1, False))
    node.request_flush()


def payloads(messages):
    return sorted(int(message[2]) for message in messages)


async def test_each_message_reaches_one_member_of_either_version():
    async with running() as node, client5(node, "a") as a, client(node, "b") as b:
        assert await a.subscribe((JOBS, 1)) == [1]
        assert await b.subscribe(JOBS, 1) == 1
        async with client(node, "all") as everything:
            await everything.subscribe("jobs/#", 1)
            route(node, range(10))
            got = payloads(await a.messages()), payloads(await b.messages())
            assert [len(each) for each in got] == [5, 5]
            assert sorted(got[0] + got[1]) == list(range(10))
            assert payloads(await everything.messages()) == list(range(10))


@pytest.mark.parametrize("name", ["$share/g", "$share/g/", "$share//t", "$share/#"])
async def test_invalid_share_name_is_refused(name):
    async with running() as node, client5(node, "a") as a:
        assert await a.subscribe((name, 1), ("$share/g/t", 1)) == [0x80, 1]


@pytest.mark.parametrize("name", ["$share/g", "$share/#"])
async def test_invalid_share_name_that_an_older_release_stored_is_ignored(name):
    """That release took it for an ordinary filter."""
    stored = StoredSession("a", False, {name: 1, "t": 1}, [], set())
    node = FakeNode()
    node.broker = EmbeddedBroker(node, node, "self", port=0, sessions=[stored])
    await node.broker.start()
    async with client(node, "a", clean=False) as a:
        node.broker.route("t", b"x", 1)
        node.request_flush()
        assert (await a.publish())[2] == b"x"
        await a.subscribe("t")
    async with client(node, "a") as a:  # ends the session
        await a.quiet()
    await node.broker.shutdown()


async def test_unacknowledged_message_goes_to_another_member():
    async with running() as node, client5(node, "b") as b:
        async with client5(node, "a") as a:
            await a.subscribe((JOBS, 1))
            route(node, range(3))
            first = await a.messages()
            a.send(ack(packets.PUBACK, first[0][3]))
            await a.quiet()
            await b.subscribe((JOBS, 1))
        got = [(await b.publish())[2] for _ in range(2)]
        assert got == [b"1", b"2"]


async def test_slow_member_holds_up_only_a_few_messages():
    async with (
        running(limits=Limits(shared_in_flight_max=2)) as node,
        client5(node, "slow") as slow,
        client5(node, "fast") as fast,
    ):
        await slow.subscribe((JOBS, 1))
        await fast.subscribe((JOBS, 1))
        route(node, range(20))
        got = []
        while len(got) < 18:
            _, _, payload, packet_id, _ = await fast.publish()
            fast.send(ack(packets.PUBACK, packet_id))
            got.append(payload)
        assert len(await slow.messages()) == 2


@pytest.mark.parametrize("qos", [0, 2])
async def test_other_qos_is_shared_out_once(qos):
    async with running() as node, client5(node, "a") as a, client(node, "b") as b:
        await a.subscribe((JOBS, 2))
        await b.subscribe(JOBS, 2)
        route(node, range(10), qos)
        got = payloads(await a.messages()) + payloads(await b.messages())
        assert sorted(got) == list(range(10))


async def test_each_member_gets_the_qos_that_it_was_granted():
    async with running() as node, client5(node, "a") as a, client(node, "b") as b:
        await a.subscribe((JOBS, 2))
        await b.subscribe(JOBS, 0)
        route(node, range(8), 2)
        assert {message[0] >> 1 & 3 for message in await a.messages()} == {2}
        assert {message[0] >> 1 & 3 for message in await b.messages()} == {0}


async def test_no_local_is_a_protocol_error():
    async with running() as node, client5(node, "a") as a:
        a.send(subscribe5((JOBS, NO_LOCAL)))
        assert await a.disconnected() == PROTOCOL_ERROR


@pytest.mark.parametrize("session_ends", [False, True])
async def test_interrupted_delivery_at_qos_2_stays_with_its_client(session_ends):
    stays = [] if session_ends else [(SESSION_EXPIRY, 100)]
    async with running() as node, client5(node, "b") as b:
        async with client5(node, "a", values=stays) as a:
            await a.subscribe((JOBS, 2))
            route(node, [1], 2)
            assert (await a.publish())[2] == b"1"
            await b.subscribe((JOBS, 2))
        await node.until(lambda: node.broker.statistics().connections == 1)
        assert await b.messages() == []
        async with client5(node, "a", clean=False, values=stays) as a:
            assert payloads(await a.messages()) == ([] if session_ends else [1])


async def test_rejected_message_is_not_sent_to_another_member():
    async with running() as node, client5(node, "a") as a, client5(node, "b") as b:
        await a.subscribe((JOBS, 1))
        route(node, [1])
        a.send(ack(packets.PUBACK, (await a.publish())[3], 0x97))
        await b.subscribe((JOBS, 1))
        assert await a.messages() == await b.messages() == []


async def test_retained_message_is_not_sent_to_a_new_member():
    async with running() as node, client5(node, "a") as a:
        a.send(publish5("jobs/a", b"old", retained=True))
        await a.subscribe((JOBS, 1))
        assert await a.messages() == []


async def test_messages_wait_for_an_absent_persistent_member():
    async with running() as node:
        async with client(node, "a", clean=False) as a:
            await a.subscribe(JOBS, 1)
        await node.until(lambda: node.broker.statistics().connections == 0)
        route(node, range(5))
        async with client(node, "a", clean=False) as a:
            assert payloads(await a.messages()) == list(range(5))


async def test_waiting_messages_are_limited_over_all_groups():
    async with running(limits=Limits(shared_messages_max=4, shared_bytes_max=1_000_000)) as node:
        async with client(node, "a", clean=False) as a:
            await a.subscribe(JOBS, 1)
            await a.subscribe("$share/h/jobs/+", 1)
        await node.until(lambda: node.broker.statistics().connections == 0)
        route(node, range(5))
        counters = node.broker.statistics().counters
        assert (counters.dropped_offline, counters.last_dropped_offline[:9]) == (6, "$share/h/")
        async with client(node, "a", clean=False) as a:
            assert len(await a.messages()) == 4


@pytest.mark.virtual_time
async def test_expired_jobs_make_room_before_the_oldest():
    async with running(limits=Limits(shared_messages_max=3)) as node:
        async with client(node, "a", clean=False) as a:
            await a.subscribe(JOBS, 1)
        await node.until(lambda: node.broker.statistics().connections == 0)
        route(node, [0])
        for _ in range(2):
            node.broker.route("jobs/a", b"picture", 1, properties=with_expiry(1))
        await asyncio.sleep(2)
        route(node, [1])
        assert node.broker.statistics().counters.dropped_offline == 0


@pytest.mark.virtual_time
async def test_own_events_and_superseded_counts_make_room_before_the_oldest_job():
    async with running(limits=Limits(shared_messages_max=4)) as node:
        async with client(node, "a", clean=False) as a:
            await a.subscribe("$share/g/#", 1)
        await node.until(lambda: node.broker.statistics().connections == 0)
        route(node, [0])
        for topic in ("obstacle/a/1", "count/a/people", "count/a/people"):
            node.broker.route(f"flock/v1/home/{topic}", b'{"ttl_ms":1000}', 1)
        await asyncio.sleep(2)
        route(node, [1, 2])
        assert node.broker.statistics().counters.dropped_offline == 0


async def test_leaving_the_group_ends_it():
    async with running() as node, client5(node, "a") as a:
        await a.subscribe((JOBS, 1))
        assert len(node.broker._router.shared_subscriptions) == 1
        body = b"\0\2\0" + packets.string_field(JOBS)
        a.send(bytes((0xA2, len(body))) + body)
        assert await a.expect(packets.UNSUBACK) == b"\0\2\0\0"
        assert len(node.broker._router.shared_subscriptions) == 0
        route(node, range(5))
        assert await a.messages() == []


async def test_leaving_one_group_does_not_interrupt_the_deliveries_of_another():
    async with running() as node, client5(node, "a") as a, client5(node, "b") as b:
        await a.subscribe((JOBS, 1), ("$share/h/jobs/+", 1))
        route(node, [1])
        assert payloads(await a.messages()) == [1, 1]
        body = b"\0\2\0" + packets.string_field(JOBS)
        a.send(bytes((0xA2, len(body))) + body)
        await a.expect(packets.UNSUBACK)
        await b.subscribe(("$share/h/jobs/+", 1))
        a.writer.transport.abort()
        assert (await b.publish())[2] == b"1"


def test_all_devices_choose_the_same_member_evenly():
    steps = {"a": [(1, 1)], "b": [(1, 2)], "c": [(500 << 16, 1)]}
    one, other = MemberRing(), MemberRing()
    for device in "abc":
        one.set(device, steps[device])
    for device in "cba":
        other.set(device, steps[device])
    clocks = [number << 16 for number in range(300, 2_000)]
    chosen = [one.choose(("x", clock), 0) for clock in clocks]
    assert chosen == [other.choose(("x", clock), 0) for clock in clocks]
    assert "c" not in chosen[:199]
    counts = Counter(chosen[200:])
    assert 1.3 < counts["b"] / counts["a"] < 3
    assert counts["c"] > 200


def test_member_that_leaves_changes_only_its_own_part():
    members = MemberRing()
    for device in "abcd":
        members.set(device, [(1, 1)])
    identities = [("x", number << 30) for number in range(1, 200)]
    before = [members.choose(identity, 0) for identity in identities]
    second = [members.choose(identity, 1) for identity in identities]
    members.set("d", [])
    after = [members.choose(identity, 0) for identity in identities]
    assert after == [b if a == "d" else a for a, b in zip(before, second, strict=True)]


def test_changes_of_members_are_announced_before_they_count():
    steps = next_steps([], 1, 10 * LEAD, LEAD)
    assert steps == [(11 * LEAD, 1)]
    steps = next_steps(steps, 2, 12 * LEAD, LEAD)
    assert steps == [(11 * LEAD, 1), (13 * LEAD, 2)]
    assert next_steps(steps, 0, 12 * LEAD, LEAD) == []
    for number in range(100):
        steps = next_steps(steps, 3 + number % 2, 13 * LEAD + number, 0)
    assert len(steps) <= STEPS_MAX
    assert steps[0][0] == 11 * LEAD


@pytest.mark.slow
async def test_messages_handed_over_by_another_device_must_match_the_filter():
    async with running() as node, client5(node, "a") as a:
        await a.subscribe((JOBS, 1))
        subscriptions = node.broker._router.shared_subscriptions
        (key,) = subscriptions._groups
        moved = []
        for clock, topic in enumerate(["other/a", "jobs/a/b", "jobs/a"], 1):
            message = SharedMessage(
                ("x", clock), 2, packets.string_field(topic), b"%d" % clock, b""
            )
            moved.append(MovedMessage(key, *message.stored()))
        moved.append(MovedMessage(key, 2, b"", b""))
        subscriptions.on_notice(SharedSubscriptionNotice(moved=moved), "x")
        assert (await a.publish())[2] == b"3"
        assert await a.messages() == []


@pytest.mark.parametrize("origin_is_wrong", [False, True])
async def test_message_handed_over_by_a_device_with_another_clock_keeps_its_lifetime(
    monkeypatch, origin_is_wrong
):
    """Only release 0.2.0 does not say how long the message still lives."""
    monkeypatch.setattr(shared_subscription, "LATE_S", 0.0)
    lasts = encode_properties([(MESSAGE_EXPIRY, 600)])[1:]
    async with running() as node, client5(node, "a") as a:
        await a.subscribe((JOBS, 1))
        subscriptions = node.broker._router.shared_subscriptions
        message_id = ("x", 1 if origin_is_wrong else node.clock())
        with monkeypatch.context() as patch:
            patch.setattr(time, "time_ns", lambda: 1_000_000_000)
            flags, field = 2 | expires_flags(lasts), packets.string_field("jobs/a")
            stored = SharedMessage(message_id, flags, field, b"1", lasts).stored()
        (key,) = subscriptions._groups
        moved = MovedMessage(key, *stored, left_ms(flags) if origin_is_wrong else 0)
        subscriptions.on_notice(SharedSubscriptionNotice(moved=[moved]), "x")
        ((_, left_s),) = (await a.publish())[4]
        assert 500 < left_s <= 600


async def test_reports_about_the_messages_of_a_thousand_devices_fit_in_notices():
    """One that is too long would be refused each time, and no later report would be sent."""
    sizes = []

    def notify(notice, qos):
        sizes.append(len(encode_notice(ClientNotice(shares=notice))))
        return sizes[-1] <= MESSAGE_BYTES_MAX

    async with running() as node, client(node) as one:
        for number in range(5):
            await one.subscribe(f"$share/g{number}/t", 1)
        subscriptions = node.broker._router.shared_subscriptions
        subscriptions._reporter._notify = notify
        message_ids = [(f"{number:032}", 1 << 57 | number) for number in range(1_000)]
        for group in subscriptions._groups.values():
            group.done, group.taken = list(message_ids), []
        assert subscriptions.report()
        assert max(sizes) > MESSAGE_BYTES_MAX // 4
        assert not any(group.done for group in subscriptions._groups.values())


@pytest.mark.slow
def test_same_devices_hand_out_messages_in_whatever_order_members_came():
    chance, changed = Random(1), MemberRing()
    counts = {}
    for clock in range(1, 300):
        device, count = f"d{chance.randrange(12)}", chance.randrange(4)
        counts[device] = count
        changed.set(device, [(clock, count)] if count else [])
    last = MemberRing()
    for device, count in sorted(counts.items()):
        last.set(device, [(1, count)] if count else [])
    for number in range(200):
        message_id = "x", 1 << 57 | number
        assert [changed.choose(message_id, n) for n in range(14)] == [
            last.choose(message_id, n) for n in range(14)
        ]


async def test_other_subscriptions_are_not_looked_at_when_a_client_subscribes_or_leaves(
    monkeypatch,
):
    """Otherwise a client with a thousand would stop the event loop for a second."""
    asked = []

    def asking(steps, *rest):
        asked.append(rest)
        return next_steps(steps, *rest)

    monkeypatch.setattr(shared_subscriptions, "next_steps", asking)
    async with running() as node:
        async with client(node) as one:
            for number in range(50):
                await one.subscribe(f"$share/g/t/{number}", 1)
        await node.until(lambda: not len(node.broker._router.shared_subscriptions))
    assert len(asked) <= 3 * 50


def test_places_of_other_devices_are_not_computed_again(monkeypatch):
    """Otherwise a group with members on 1,000 devices would keep the event loop busy while they connect."""
    asked = []
    monkeypatch.setattr(
        members, "_ring_positions", lambda device, number: asked.append(device) or [number]
    )
    found = MemberRing()
    for number in range(50):
        found.set(f"d{number}", [(1, 2)])
    assert len(asked) == 100


async def test_device_does_not_claim_a_message_that_it_has_just_left_to_another():
    """Each of the two would wait for the other one for ever."""
    async with running() as node, client(node) as one:
        await one.subscribe(JOBS, 1)
        subscriptions, told, now = node.broker._router.shared_subscriptions, [], node.clock()
        subscriptions._reporter._notify = lambda notice, _: told.append(notice) or True
        (key,) = subscriptions._groups
        job = SharedMessage(("x", 1), 2, packets.string_field("jobs/a"), b"", b"")
        ids, moved = {key: {"x": [1]}}, [MovedMessage(key, *job.stored())]
        subscriptions.on_notice(
            SharedSubscriptionNotice(clock=now, taken=ids, moved=moved, given={"self": ids}), "x"
        )
        subscriptions.on_notice(SharedSubscriptionNotice(clock=now + 2, taken=ids), "y")
        subscriptions.report()
        assert not any(notice.taken for notice in told)


async def test_message_that_is_done_is_not_taken_from_a_second_copy():
    async with running() as node, client(node) as one:
        await one.subscribe(JOBS, 1)
        subscriptions = node.broker._router.shared_subscriptions
        ((key, group),) = subscriptions._groups.items()
        job = SharedMessage(("x", 1), 2, packets.string_field("jobs/a"), b"", b"")
        subscriptions.on_notice(SharedSubscriptionNotice(done={key: {"x": [1]}}), "x")
        for device in "yz":
            subscriptions.on_notice(
                SharedSubscriptionNotice(moved=[MovedMessage(key, *job.stored())]), device
            )
        assert group.is_empty
