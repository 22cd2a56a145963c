"""Messages that wait in the delivery log reach a client as those do that wait in its queue."""

import pytest

from flockmq_broker.mqtt import packets
from flockmq_broker.mqtt import properties as p
from flockmq_broker.mqtt.client_packets import NO_LOCAL, RETAIN_AS_PUBLISHED
from flockmq_broker.server.clients.queues.queued_message import EXPIRES_SHIFT
from flockmq_broker.server.clients.routing import subscriptions
from flockmq_broker.server.clients.routing.backlogs import MESSAGES_AT_ONCE, PASTS_MAX
from flockmq_broker.server.clients.sessions import session_expiry
from flockmq_broker.server.limits import Limits
from flockmq_broker.storage.delivery_log import clock
from flockmq_broker.storage.delivery_log.losses import CursorKind, LossCause
from tests.broker.server.clients.client5 import client5, publish5, subscribe5
from tests.broker.server.clients.harness import client, running

STAYS = [(p.SESSION_EXPIRY, 3600)]
ALWAYS = Limits(copies_max=0)
"""All that waits for an absent client is in the log."""


async def leave(node, *filters, values=()):
    async with client5(node, clean=False, values=STAYS) as five:
        await five.subscribe(*filters, values=values)
    await node.until(lambda: node.broker.statistics().connections == 0)


def lost(node):
    return [(each.name, each.messages, each.cause) for each in node.broker.log.losses]


def block(*values):
    return p.encode_properties(values)[1:]


async def test_options_and_properties_count_when_a_message_is_read():
    async with running(limits=ALWAYS) as node:
        await leave(node, ("t/#", 1 | RETAIN_AS_PUBLISHED), values=[(p.SUBSCRIPTION_ID, 7)])
        node.broker.route("t/a", b"1", 2, retained=True, properties=block((p.CONTENT_TYPE, "x")))
        node.broker.route("t/a", bytes(500), 1)
        node.broker.route("t/a", b"not kept", 0)
        node.broker.route("t/b", b"2", 1)
        assert not node.broker.sessions["c"].queue.messages
        values = [*STAYS, (p.MAXIMUM_PACKET_SIZE, 200)]
        async with client5(node, clean=False, values=values) as five:
            identifier = (p.SUBSCRIPTION_ID, 7)
            assert await five.publish() == (3, "t/a", b"1", 1, [(p.CONTENT_TYPE, "x"), identifier])
            assert await five.publish() == (2, "t/b", b"2", 2, [identifier])
            await five.quiet()
        assert node.broker.statistics().counters.too_long_for_client == 1


async def test_messages_expire_in_the_log(monkeypatch):
    async with running(limits=ALWAYS) as node:
        await leave(node, ("t", 1))
        for lifetime_s in (50, 1000):
            lasts = block((p.MESSAGE_EXPIRY, lifetime_s))
            node.broker.route("t", b"%d" % lifetime_s, 1, properties=lasts)
        later_ms = clock._running_ms() + 100_000
        monkeypatch.setattr(clock, "_running_ms", lambda: later_ms)
        async with client5(node, clean=False, values=STAYS) as five:
            _, _, payload, _, ((_, left_s),) = await five.publish()
            assert payload == b"1000"
            assert 800 <= left_s <= 900


async def test_new_filter_gets_nothing_that_was_logged_before_it():
    limits = Limits(inflight_messages_max=1, queue_messages_max=1)
    async with running(limits=limits) as node, client(node) as one, client(node) as other:
        await one.subscribe("a", 1)
        await other.subscribe("#", 1)
        for payload in (b"1", b"2", b"3"):
            node.broker.route("a", payload, 1)
            node.broker.route("b", b"old", 1)
        node.request_flush()
        _, _, _, packet_id = await one.publish()
        await one.subscribe("b", 1)
        node.broker.route("b", b"new", 1)
        one.send(packets.encode_ack(packets.PUBACK, packet_id))
        assert await one.take(3) == [b"2", b"3", b"new"]


async def test_client_with_no_local_gets_none_of_its_own_from_the_log():
    limits = Limits(inflight_messages_max=1, queue_messages_max=1)
    async with running(limits=limits) as node, client5(node) as five:
        await five.subscribe(("t", 1 | NO_LOCAL))
        for payload in (b"1", b"2", b"3"):
            node.broker.route("t", payload, 1)
        node.request_flush()
        _, _, _, packet_id, _ = await five.publish()
        five.send(publish5("t", b"own", 1, packet_id=1))
        await five.expect(packets.PUBACK)
        node.broker.route("t", b"4", 1)
        five.send(packets.encode_ack(packets.PUBACK, packet_id))
        assert await five.take(3) == [b"2", b"3", b"4"]


async def test_new_session_gets_nothing_of_the_one_before_it():
    async with running(limits=ALWAYS) as node:
        node.broker.keep_past(["#"], 60)  # so that the entries stay
        await leave(node, ("t", 1))
        node.broker.route("t", b"old", 1)
        async with client5(node, clean=True):
            pass
        await leave(node, ("t", 1))
        node.broker.route("t", b"new", 1)
        async with client5(node, clean=False, values=STAYS) as five:
            assert await five.take(1) == [b"new"]


async def test_client_that_returns_after_its_session_expired_finds_no_backlog(monkeypatch):
    monkeypatch.setattr(session_expiry, "SECOND_S", 0.001)
    async with running(limits=ALWAYS) as node:
        async with client5(node, clean=False, values=[(p.SESSION_EXPIRY, 1)]) as five:
            await five.subscribe(("t", 1))
            node.broker.sessions["c"].uses_log = True
            node.broker.route("t", b"old", 1)
            assert node.broker.log.cursors
        await node.until(lambda: not node.broker.sessions)
        assert not node.broker.log.cursors
        assert lost(node) == [("c", 1, LossCause.EXPIRED)]
        assert not node.broker.router.counters.last_dropped_offline, "it is no problem"
        async with client5(node, clean=False, values=STAYS) as five:
            await five.subscribe(("t", 1))
            node.broker.route("t", b"new", 1)
            node.request_flush()
            assert await five.take(1) == [b"new"]


async def test_session_that_has_to_go_is_named_with_what_it_loses():
    async with running(limits=Limits(copies_max=0, sessions_max=1)) as node:
        await leave(node, ("t", 1))
        for _ in range(3):
            node.broker.route("t", b"x", 1)
        (waiting,) = node.broker.statistics().log.waiting
        assert (waiting.kind, waiting.name, waiting.messages) == ("client", "c", 3)
        async with client(node, "another", clean=False):
            pass
        await node.until(lambda: "c" not in node.broker.sessions)
        found = node.broker.statistics()
        (loss,) = found.log.lost
        assert (loss.name, loss.messages, loss.from_ms) == ("c", 3, waiting.since_ms)
        assert "too many sessions" in loss.cause
        assert (found.counters.dropped_offline, found.log.waiting) == (3, ())


# Past messages.


@pytest.mark.slow
@pytest.mark.parametrize("qos", [0, 1])
async def test_past_goes_over_into_the_present_without_a_skip_or_a_repeat(qos):
    async with running() as node, client(node) as late, client(node) as pub:
        node.broker.keep_past(["home/#", "other"], 3600)
        node.retained["home/lamp"] = (b"retained", 1)
        sent = [b"%d" % number for number in range(2500)]
        for payload in sent[:2000]:
            node.broker.route("home/lamp", payload, qos)
            node.broker.route("other", b"x", qos)
        assert await late.subscribe("$past/1h/home/+", 1) == 1
        pub.send(*(packets.encode_publish("home/lamp", n, qos, packet_id=1) for n in sent[2000:]))
        assert await late.take(2500) == sent
        late.send(b"\xa2\x13\0\2\0\x0f$past/1h/home/+")
        await late.expect(packets.UNSUBACK)
        assert node.broker.statistics().subscriptions == 0


async def test_past_begins_at_its_time_and_not_before_what_is_kept(monkeypatch):
    async with running() as node:
        node.broker.keep_past(["#"], 7200)
        running_ms, wall_ns = clock._running_ms(), clock.time.time_ns()
        passed_ms = [0]
        monkeypatch.setattr(clock, "_running_ms", lambda: running_ms + passed_ms[0])
        monkeypatch.setattr(clock.time, "time_ns", lambda: wall_ns + passed_ms[0] * 1_000_000)
        for payload in (b"150", b"100", b"50"):  # minutes ago
            node.broker.route("t", payload, 0)
            passed_ms[0] += 50 * 60_000
        for since, expected in (("1h", [b"50"]), ("7d", [b"100", b"50"]), ("1m", [])):
            async with client5(node) as late:
                assert (await late.subscribe((f"$past/{since}/t", 0)))[-1] == 0
                if not expected:
                    node.broker.route("t", b"now", 0)
                node.request_flush()
                assert await late.take(len(expected) or 1) == (expected or [b"now"])
                await late.quiet()


@pytest.mark.parametrize(
    ("topic_filter", "reason"),
    [
        ("$past/1h", "must look like $past/1h/home/#"),
        ("$past/1h/$share/g/t", "no other `$` filter"),
        ("$past/home/#", "'home' is not a duration"),
        ("$past/60/t", "'60' is not a duration"),
        ("$past/0s/t", "longer than 0"),
        ("$past/1h/mesh/#", ""),
        ("$past", "must look like $past/1h/home/#"),
        ("$PAST/1h/t", "must look like $past/1h/home/#"),
        ("$share/g/$past/1h/t", "no other `$` filter"),
        ("$past/1h/office/+", "`keep_topics` in [store] has none of these"),
    ],
)
async def test_invalid_past_is_refused_with_the_reason(topic_filter, reason, caplog):
    async with running() as node, client(node) as late:
        node.broker.keep_past(["+", "mesh/#"], 60)
        assert await late.subscribe(topic_filter) == packets.SUBACK_REFUSED
        assert reason in caplog.text


async def test_filters_that_read_the_past_at_once_are_limited():
    async with running() as node, client5(node) as late:
        node.broker.keep_past(["#"], 60)
        router, session = node.broker._router, node.broker.sessions["c"]
        codes = [
            subscriptions.subscribe(router, session, f"$past/1h/{n}", 0)
            for n in range(PASTS_MAX + 1)
        ]
        assert codes == [0] * PASTS_MAX + [packets.SUBACK_REFUSED]
        await late.quiet()


@pytest.mark.parametrize("was_kept", [False, True])
async def test_past_is_refused_where_nothing_is_kept(caplog, was_kept):
    async with running() as node, client(node) as late:
        if was_kept:  # before a restart without `keep`
            node.broker.log.open(CursorKind.PAST, "", 3600)
        assert await late.subscribe("$past/1h/t") == packets.SUBACK_REFUSED
        assert "set `keep` in [store]" in caplog.text


@pytest.mark.parametrize(
    ("since", "said"),
    [
        ("60", b"'60' is not a duration"),
        ("2h", b"keeps only the last 90m"),
        ("1h", b""),
    ],
)
async def test_suback_says_why_a_past_is_refused_or_shortened(since, said, monkeypatch):
    async with running() as node, client5(node) as late:
        node.broker.keep_past(["#"], 5400)
        later_ns, later_ms = clock.time.time_ns() + 10**13, clock._running_ms() + 10**7
        monkeypatch.setattr(clock, "_running_ms", lambda: later_ms)
        monkeypatch.setattr(clock.time, "time_ns", lambda: later_ns)
        late.send(subscribe5((f"$past/{since}/t", 0)), subscribe5(("u", 0)))
        first, second = await late.expect(packets.SUBACK), await late.expect(packets.SUBACK)
        assert said in first
        assert (first[2] > 0, second[2:]) == (bool(said), b"\0\0")


@pytest.mark.slow
async def test_past_that_a_client_does_not_get_is_named():
    async with running(limits=Limits(inflight_messages_max=1)) as node:
        node.broker.keep_past(["#"], 60)
        for _ in range(MESSAGES_AT_ONCE + 1):
            node.broker.route("t", b"", 1)
        for name in ("gone", "slow"):
            async with client(node, name, clean=name == "slow") as late:
                await late.subscribe("$past/1m/t", 1)
                await late.take(1)
                if name == "slow":
                    cursor = node.broker.log.cursors[CursorKind.PAST, ""]
                    await cursor.skip_to(cursor.end)
                    await late.take(MESSAGES_AT_ONCE - 1)
                    await node.until(lambda: not node.broker.sessions["slow"].pasts)
            await node.until(lambda: node.broker.statistics().connections == 0)
        assert lost(node) == [("gone", 0, LossCause.PAST_LEFT), ("slow", 0, LossCause.PAST_GONE)]


async def test_session_that_has_to_go_also_loses_what_is_in_flight():
    async with running(limits=Limits(sessions_max=1)) as node:
        async with client(node, "first", clean=False) as first:
            await first.subscribe("t", 1)
            node.broker.route("t", b"", 1)
            node.request_flush()
            await first.publish()
        await node.until(lambda: node.broker.statistics().connections == 0)
        await leave(node, ("t", 1))
        assert lost(node) == [("first", 1, LossCause.TOO_MANY_SESSIONS)]


async def test_expired_messages_make_room_when_all_queues_are_full():
    async with running(limits=Limits(queued_bytes_max=64_000)) as node:
        await leave(node, ("t", 1))
        session = node.broker.sessions["c"]
        node.broker.route("t", b"command", 1)
        for _ in range(7):
            session.deliver_qos12(2 | 1 << EXPIRES_SHIFT, b"\0\1t", bytes(10_000))
        node.broker.route("t", bytes(2_000), 1)
        assert (session.waiting, lost(node)) == (2, [])
