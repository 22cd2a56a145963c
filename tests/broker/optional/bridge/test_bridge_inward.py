"""Tests the inward half of a bridge without a broker: what enters the mesh, and when it is acknowledged."""

import asyncio
from functools import partial

import pytest

from flockmq_broker.base.errors import Refused, StoreFailed, TooLong
from flockmq_broker.base.runtime.read_delay import ReadDelay
from flockmq_broker.mqtt import packets
from flockmq_broker.mqtt.broker_packets import Connack
from flockmq_broker.mqtt.limits import MESSAGE_BYTES_MAX
from flockmq_broker.optional.bridge.filters import BridgeFilters, Filter, overlap, without_covered
from flockmq_broker.optional.bridge.inbound import receiver as bridge_inward
from flockmq_broker.optional.bridge.inbound.receiver import (
    INCOMING_BYTES_MAX,
    INCOMING_MAX,
    InwardForwarder,
)
from flockmq_broker.security.acl.permissions import client_may_publish
from tests.support.waiting import until


class Mesh:
    """A node that refuses messages or fails to store them on request."""

    def __init__(self):
        self.published = []
        self.values = {}
        self.refuse = False
        self.disk = asyncio.Event()
        self.disk.set()
        self.broken = False

    def publish_nowait(self, topic, payload, *, qos=0, retained=False, via=0, properties=b"", **_):
        if self.refuse:
            raise Refused
        self.published.append((topic, payload, qos, retained, via))
        return 1

    async def committed(self):
        await self.disk.wait()
        if self.broken:
            raise StoreFailed("the disk is full")

    def retained_value(self, topic):
        return self.values.get(topic)

    @property
    def retained(self):
        return self

    def properties(self, topic):
        return b""


class Outward:
    def __init__(self):
        self.newer = set()

    def check_conflict(self, topic):
        return topic in self.newer

    def check_expired(self, topic, payload):
        return payload == b"expired"


class Connection:
    """Records what is sent to the foreign broker."""

    mqtt5 = False
    connack = Connack()
    delay = ReadDelay()

    def __init__(self):
        self.written = b""
        self.closed = ""
        self.paused = False

    def pause(self, *, paused):
        self.paused = paused

    def write(self, data):
        self.written += data

    def close(self, reason):
        self.closed = reason

    @property
    def acknowledged(self):
        parser = packets.PacketParser()
        parser.feed(self.written)
        return [
            packets.parse_packet_id(body)
            for kind, _, body in parser.packets()
            if kind == packets.PUBACK
        ]


def open_inward(*, omits_own=True, is_subscribed=True, entering=(Filter("#", 1),)):
    mesh, outward, connection = Mesh(), Outward(), Connection()
    may_publish = partial(client_may_publish, device="a", client=None, secured=True)
    filters = BridgeFilters(entering, (Filter("both/#", 1),))
    inward = InwardForwarder(filters, mesh, outward, 7, may_publish)
    inward.open(connection, omits_own=omits_own, is_subscribed=is_subscribed)
    return mesh, outward, connection, inward


def receive(inward, topic, payload, number=0, *, retained=False):
    packet = packets.encode_publish(
        topic, payload, int(number > 0), packet_id=number, retained=retained
    )
    parser = packets.PacketParser(2 << 20)
    parser.feed(packet)
    ((_, flags, body),) = parser.packets()
    inward.on_publish(flags, body)


@pytest.mark.parametrize(
    ("one", "other", "overlaps"),
    [("a/+", "+/b", True), ("a/#", "+", True), ("a/+", "a", False), ("a/+", "b/+", False)],
)
def test_filters_overlap_if_a_topic_matches_both(one, other, overlaps):
    assert overlap(one, other) is overlap(other, one) is overlaps


async def test_message_is_acknowledged_once_it_is_stored():
    mesh, _, connection, inward = open_inward()
    mesh.disk.clear()
    receive(inward, "t", b"1", 1)
    receive(inward, "t", b"2", 2)
    receive(inward, "t", b"fresh")
    await asyncio.sleep(0)
    assert mesh.published == [
        ("t", b"1", 1, False, 7),
        ("t", b"2", 1, False, 7),
        ("t", b"fresh", 0, False, 7),
    ]
    assert connection.acknowledged == []
    mesh.disk.set()
    await until(lambda: connection.acknowledged == [1, 2], "the acknowledgements")


async def test_refused_messages_wait_in_order_without_acknowledgement(monkeypatch):
    monkeypatch.setattr(bridge_inward, "RETRY_S", 0.001)

    mesh, _, connection, inward = open_inward()
    mesh.refuse = True
    for number in range(1, 6):
        receive(inward, "t", b"%d" % number, number)
    await until(lambda: inward.counters["in_refused"] > 10, "some attempts")
    assert connection.acknowledged == []
    mesh.refuse = False
    await until(lambda: connection.acknowledged == [1, 2, 3, 4, 5], "the acknowledgements")
    assert [payload for _, payload, *_ in mesh.published] == [b"1", b"2", b"3", b"4", b"5"]


async def test_refused_qos_0_message_is_dropped():
    mesh, _, _, inward = open_inward()
    mesh.refuse = True
    receive(inward, "t", b"x")
    mesh.refuse = False
    receive(inward, "t", b"y")
    assert [payload for _, payload, *_ in mesh.published] == [b"y"]


async def test_messages_are_acknowledged_once_they_can_be_stored(monkeypatch):
    """If the connection closed, the broker would repeat them again and again."""
    monkeypatch.setattr(bridge_inward, "STORE_RETRY_S", 0.001)

    mesh, _, connection, inward = open_inward()
    mesh.broken = True
    receive(inward, "t", b"x", 1)
    await asyncio.sleep(0.01)
    assert not (connection.acknowledged or connection.closed)
    mesh.broken = False
    await until(lambda: connection.acknowledged == [1], "the acknowledgement")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("count", "size_bytes"),
    [(INCOMING_MAX + 1, 1), (INCOMING_BYTES_MAX // 200_000 + 1, 200_000)],
    ids=["many", "large"],
)
async def test_connection_is_not_read_while_too_many_messages_wait(monkeypatch, count, size_bytes):
    monkeypatch.setattr(bridge_inward, "RETRY_S", 0.001)

    mesh, _, connection, inward = open_inward()
    mesh.refuse = True
    for number in range(1, count):
        receive(inward, "t", bytes(size_bytes), number)
    assert not inward.is_full
    receive(inward, "t", bytes(size_bytes), count)
    assert inward.is_full
    connection.paused = True  # as the bridge sets it
    mesh.refuse = False
    await until(
        lambda: connection.acknowledged == list(range(1, count + 1)), "all acknowledgements"
    )
    assert not connection.paused


@pytest.mark.parametrize(
    ("topic", "payload"),
    [
        ("$SYS/x", b""),
        ("local/x", b""),
        ("mesh/v1/a/b", b""),
        ("t", bytes(MESSAGE_BYTES_MAX + 1)),
        ("x/" * 80 + "x", b""),
        ("home/a\tb", b""),
    ],
    ids=["broker topic", "local topic", "link topic", "too large", "too deep", "control character"],
)
async def test_message_that_the_mesh_cannot_carry_is_acknowledged_and_counted(topic, payload):
    mesh, _, connection, inward = open_inward()
    receive(inward, topic, payload, 1)
    receive(inward, topic, payload)
    await until(lambda: connection.acknowledged == [1], "the acknowledgement")
    assert mesh.published == []
    assert inward.counters["in_ignored"] == 2


@pytest.mark.parametrize("omits_own", [False, True])
async def test_value_that_one_too_long_replaces_at_the_broker_is_deleted(omits_own):
    mesh, _, connection, inward = open_inward(omits_own=omits_own)
    mesh.values["t"] = b"old"
    for number, topic in enumerate("tu", 1):
        receive(inward, topic, bytes(MESSAGE_BYTES_MAX + 1), number, retained=omits_own)
    await until(lambda: connection.acknowledged == [1, 2], "the acknowledgements")
    assert mesh.published == [("t", b"", 1, True, 7)]


async def test_message_that_is_too_long_for_its_topic_holds_up_no_other():
    mesh, _, connection, inward = open_inward()
    publish = mesh.publish_nowait

    def publish_short(topic, payload, **options):
        if len(payload) > 5:
            raise TooLong
        publish(topic, payload, **options)

    mesh.publish_nowait = publish_short
    for number, payload in enumerate((b"too long", b"short"), 1):
        receive(inward, "t", payload, number)
    await until(lambda: connection.acknowledged == [1, 2], "the acknowledgements")
    assert [payload for _, payload, *_ in mesh.published] == [b"short"]


async def test_message_of_a_filter_that_was_removed_does_not_enter():
    filters = (Filter("in/#", 1), Filter("$share/plant/shared/#", 1))
    mesh, _, connection, inward = open_inward(entering=filters)
    for number, topic in enumerate(("in/x", "removed/x", "shared/x"), 1):
        receive(inward, topic, b"1", number)
    await until(lambda: connection.acknowledged == [1, 2, 3], "the acknowledgements")
    assert [topic for topic, *_ in mesh.published] == ["in/x", "shared/x"]
    assert inward.counters["in_ignored"] == 1


@pytest.mark.parametrize("topic", ["count/b/cars", "model/occupancy", "call/a/door/c/1"])
async def test_clients_of_a_bridge_cannot_publish_as_another_device_or_operator(topic):
    mesh, _, connection, inward = open_inward()
    receive(inward, f"flock/v1/town/{topic}", b"1", 1)
    receive(inward, "flock/v1/town/count/a/machines", b"1", 2)
    await until(lambda: connection.acknowledged == [1, 2], "the acknowledgements")
    assert [topic for topic, *_ in mesh.published] == ["flock/v1/town/count/a/machines"]
    assert inward.counters["in_forbidden"] == 1


async def test_retained_value_replaces_the_meshs_unless_the_broker_has_not_received_that():
    mesh, outward, _, inward = open_inward(is_subscribed=False)
    mesh.values = {
        "in/same": b"1",
        "in/x": b"1",
        "both/x": b"1",
        "both/y": b"1",
        "both/z": b"",
    }
    outward.newer = {"both/y", "both/z", "in/x"}
    for topic in ("in/same", "in/x", "in/new", "both/x", "both/y", "both/z"):
        receive(inward, topic, b"1" if topic == "in/same" else b"2", 1, retained=True)
    receive(inward, "both/x", b"", 2, retained=True)
    assert [(topic, payload) for topic, payload, *_ in mesh.published] == [
        ("in/x", b"2"),
        ("in/new", b"2"),
        ("both/x", b"2"),
        ("both/x", b""),
    ]


async def test_equal_retained_value_enters_unless_a_subscription_repeats_it():
    mesh, _, _, inward = open_inward(is_subscribed=False)
    mesh.values = {"both/x": b"1"}
    receive(inward, "both/x", b"1", 1, retained=True)
    assert mesh.published == []
    inward.may_repeat = False
    receive(inward, "both/x", b"1", 1, retained=True)
    assert mesh.published == [("both/x", b"1", 1, True, 7)]


async def test_queried_value_enters_if_it_is_newer():
    mesh, outward, connection, inward = open_inward()
    mesh.values = {"in/same": b"1", "both/x": b"1", "both/y": b"1"}
    outward.newer = {"both/y"}
    for topic in ("in/same", "both/x", "both/y"):
        inward.on_retained_value(topic, b"1" if topic == "in/same" else b"2")
    await asyncio.sleep(0)
    assert mesh.published == [("both/x", b"2", 1, True, 7)]
    assert connection.written == b""


async def test_queried_value_does_not_undo_a_change_in_the_mesh_unless_it_is_new():
    mesh, _, _, inward = open_inward()
    receive(inward, "in/alarm", b"on", 1, retained=True)
    mesh.values["in/alarm"] = b""
    inward.on_retained_value("in/alarm", b"on")
    assert len(mesh.published) == 1
    inward.on_retained_value("in/alarm", b"off")
    assert mesh.published[1:] == [("in/alarm", b"off", 1, True, 7)]


async def test_queried_value_that_the_mesh_had_not_taken_before_a_disconnection_enters_later():
    mesh, _, connection, inward = open_inward()
    mesh.refuse = True
    inward.on_retained_value("in/state", b"on")
    inward.close()
    mesh.refuse = False
    inward.open(connection, omits_own=True, is_subscribed=True)
    inward.on_retained_value("in/state", b"on")
    assert mesh.published == [("in/state", b"on", 1, True, 7)]
    mesh.refuse, mesh.values = True, {"in/state": b""}
    receive(inward, "in/state", b"event", 1)
    inward.close()
    mesh.refuse = False
    inward.open(connection, omits_own=True, is_subscribed=True)
    inward.on_retained_value("in/state", b"on")
    assert len(mesh.published) == 1, "the mesh has deleted it since"


async def test_values_of_other_topics_are_remembered_at_the_limit(monkeypatch):
    monkeypatch.setattr(bridge_inward, "HASHES_MAX", 2)

    mesh, _, _, inward = open_inward()
    receive(inward, "in/alarm", b"on", 1, retained=True)
    for number in range(3):
        receive(inward, "in/state", b"%d" % number, 1, retained=True)
    mesh.values["in/alarm"] = b""
    mesh.published.clear()
    inward.on_retained_value("in/alarm", b"on")
    assert mesh.published == []


async def test_if_the_broker_returns_own_messages_others_on_a_retained_topic_count_as_retained():
    mesh, _, _, inward = open_inward(omits_own=False)
    mesh.values = {"in/state": b"1", "in/gone": b""}
    receive(inward, "in/state", b"2", 1)
    receive(inward, "in/state", b"", 2)
    receive(inward, "in/gone", b"event", 3)
    assert [retained for *_, retained, _ in mesh.published] == [True, True, False]
    inward.close()


async def test_repeated_message_does_not_replace_values_that_were_compared_since():
    """A broker such as nats-server repeats it half a minute after the bridge has connected again."""

    mesh, _, connection, inward = open_inward(omits_own=False)
    mesh.values["both/lamp"] = b"mesh"

    def repeat(topic, payload, number):
        body = packets.encode_publish(topic, payload, 1, packet_id=number)[2:]
        inward.on_publish(packets.FLAG_DUP | 2, body)

    repeat("both/lamp", b"queued", 1)
    inward.may_resend = False
    repeat("both/lamp", b"old", 2)
    repeat("events", b"alarm", 3)
    assert [payload for _, payload, *_ in mesh.published] == [b"queued", b"alarm"]
    assert list(inward.to_query) == ["both/lamp", "events"]
    await until(lambda: connection.acknowledged == [1, 2, 3], "the acknowledgements")


def test_filters_that_another_one_covers_are_not_subscribed_to():
    entering = [("a/b", 1), ("a/#", 0), ("a/+/c", 0), ("b/+", 0), ("+/c", 1), ("$share/g/a/b", 1)]

    def kept(filters):
        return {each[:2] for each in without_covered(Filter(*each) for each in filters)}

    assert kept(entering) == {("a/#", 1), ("b/+", 0), ("+/c", 1), ("$share/g/a/b", 1)}
    assert kept([("#", 0), ("x", 1), ("#", 0)]) == {("#", 1)}
    assert kept([("a/+", 0), ("a", 0)]) == {("a", 0), ("a/+", 0)}
