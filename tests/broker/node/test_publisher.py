"""A device's own messages reach its MQTT sessions once and in order, whichever way each of them takes."""

import asyncio
import time
from types import SimpleNamespace

import msgspec
import pytest

from flockmq.testing import LocalFleet
from flockmq_broker.base.errors import PublishForbidden
from flockmq_broker.mesh.events import DeliveryEvent, MeshFullError
from flockmq_broker.mesh.tables.fleet_size import FleetSize
from flockmq_broker.mesh.wire.bundle import Message
from flockmq_broker.mesh.wire.expiry import with_expiry
from flockmq_broker.mqtt import packets
from flockmq_broker.node.publisher import Publisher
from flockmq_broker.node.steps import Steps
from flockmq_broker.node.turn_schedule import TurnSchedule
from tests.broker.node.clients import session
from tests.broker.node.fleet import Listener, established, start
from tests.support.waiting import until


class Sessions:
    def __init__(self):
        self.trie = SimpleNamespace(count=1)
        self.shared_subscriptions = SimpleNamespace(has_new_division=False)
        self.router = SimpleNamespace(global_id_users=0)
        self.routed = []

    def route(self, topic, payload, qos, **_):
        self.routed.append((topic, payload))


class Mesh:
    """Gives global ids, and has room for everything."""

    def __init__(self):
        self.retained = SimpleNamespace(has_room=lambda *_: True)
        self.muting = SimpleNamespace(is_unread=lambda *_: False)
        self.fleet_size = FleetSize()
        self.clock = 0

    def has_room_for_clients(self, *, reliable):
        return True

    def publish(self, *_, **__):
        self.clock += 1
        return self.clock


def note_in(options):
    """Return a stand-in for `Mesh.publish` that notes the fields of its options."""

    def publish(_topic, _payload, _now_ns, *groups):
        for group in groups:
            options.update(msgspec.structs.asdict(group))

    return publish


def publisher():
    requests = dict.fromkeys(("request_flush", "request_send", "request_sync"), lambda: None)
    sessions, local = (
        Sessions(),
        Publisher("a", Mesh(), None, None, (), Steps("a", TurnSchedule()), **requests),
    )
    local.serve(sessions)
    return sessions, local


def message(clock, qos, *, retained=False):
    return Message(clock, qos << 1 | retained, 0, 0, "t", b"%d" % clock)


def test_messages_after_a_deferred_message_are_deferred_too():
    sessions, local = publisher()
    kinds = [(1, False, "t"), (0, False, "t"), (1, True, "t"), (1, False, "t")]
    kinds.append((0, False, "flock/v1/s/reply/b/a/x"))
    messages = []
    for clock, (qos, retained, topic) in enumerate(kinds, 1):
        assert local.publish(topic, b"%d" % clock, qos, retained=retained) == clock
        if topic == "t":
            messages.append(message(clock, qos, retained=retained))
    assert [payload for _, payload in sessions.routed] == [b"1", b"2"]
    local.deliver(DeliveryEvent("a", 1, messages, rebuild=False))
    assert [payload for _, payload in sessions.routed] == [b"1", b"2", b"3", b"4"]
    local.on_turn_end()
    local.publish("t", b"9", 0, retained=False)
    assert sessions.routed[-1] == ("t", b"9")


def test_only_messages_for_local_sessions_bypass_the_mesh():
    _, local = publisher()

    def bypasses(topic, payload):
        return not local.client_publish(topic, payload, 0, retained=False)

    assert bypasses("t", b"1")
    assert not bypasses("flock/v1/home/heartbeat/a", b"2")
    local.publish("t", b"3", 1, retained=True)
    assert not bypasses("t", b"4")  # it would overtake
    local.on_turn_end()
    local._link_count = 1
    assert not bypasses("t", b"5")
    local._link_count, local.subscribed = 0, ("t",)
    assert bypasses("unread", b"6")
    assert not bypasses("t", b"7")


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_new_neighbour_gets_what_is_published_from_then_on(tmp_path):
    one = await start("a", tmp_path)
    async with session(one, clean=True, present=False) as raw:
        raw.send(packets.encode_publish("t", b"alone"))
        assert await raw.rest() == []
        assert one.statistics().mesh.counters.get("published", 0) == 0
        assert not one.ingress.has_neighbours()
        other = await start("b", tmp_path, [one])
        received = Listener(other)
        await until(lambda: "a" in established(other) and not other.joining, "a link")
        raw.send(packets.encode_publish("t", b"together"))
        await until(lambda: received.payloads("t") == [b"together"], "the message")
        assert one.ingress.has_neighbours()  # so clients leave it time
        await other.stop()
        await until(lambda: not one.ingress.has_neighbours(), "the link to go")
        raw.send(packets.encode_subscribe(1, [("t", 0)]), packets.encode_publish("t", b"alone"))
        assert (await raw.rest())[-1][2].endswith(b"alone")
    await one.stop()


def test_messages_of_two_devices_may_have_the_same_clock():
    sessions, local = publisher()
    clock = local.publish("t", b"own", 1, retained=False)
    local.deliver(DeliveryEvent("b", 1, [message(clock, 1)], rebuild=False))
    local.deliver(DeliveryEvent("a", 1, [message(clock, 1)], rebuild=False))
    local.deliver(DeliveryEvent("b", 1, [message(8, 1)], rebuild=True))
    assert [payload for _, payload in sessions.routed] == [b"own", b"%d" % clock]


@pytest.mark.slow_cases
@pytest.mark.parametrize("qos", [0, 1, 2])
async def test_messages_arrive_once_and_in_order_among_retained_ones(tmp_path, qos):
    node = await start("a", tmp_path)
    async with session(node, clean=True, present=False) as sub:
        await sub.subscribe("t", qos)
        node.clients.sessions["s"].window.client_connected(receive_maximum=300)
        for number in range(300):
            node.publish_nowait("t", b"%d" % number, qos=qos, retained=number % 7 == 3)
            if number % 5 == 0:
                await asyncio.sleep(0)
        seen = [int((await sub.publish())[2]) for _ in range(300)]
        assert seen == list(range(300))
        assert await sub.rest() == []
    await node.stop()


@pytest.mark.virtual_time
async def test_deleted_values_are_not_counted_as_retained():
    async with LocalFleet("a") as fleet:
        node = fleet["a"]
        await node.publish("kept", "on", retain=True)
        count = node._node.ingress.retained_count()
        for payload in ("on", ""):
            await node.publish("deleted", payload, retain=True)
        assert node._node.ingress.retained_count() == count


def test_invalid_qos_is_refused():
    with pytest.raises(ValueError, match="QoS must be 0, 1 or 2"):
        publisher()[1].publish("t", b"1", 3, retained=False)


@pytest.mark.virtual_time
async def test_command_reaches_the_own_clients_although_the_mesh_is_full(tmp_path, monkeypatch):
    def refuse(*_, **__):
        raise MeshFullError

    node = await start("a", tmp_path)
    async with session(node, clean=True, present=False) as drive:
        await drive.subscribe("speed")
        with monkeypatch.context() as patch:
            patch.setattr(node._mesh, "publish", refuse)
            node.leased_topics.publish("speed", b"go", 100, b"stop")
            await asyncio.sleep(0.2)
        assert [each[2] for each in await drive.messages()] == [b"go", b"stop"]
    await node.stop()


@pytest.mark.virtual_time
@pytest.mark.parametrize(
    ("is_sample", "has_next", "answers"), [(True, True, [True]), (True, False, [False]), (False, False, [])]
)  # fmt: skip
async def test_new_subscriber_of_a_sample_waits_for_the_next_value(is_sample, has_next, answers):
    (_, local), clocks, got = publisher(), {"t": 5}, []
    local.current_clock = lambda topic: clocks.get(topic, 0)
    local.retained_entry = lambda _: None
    local._mesh.muting.has_only_sample = lambda *_: is_sample
    assert not local.defer_initial("other", got.append)
    assert local.defer_initial("t", got.append) == is_sample
    await asyncio.sleep(0.65)
    assert got == []
    clocks["t"] += has_next
    await asyncio.sleep(0.2)
    assert got == answers


@pytest.mark.parametrize(
    ("topic", "qos", "global_id_users", "is_routed"),
    [
        ("t", 1, 0, True),
        ("t", 0, 1, True),
        ("t", 1, 1, False),
        ("t", 2, 0, False),
        ("flock/v1/s/reply/b/a/x", 0, 0, False),
    ],
)
def test_only_a_message_that_needs_neither_commit_nor_global_id_nor_route_is_delivered_at_once(
    topic, qos, global_id_users, is_routed
):
    sessions, local = publisher()
    sessions.router.global_id_users = global_id_users
    local.publish(topic, b"1", qos, retained=False)
    assert (bool(sessions.routed), local.has_published) == (is_routed, True)


def test_message_behind_an_unfinished_one_is_not_delivered_a_second_time():
    sessions, local = publisher()
    clock = local.publish("t", b"1", 1, retained=False)
    local.on_turn_end(unfinished=True)
    local.deliver(DeliveryEvent("a", 1, [message(clock, 1)], rebuild=False))
    assert len(sessions.routed) == 1


@pytest.mark.virtual_time
@pytest.mark.parametrize(("waited_s", "is_old"), [(0, False), (5, True)])
async def test_age_of_a_report_includes_its_wait_for_the_device(waited_s, is_old):
    (_, local), options = publisher(), {}
    local._mesh.publish = note_in(options)
    since_ns = time.monotonic_ns() - waited_s * 10**9
    local.publish("flock/v1/s/tracks/a/eye", b"{}", 0, retained=False, since_ns=since_ns)
    assert options["published_ns"] == since_ns * is_old


@pytest.mark.parametrize(
    ("topic", "qos", "sent_qos"),
    [("sensor/a/door", 1, 1), ("sensor/a/door", 0, 0), ("heartbeat/a", 1, 0)],
)
def test_only_a_reading_at_qos_1_with_a_long_expiry_is_sent_reliably(topic, qos, sent_qos):
    (_, local), options = publisher(), {}
    local._mesh.publish = note_in(options)
    local.publish(f"flock/v1/s/{topic}", b"1", qos, retained=False, properties=with_expiry(3_600))
    assert (options["qos"], options["lifetime_ms"] == 3_600_000) == (sent_qos, bool(sent_qos))
    assert not options["floods"]


def test_withholding_a_will_does_not_drop_another_devices_message_with_the_same_clock():
    _, local = publisher()
    local.leases.by_topic["t"] = None
    local.leases = SimpleNamespace(check_own=lambda *_, **__: False, admit=lambda *_: True)
    clock = local.publish("t", b"1", 1, retained=False, will=1)
    events = [DeliveryEvent(origin, 1, [message(clock, 1)], rebuild=False) for origin in "ab"]
    assert [len(local.admit(each).messages) for each in events] == [0, 1]


def test_only_a_message_that_needs_a_signature_is_refused_for_lack_of_one(monkeypatch):
    monkeypatch.setattr("flockmq_broker.node.publisher.refusal_of", lambda *_: "it is not signed")
    _, local = publisher()
    assert local.publish("t", b"1", 1, retained=True)
    with pytest.raises(PublishForbidden, match="not signed"):
        local.publish("flock/v1/s/model/m", b"{}", 1, retained=True)


@pytest.mark.parametrize(("topic", "to"), [("flock/v1/s/reply/b/a/x", "b"), ("t", "")])
def test_reply_goes_only_to_the_device_that_its_topic_names(topic, to):
    (_, local), options = publisher(), {}
    local._mesh.publish = note_in(options)
    local.publish(topic, b"1", 1, retained=False)
    assert options["to"] == to


def test_operation_on_a_local_topic_is_applied():
    (_, local), applied = publisher(), {}
    local.operations.agent = lambda topic, payload, *_: applied.update({topic: payload})
    for topic in "local/other", "local/flockmq/agent/driver/heartbeat":
        local.publish(topic, b"3", 0, retained=False)
    assert applied == {"local/flockmq/agent/driver/heartbeat": b"3"}


@pytest.mark.parametrize(("safest", "topics"), [(b"stop", ["speed"]), (None, [])])
def test_reservation_of_another_device_drops_the_waiting_commands_but_its_release_does_not(
    safest, topics
):
    (sessions, local), dropped = publisher(), []
    sessions.router.drop_waiting = dropped.append
    local.leases.on_reservation = lambda *_: None
    local._on_reservation("speed", "b", safest)
    assert dropped == topics


@pytest.mark.parametrize(("kind", "is_first"), [("inference", True), ("sensor", False)])
def test_own_clients_get_a_result_before_the_mesh(kind, is_first):
    (sessions, local), steps = publisher(), []
    sessions.router.writes = SimpleNamespace(write_early=lambda: steps.append("clients"))
    local._request_send = lambda: steps.append("mesh")
    local.publish(f"flock/v1/s/{kind}/a/drive", b"{}", 0, retained=False)
    assert steps == ["clients"] * is_first + ["mesh"]


@pytest.mark.virtual_time
@pytest.mark.parametrize("retained", [False, True])
async def test_message_that_expires_in_years_is_no_bad_frame(retained):
    async with LocalFleet() as fleet:
        a, b = [(await fleet.add_device({"device": name})).node for name in "ab"]
        received = Listener(b)
        a.publish_nowait("t", b"1", qos=1, retained=retained, properties=with_expiry(10**8))
        await asyncio.sleep(1)
        assert "bad_frames" not in b.statistics().mesh.counters
        assert received.payloads("t") == [b"1"]
