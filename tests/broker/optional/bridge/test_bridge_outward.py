"""Tests the outward half of a bridge without a broker, and how it settles conflicts about retained values."""

import asyncio
from collections import Counter
from types import SimpleNamespace

import pytest

from flockmq_broker.mesh.limits import RETAINED_TOPICS_MAX
from flockmq_broker.mqtt import packets
from flockmq_broker.mqtt.broker_packets import Connack
from flockmq_broker.optional.bridge.election.announcements import GatewayAnnouncement
from flockmq_broker.optional.bridge.filters import BridgeFilters, Filter
from flockmq_broker.optional.bridge.outbound import pace
from flockmq_broker.optional.bridge.outbound import sender as bridge_outward
from flockmq_broker.optional.bridge.outbound.send_queue import IN_FLIGHT_MAX
from flockmq_broker.optional.bridge.outbound.sender import RECENT_S, OutwardForwarder
from flockmq_broker.optional.bridge.retained import sync as retained_sync
from flockmq_broker.optional.bridge.retained.sync import RetainedSync
from flockmq_broker.optional.bridge.state_files import pending_retained
from flockmq_broker.topics.delivered import Delivered
from tests.support.waiting import until


class Broker:
    """A connection to a broker that acknowledges messages when `take` is called."""

    unsent_bytes = 0
    mqtt5 = False
    connack = Connack()
    read_until_s = 0.0

    def __init__(self):
        self.parser = packets.PacketParser()
        self.taken = []

    def write(self, data):
        self.parser.feed(data)

    def take(self, outward):
        """Acknowledge all messages that have arrived, and tell whether there were any."""
        came = [packets.parse_publish(flags, body) for _, flags, body in self.parser.packets()]
        for topic, payload, packet_id in came:
            self.taken.append((topic, payload))
            outward.on_acknowledged(packet_id)
        outward.send()
        return bool(came)


class Retained:
    """The retained values of a node."""

    def __init__(self, values):
        self.values = values

    @property
    def retained(self):
        return self

    def entries(self, topic_filter):
        topics = self.values if topic_filter == "#" else {topic_filter} & self.values.keys()
        return [(topic, self.values[topic], 1) for topic in topics]

    def properties(self, topic):
        return b""


def outward_of(values, inward=(), **options):
    filters = BridgeFilters(inward, (Filter("#", 1),))
    return OutwardForwarder(filters, Retained(values), 7, lambda *_: None, Counter(), **options)


def delivered(topic, payload, *, qos=1, retained=True, via=0):
    return Delivered("b", 1, 1, 0, topic, payload, retained, False, via << 3 | qos << 1 | retained)


@pytest.mark.slow
def test_all_missing_retained_values_are_sent():
    values = {f"home/{n}": b"%d" % n for n in range(RETAINED_TOPICS_MAX)}
    outward = outward_of(values)
    broker = Broker()
    for topic in values:
        outward.send_retained(topic)
    outward.open(broker)
    while broker.take(outward) and len(broker.taken) < 2 * len(values):
        pass
    assert sorted(broker.taken) == sorted(values.items())


def test_retained_value_is_sent_as_it_is_at_that_time():
    values = {f"home/{n}": b"old" for n in range(5 * IN_FLIGHT_MAX)}
    outward = outward_of(values)
    broker = Broker()
    for topic in values:
        outward.send_retained(topic)
    outward.open(broker)
    last = f"home/{5 * IN_FLIGHT_MAX - 1}"
    values[last] = b"new"
    outward.on_delivered([delivered(last, b"new")])
    while broker.take(outward):
        pass
    assert (last, b"old") not in broker.taken
    assert (last, b"new") in broker.taken


def test_retained_values_that_find_no_room_are_sent_later():
    values = {"first": b"1", "fresh": b"2"}
    outward = outward_of(values)
    outward.on_delivered([delivered("first", b"1")])
    outward.on_delivered([delivered("fresh", b"2", qos=0)])
    outward.on_delivered([delivered("event", b"3", qos=0, retained=False)])
    broker = Broker()
    outward.open(broker)
    while broker.take(outward):
        pass
    assert broker.taken == [("first", b"1"), ("fresh", b"2")]


def test_meshs_value_is_newer_until_the_broker_acknowledges_it():
    values = {"both/x": b"1", "out/x": b"1", "both/old": b"0"}
    outward = outward_of(values, (Filter("both/#", 1),), pending=["both/old"])
    outward.on_delivered([delivered("both/x", b"1")])
    outward.on_delivered([delivered("out/x", b"1")])
    assert outward.has_newer("both/x") and outward.has_newer("both/old")
    assert outward.unsent_topics() == ["both/old", "both/x"], (
        "only topics in both directions are stored"
    )
    broker = Broker()
    outward.open(broker)
    outward.remember_acknowledged(enabled=True)
    while broker.take(outward):
        pass
    assert outward.unsent_topics() == []
    assert outward.has_newer("both/x"), "a value that arrives now may be older than the PUBACK"
    outward.on_delivered([delivered("both/old", b"1", qos=0)])
    assert outward.has_newer("both/old"), "for QoS 0 there is none"
    outward.remember_acknowledged(enabled=True)  # the next query of the same comparison
    assert outward.has_newer("both/x")
    outward.remember_acknowledged(enabled=False)
    assert not outward.has_newer("both/x")


def test_retained_value_at_qos_0_is_sent_again_if_its_connection_was_lost():
    """Otherwise the broker's older value would replace it in the mesh."""
    outward = outward_of({"both/x": b"new"}, (Filter("both/#", 1),))
    outward.open(Broker())
    outward.on_delivered([delivered("both/x", b"new", qos=0)])
    outward.flush()
    outward.close()
    assert outward.has_newer("both/x")
    broker = Broker()
    outward.open(broker)
    broker.take(outward)
    assert broker.taken == [("both/x", b"new")]


def test_broker_keeps_the_newest_message_of_a_topic_where_the_filter_says_so():
    """So Home Assistant knows a door after its restart. One that enters as well would come back as a retained value."""
    filters = BridgeFilters(
        (Filter("both/#", 1),), (Filter("#", 0), Filter("+/door", 0, retain=True))
    )
    outward = OutwardForwarder(filters, Retained({}), 7, lambda *_: None, Counter())
    broker, sent = Broker(), {}
    outward.open(broker)
    for topic in ("out/door", "both/door", "out/x"):
        for qos in (0, 1):
            outward.on_delivered([delivered(topic, b"%d" % qos, qos=qos, retained=False)])
    outward.flush()
    for _, flags, body in broker.parser.packets():
        sent.setdefault(packets.parse_publish(flags, body)[0], []).append(flags & 1)
    assert sent == {"out/door": [1, 1], "both/door": [0, 0], "out/x": [0, 0]}
    assert not outward.queue.retained_topics


def test_standby_device_sends_the_latest_changes_when_it_takes_over(monkeypatch):
    now_s = [100.0]
    monkeypatch.setattr("time.monotonic", lambda: now_s[0])
    values = {"old": b"1", "new": b"1"}
    outward = outward_of(values)
    outward.update_role(GatewayAnnouncement("active", connected=True))
    outward.on_delivered([delivered("old", b"1")])
    now_s[0] += RECENT_S
    outward.on_delivered([delivered("new", b"1")])
    outward.update_role(GatewayAnnouncement("active", connected=True))
    outward.update_role(None)
    broker = Broker()
    outward.open(broker)
    while broker.take(outward):
        pass
    assert broker.taken == [("new", b"1")]


def test_rejected_qos_0_message_is_found(monkeypatch):
    now_s = [100]
    monkeypatch.setattr("time.monotonic", lambda: now_s[0])
    monkeypatch.setattr("time.monotonic_ns", lambda: now_s[0] * 10**9)
    monkeypatch.setattr(pace, "BURST_S", 1.0)  # this test does not wait for the second message
    outward = outward_of({})
    for _ in range(20):
        now_s[0] += 1
        outward.update_role(None)
        broker = Broker()
        outward.open(broker)
        for topic in ("picture", "good"):
            outward.on_delivered([delivered(topic, b"x", qos=0, retained=False)])
        outward.flush()
        came = [packets.parse_publish(flags, body) for _, flags, body in broker.parser.packets()]
        for topic, _, number in came:
            if topic == "picture":
                outward.close(by_broker=True)
                break
            outward.on_acknowledged(number)
        else:
            break
    assert list(outward.queue.refused_topics) == ["picture"]
    assert [topic for topic, *_ in came] == ["good"] * len(came)


async def test_mesh_wins_a_conflict_if_the_broker_cannot_be_queried(monkeypatch):
    """Otherwise each side could keep the other's value."""
    monkeypatch.setattr(retained_sync, "RETRY_S", 0.0)
    monkeypatch.setattr(retained_sync, "QUIET_S", 0.0)

    class Connection(Broker):
        session_present = True

        async def wait_for_replies(self):
            await asyncio.sleep(0)

    class Query:
        async def run(self, filters):
            raise PermissionError

    both = (Filter("both/#", 1),)
    outward, connection = outward_of({"both/x": b"mesh"}, both), Connection()
    inward = SimpleNamespace(received=0, to_query={}, remember_received=lambda **_: None)
    inward.granted_filters = lambda: both
    sync = RetainedSync(BridgeFilters(both, both), Retained({}), inward, outward, Query())
    outward.conflicts["both/x"] = None
    task = asyncio.create_task(sync.run(connection))
    await until(lambda: connection.take(outward), "the mesh's value")
    assert connection.taken == [("both/x", b"mesh")]
    task.cancel()


@pytest.mark.slow
def test_filters_of_waiting_values_are_checked_once(monkeypatch):
    """They are listed every second, so with many of them that would keep the event loop busy."""
    checked, match = Counter(), BridgeFilters._match
    monkeypatch.setattr(
        BridgeFilters,
        "_match",
        lambda filters, topic: checked.update([topic]) or match(filters, topic),
    )
    outward = outward_of({}, (Filter("#", 1),))
    for number in range(RETAINED_TOPICS_MAX):
        outward.send_retained(f"home/{number}")
    for _ in range(2):
        assert len(outward.unsent_topics()) == RETAINED_TOPICS_MAX
    assert checked.total() == RETAINED_TOPICS_MAX


def test_topics_that_the_mesh_has_forgotten_do_not_wait_for_ever(monkeypatch):
    monkeypatch.setattr(bridge_outward, "PENDING_MAX", 50)
    values = {f"kept/{number}": b"1" for number in range(20)}
    outward = outward_of(values)
    for topic in values:
        outward.on_delivered([delivered(topic, b"1", qos=0)])
    for number in range(1_000):
        outward.on_delivered([delivered(f"job/{number}", b"", qos=0)])
    assert sum(outward.has_newer(f"job/{number}") for number in range(1_000)) <= 50
    assert all(map(outward.has_newer, values))


def test_file_of_an_earlier_release_opens(tmp_path):
    path = tmp_path / "bridge.json"
    path.write_bytes(b'["both/x","both/y"]')
    outward = outward_of({}, (Filter("both/#", 1),), pending=pending_retained(path).value)
    assert outward.unsent_topics() == ["both/x", "both/y"]
