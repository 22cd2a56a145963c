"""The router and its sessions, without sockets: what each client is sent, and when."""

import asyncio
import time
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from flockmq_broker.base.errors import Refused
from flockmq_broker.mesh.tables.write_barrier import WriteBarrier
from flockmq_broker.mqtt import packets
from flockmq_broker.mqtt.client_packets import IDENTIFIER_SHIFT, NO_LOCAL, ConnectOptions
from flockmq_broker.mqtt.user_properties.alert import AlertMark
from flockmq_broker.security.identity.member import Role
from flockmq_broker.server.clients.routing import subscriptions
from flockmq_broker.server.clients.routing.rights import SessionRights
from flockmq_broker.server.clients.routing.router import Router
from flockmq_broker.server.ingress import TurnResult
from flockmq_broker.server.limits import Limits
from tests.broker.server.clients.harness import FakeNode

pytestmark = pytest.mark.virtual_time


class Client:
    """A connection that records what is written to it."""

    is_command = lagging = False

    def __init__(self, router, name, topic_filter=None, qos=2, *, clean=True, **options):
        self.router, self.packets, self.dropped = router, [], ""
        self.session, self.is_resumed = router.open_session(name, self, clean=clean, **options)
        if topic_filter is not None:
            subscriptions.subscribe(router, self.session, topic_filter, qos)

    def write_packets(self, frames):
        self.packets += packets.PacketParser().packets(b"".join(frames))

    def set_lagging(self, *, lagging):
        self.lagging = lagging

    def drop(self, reason, _code):
        self.dropped = reason

    def leave(self):
        self.router.release_session(self.session, self)

    def take(self, result=None):
        """End a turn, and return the packets since the last call: payloads of messages, and kinds of others."""
        self.router.writes.touch(self.session)
        self.router.writes.flush(result or TurnResult())
        taken, self.packets = self.packets, []
        return [body[-1:] if kind == packets.PUBLISH else kind for kind, _, body in taken]


def router_with(**limits):
    node = FakeNode()
    node.hold = True
    node.broker = router = Router(node, "a", Limits(**limits))
    router.slices.is_over = lambda: False
    return router


async def test_acknowledgements_wait_for_the_commit_the_sync_and_a_slowed_topic():
    router = router_with()
    slowed, other = Client(router, "slowed"), Client(router, "other")
    router.log.throttle.topics.add("busy")
    for client, topic in (slowed, "busy"), (other, "calm"):
        client.session.writable_topics.add(topic)
        client.session.replies.acknowledge(packets.PUBACK, 1)
    for result in TurnResult(committed=False), TurnResult(turn=2, durable=1):
        assert (slowed.take(result), other.take(result)) == ([], [])
    router.writes.on_synced(2)
    assert (len(slowed.packets), len(other.packets)) == (0, 1)
    router.log.throttle.topics.clear()
    router.writes.release_slowed()
    assert len(slowed.packets) == 1


async def test_acknowledgement_waits_until_the_last_lagging_client_has_caught_up():
    router = router_with()
    publisher = Client(router, "publisher")
    router.writes.lagging.update("ab")
    publisher.session.replies.acknowledge(packets.PUBACK, 1)
    assert publisher.take() == []
    for name, count in ("a", 0), ("b", 1):
        router.writes.release_publishers(name)
        router.writes.flush(TurnResult())
        assert len(publisher.packets) == count


@pytest.mark.parametrize(
    ("packet_id", "is_resent", "left"),
    [(1, False, {2, 3}), (2, False, {1, 3}), (2, True, {1, 2, 3}), (3, False, {1, 2, 3})],
)
async def test_inherited_packet_id_is_freed_by_a_new_message_only(packet_id, is_resent, left):
    router = router_with()
    replies = Client(router, "c", clean=False).session.replies
    replies.acknowledge(packets.PUBREC, 1)
    replies.inherit([1, 2])
    replies.acknowledge(packets.PUBREC, 3)
    replies.free_if_inherited(packet_id, is_resent=is_resent)
    if is_resent:
        replies.free_if_inherited(packet_id, is_resent=False)
    assert replies.incoming == left
    taken, released = (
        [values[1] for kind, values in router.journal.changes if kind == each]
        for each in ("take", "release")
    )
    assert (taken, {*taken} - {*released}) == ([1, 2, 3], left)


async def test_flood_at_qos_0_loses_its_oldest_messages_but_none_at_qos_1():
    router = router_with(qos0_queue_bytes_max=1_000)
    client = Client(router, "c", "t")
    router.route("t", b"!", 1)
    for last in b"abcdefgh":
        router.route("t", bytes(199) + bytes([last]), 0)
    assert client.take() == [b"!", b"g", b"h"]
    assert router.counters.shed == 6


async def test_congested_socket_holds_qos_0_back_and_a_new_connection_forgets_it():
    router = router_with()
    client = Client(router, "c", "t", clean=False)
    client.session.set_congested(congested=True)
    router.route("t", b"1", 0)
    assert (client.take(), client.session.can_write_more) == ([], False)
    client.session.set_congested(congested=False)
    router.route("t", b"2", 0)
    assert client.take() == [b"1", b"2"]
    client.session.set_congested(congested=True)
    router.route("t", b"3", 0)
    client.leave()
    client = Client(router, "c", clean=False)
    router.route("t", b"4", 0)
    assert client.take() == [b"4"]


@pytest.mark.parametrize(("qos", "size_bytes"), [(0, 6), (1, 8)])
@pytest.mark.parametrize("is_value", [False, True])
async def test_message_fits_a_clients_maximum_packet_size_to_the_byte(qos, size_bytes, is_value):
    router = router_with()
    if is_value:
        router.ingress.retained = {"a": (b"1", qos), "b": (b"22", qos)}
    client = Client(router, "c", "+", options=ConnectOptions(packet_bytes_max=size_bytes + 1))
    if not is_value:
        router.route("a", b"1", qos)
        router.route("b", b"22", qos)
    assert (client.take(), router.counters.too_long_for_client) == ([b"1"], 1)


async def test_client_lags_above_the_threshold_and_until_a_quarter_of_it_is_sent():
    router = router_with(lag_messages=8, inflight_messages_min=1, inflight_messages_max=1)
    client, lags = Client(router, "c", "t"), []
    for _ in range(10):
        router.route("t", b"1", 1)
        lags.append(client.lagging)
    assert lags == [False] * 9 + [True]
    for packet_id, is_lagging in enumerate([True, True, True, False], 1):
        assert client.session.on_acknowledgement(packets.PUBACK, packet_id)
        client.take()
        assert client.lagging == is_lagging


@pytest.mark.parametrize(("options", "is_bridge"), [(1, True), (1 | NO_LOCAL, False)])
async def test_backlog_in_the_log_has_none_of_the_messages_that_a_client_does_not_want_back(
    options, is_bridge
):
    router = router_with()
    client = Client(router, "c", "t", options, bridge=is_bridge)
    router.pause(client.session)
    router.publisher.publish(client.session, "t", b"own", 1, retained=False)
    assert client.session.cursor is None
    router.route("t", b"other", 1)
    assert client.session.cursor is not None
    assert client.take() == []


@pytest.mark.parametrize("clean", [True, False])
async def test_message_at_qos_0_waits_at_the_barrier_behind_its_topic_and_counts_towards_it(clean):
    router, barrier = router_with(), WriteBarrier()
    client, counted = Client(router, "c", "+", clean=clean), []
    barrier.turn, barrier.topics["held"], barrier.count = 2, 2, counted.append
    for topic, payload, qos in ("held", b"1", 2), ("held", b"2", 0), ("free", b"3", 0):
        router.route(topic, payload, qos)
    assert (client.take(TurnResult(barrier=barrier)), counted) == ([b"3"], [9])
    barrier.move(0, 2)
    assert client.take() == [b"1", b"2"]


@pytest.mark.parametrize(
    ("then", "got"), [("nothing", [b"1"]), ("newer", []), ("unsubscribed", []), ("left", [])]
)
async def test_sample_is_sent_only_if_no_newer_value_has_come_and_it_is_still_wanted(then, got):
    router, waiting = router_with(), []
    router.ingress.retained["t"] = b"1", 1
    router.ingress.defer_initial = lambda _, callback: waiting.append(callback) is None
    client = Client(router, "c", "t", clean=False)
    assert client.take() == []
    if then == "unsubscribed":
        subscriptions.unsubscribe(router, client.session, "t")
    if then == "left":
        client.leave()
    waiting[0](then == "newer")
    if then == "left":
        client = Client(router, "c", clean=False)
    router.writes.flush(TurnResult())
    assert [body[-1:] for *_, body in client.packets] == got


async def test_membership_of_a_program_is_kept_or_refused_without_a_trace():
    router = router_with(subscriptions_max=1)
    for _ in range(2):
        subscriptions.keep_membership(router, "first", "$share/crew/jobs")()
    with pytest.raises(Refused, match="no room"):
        subscriptions.keep_membership(router, "second", "$share/crew/other")
    (session,) = router.sessions.values()
    assert (session.subscriptions, session.clean) == ({"$share/crew/jobs": 1}, False)
    assert session.expiry_s == 7 * 24 * 3600


async def test_tracker_sees_each_message_in_flight_or_queued_and_can_withhold_one():
    router, queued = router_with(inflight_messages_min=1, inflight_messages_max=1), []
    client = Client(router, "c", "t", clean=False)
    client.session.tracker = SimpleNamespace(
        admits=lambda _, payload, *__: payload != b"0",
        on_queued=lambda *each: queued.append(each),
    )
    for payload in b"0", b"1", b"2":
        router.route("t", payload, 1, global_id=payload)
    assert client.take() == [b"1"]
    session = client.session
    assert queued == [(session.oldest_serial, b"1"), (session.unsent()[0][0], b"2")]
    assert (session.waiting, session.unacknowledged) == (1, 2)


async def test_new_subscriber_gets_the_value_before_a_live_message_and_only_with_room():
    router = router_with(inflight_messages_min=1, inflight_messages_max=1)
    client = Client(router, "c")
    client.take()
    router.ingress.retained = {"a": (b"1", 1), "b": (b"2", 0), "c": (b"3", 1)}
    subscriptions.subscribe(router, client.session, "+", 1)
    router.route("c", b"4", 0)
    for is_congested in True, False:
        client.session.set_congested(congested=is_congested)
        assert client.session.can_write_more != is_congested
    assert (client.take(), client.session.can_write_more) == ([b"1", b"2"], False)
    client.session.on_acknowledgement(packets.PUBACK, 1)
    assert client.session.can_write_more
    assert (client.take(), client.session.can_write_more) == ([b"3", b"4"], False)


async def test_each_client_gets_a_message_at_qos_0_with_its_own_subscription_identifier():
    router = router_with()
    clients = [
        Client(router, str(each), "t", each << IDENTIFIER_SHIFT, options=ConnectOptions())
        for each in (7, 8)
    ]
    router.route("t", b"!", 0)
    router.writes.flush(TurnResult())
    assert [each.packets[0][2] for each in clients] == [b"\0\1t\2\x0b\7!", b"\0\1t\2\x0b\x08!"]
    assert (router.counters.packets_out, router.counters.messages_out) == (2, 2)


async def test_value_at_qos_0_follows_a_backlog_unless_its_topic_has_become_exclusive():
    router = router_with()
    Client(router, "c", "+", clean=False).leave()
    for topic in "ab":
        router.ingress.client_publish(topic, b"1", 1, retained=True)
        router.ingress.client_publish(topic, topic.encode(), 0, retained=True)
    router.ingress.is_exclusive = lambda topic: topic == "b"
    client = Client(router, "c", clean=False)
    assert client.take() + client.take() == [b"1", b"1", b"a"]


async def test_unacknowledged_message_is_not_repeated_on_a_topic_that_has_become_exclusive():
    router = router_with()
    client = Client(router, "c", "+", clean=False)
    for topic in "ab":
        router.route(topic, topic.encode(), 1)
    client.leave()
    router.ingress.is_exclusive = lambda topic: topic == "a"
    assert Client(router, "c", clean=False).take() == [b"b"]


async def test_backlog_waits_until_each_pause_has_ended():
    router = router_with()
    session = Client(router, "c", "t", clean=False).session
    for step in router.pause, router.pause, router.resume:
        step(session)
        assert not session.wants_more
    router.resume(session)
    assert session.wants_more


async def test_reply_that_confirms_a_change_of_a_persistent_session_demands_a_sync():
    router = router_with()
    client = Client(router, "c", clean=False)
    for confirm in (
        lambda: client.session.replies.acknowledge(packets.PUBREC, 1),
        lambda: client.session.replies.release(1),
        lambda: client.session.replies.release(2),
    ):
        router.journal.binding = False
        confirm()
        assert router.journal.binding
        assert client.take(TurnResult(turn=2, durable=1)) == []
    client.session.replies.release(3)
    assert client.take(TurnResult(committed=False)) == []
    assert sorted(client.take(TurnResult(turn=3, durable=3))) == [
        packets.PUBREC,
        *[packets.PUBCOMP] * 3,
    ]


async def test_session_knows_since_when_its_messages_wait():
    router = router_with()
    client = Client(router, "c", "t", clean=False)
    client.leave()
    since_ms = time.time() * 1_000
    for _ in range(2):
        router.route("t", b"1", 1)
        await asyncio.sleep(5)
    assert client.session.waiting_since_ms == pytest.approx(since_ms, abs=2)


async def test_values_that_were_not_sent_before_two_disconnects_come_once():
    router = router_with()
    router.ingress.retained = {"a": (b"1", 1), "b": (b"2", 1)}
    for topic_filter in "+", "a":
        Client(router, "c", topic_filter, clean=False).leave()
    assert Client(router, "c", clean=False).take() == [b"1", b"2"]


async def test_slow_consumers_are_dropped_and_counted():
    router = router_with(replay_messages_max=1)
    router.ingress.retained = {"a": (b"1", 0), "b": (b"2", 0)}
    assert [Client(router, name, "+").dropped for name in "xy"] == ["slow consumer"] * 2
    assert (router.counters.slow_consumers, router.connected, router.connected_max) == (2, 2, 2)


@pytest.mark.parametrize(("role", "is_allowed"), [(Role.DEVICE, False), (Role.OPERATOR, True)])
async def test_alerts_mark_needs_its_right_also_on_a_topic_that_the_client_has_used(
    role, is_allowed
):
    router = router_with()
    session, identity = Client(router, "c").session, SimpleNamespace(role=role, name="other")
    session.client = SimpleNamespace(identities=lambda _: [identity], described=str, amqtt=None)
    for properties in b"", AlertMark("gas-1", "a", "a", "x", "on", 0).encoded():
        router.publisher.publish(session, "t", b"1", 1, retained=False, properties=properties)
    assert (len(router.ingress.published), router.counters.forbidden) == (
        (2, 0) if is_allowed else (1, 1)
    )


async def test_no_local_withholds_an_own_message_that_is_routed_at_the_end_of_the_turn():
    router = router_with()
    client = Client(router, "c", "t", 1 | NO_LOCAL, options=ConnectOptions())
    router.ingress.client_publish = lambda *_, **__: 7
    router.publisher.publish(client.session, "t", b"1", 1, retained=True)
    for payload, origin, clock in (b"1", "a", 7), (b"2", "b", 7), (b"3", "a", 8):
        router.route("t", payload, 1, source=(origin, clock, False))
    assert client.take() == [b"2", b"3"]


async def test_own_message_that_only_a_filter_at_qos_0_wants_back_does_not_wait_in_the_log():
    router = router_with()
    client = Client(router, "c", "+", 1 | NO_LOCAL, options=ConnectOptions())
    subscriptions.subscribe(router, client.session, "t", 0)
    router.pause(client.session)
    router.publisher.publish(client.session, "t", b"1", 1, retained=False)
    assert (client.take(), client.session.cursor) == ([b"1"], None)


async def test_current_command_does_not_pose_as_a_retained_value():
    router = router_with()
    router.ingress.retained = {"command": (b"1", 0), "value": (b"2", 0)}
    router.ingress.is_leased = "command".__eq__
    client = Client(router, "c", "+")
    router.writes.flush(TurnResult())
    assert [(flags & 1, body[-1:]) for _, flags, body in client.packets] == [(0, b"1"), (1, b"2")]


async def test_absent_clients_get_their_messages_through_the_log_while_memory_is_short():
    router = router_with(queued_bytes_max=100_000)
    clients = [Client(router, name, name, clean=False) for name in ("large", "small")]
    for client in clients:
        client.leave()
    router.route("large", bytes(60_000), 1)
    router.route("small", b"1", 1)
    session = clients[1].session
    assert (session.queued_bytes, session.cursor is not None) == (0, True)


async def test_only_open_connections_count_against_a_certificate():
    router = router_with()
    cart, desk = (SimpleNamespace(identity=SimpleNamespace(name=each)) for each in ("cart", "desk"))
    clients = [Client(router, name, clean=False) for name in "abcde"]
    clients[0].leave()
    for client, holder in zip(clients, (cart, cart, cart, desk, None), strict=True):
        client.session.client = SimpleNamespace(holder=holder)
    assert (router.connections_of(cart), router.connections_of(desk)) == (2, 1)


async def test_session_collects_messages_before_its_client_has_ever_connected():
    router = router_with()
    session = router.create_session("c", clean=False)
    subscriptions.subscribe(router, session, "t", 1 | 7 << IDENTIFIER_SHIFT)
    router.route("t", b"1", 1)
    assert Client(router, "c", clean=False).take() == [b"1"]


@pytest.mark.parametrize("qos", [0, 1])
async def test_refusal_of_the_plugins_holds_at_once_and_ends_with_the_connection(qos):
    router = router_with()
    client = Client(router, "c", "t", clean=False)
    client.take()
    access = SimpleNamespace(
        may_receive=lambda *_, **__: False, is_asking=False, close=lambda: None
    )
    client.session.restrict(access)
    router.route("t", b"1", qos)
    assert client.take() == []
    client.leave()
    assert router.all_access() == []


@pytest.mark.parametrize(("flags", "is_reported"), [(2, True), (3, False), (0, False)])
async def test_only_unsent_past_messages_above_qos_0_are_a_loss(flags, is_reported):
    session = Client(router_with(), "c", clean=False).session
    session.add_past([(flags, b"\0\1t", b"1")])
    assert session.lacks_past == is_reported


async def test_command_is_told_that_its_message_was_not_stored_and_gets_nothing_more():
    router = router_with()
    client = Client(router, "c", "t")
    client.is_command = True
    client.session.replies.acknowledge(packets.PUBACK, 1)
    assert client.take(TurnResult(committed=False)) == []
    assert "cannot store" in client.dropped
    router.route("t", b"1", 0)
    assert client.take() == []


async def test_reply_to_a_client_that_has_left_is_not_written():
    client = Client(router_with(), "c", clean=False)
    client.leave()
    client.session.replies.acknowledge(packets.PUBACK, 1)
    assert client.take() == []


async def test_values_that_exceed_one_write_follow_in_the_next_ones():
    router = router_with(unsent_bytes_high=1)
    router.ingress.retained = {"a": (b"1", 0), "b": (b"2", 0)}
    client = Client(router, "c", "+")
    assert [client.take() for _ in range(2)] == [[b"1"], [b"2"]]


async def test_client_that_has_caught_up_does_not_lag_while_plugins_decide_on_its_last_message():
    router = router_with(lag_messages=2)
    client, allowed = Client(router, "c", "+"), set()
    client.take()
    access = SimpleNamespace(may_receive=lambda field, *_, **__: field in allowed, is_asking=True)
    client.session.restrict(access)
    for topic in "aaab":
        router.route(topic, topic.encode(), 1)
    assert (client.take(), client.lagging) == ([], True)
    allowed.add(b"\0\1a")
    assert (client.take(), client.lagging) == ([b"a"] * 3, False)


async def test_returning_client_lags_when_its_queue_grows_again_after_it_has_caught_up():
    router = router_with(lag_messages=2, inflight_messages_min=1, inflight_messages_max=1)
    Client(router, "c", "t", clean=False).leave()
    for _ in range(4):
        router.route("t", b"1", 1)
    client = Client(router, "c", clean=False)
    for packet_id in range(1, 5):
        assert (client.take(), client.lagging) == ([b"1"], False)
        client.session.on_acknowledgement(packets.PUBACK, packet_id)
    for _ in range(4):
        router.route("t", b"2", 1)
    assert client.lagging


async def test_acknowledgement_of_a_stored_message_still_waits_for_its_slowed_topic():
    router = router_with()
    client = Client(router, "c")
    router.log.throttle.topics.add("busy")
    client.session.writable_topics.add("busy")
    client.session.replies.acknowledge(packets.PUBACK, 1)
    assert client.take() == []
    router.log.throttle.topics.clear()
    router.writes.release_slowed()
    assert len(client.packets) == 1


async def test_message_at_the_barrier_is_written_when_that_moves_without_a_further_one():
    router, barrier = router_with(), WriteBarrier()
    client = Client(router, "c", "t")
    barrier.turn, barrier.topics["t"] = 2, 2
    router.route("t", b"1", 2)
    assert client.take(TurnResult(barrier=barrier)) == []
    barrier.move(0, 2)
    router.writes.release_held()
    router.writes.flush(TurnResult())
    assert len(client.packets) == 1


async def test_migration_learns_that_a_client_has_left_and_then_that_its_session_has_expired():
    router = router_with()
    router.migration = Mock()
    Client(router, "c", clean=False, options=ConnectOptions(session_expiry_s=5)).leave()
    await asyncio.sleep(10)
    told = [name for name, *_ in router.migration.method_calls]
    assert told == ["on_left", "on_expired", "on_removed"]


async def test_further_checks_do_not_prolong_the_grace_period_of_a_missing_user(monkeypatch):
    monkeypatch.setattr(f"{SessionRights.__module__}.MISSING_USER_S", 10)
    router = router_with()
    Client(router, "c@user:bob", "t", clean=False).leave()
    rights = SessionRights(router, None, None)
    rights._is_user_missing = lambda _: True
    for _ in range(2):
        assert router.sessions
        rights.check_identities()
        await asyncio.sleep(6)
    assert not router.sessions
