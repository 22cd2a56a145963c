"""Tests how a bridge's parts respect an MQTT 5 broker's limits and messages' expiry, without a broker."""

from collections import Counter

from msgspec.structs import replace

from flockmq_broker.base.errors import Refused
from flockmq_broker.base.runtime.read_delay import ReadDelay
from flockmq_broker.mesh.wire.bundle import FLAG_RETAINED, QOS_SHIFT
from flockmq_broker.mqtt import packets
from flockmq_broker.mqtt import properties as p
from flockmq_broker.mqtt.broker_packets import Connack
from flockmq_broker.mqtt.topic_aliases import IncomingAliases
from flockmq_broker.optional.bridge.election.announcements import GatewayAnnouncement
from flockmq_broker.optional.bridge.filters import BridgeFilters, Filter
from flockmq_broker.optional.bridge.inbound import receiver as bridge_inward
from flockmq_broker.optional.bridge.inbound.receiver import InwardForwarder
from flockmq_broker.optional.bridge.outbound.messages import OutgoingMessage
from flockmq_broker.optional.bridge.outbound.send_queue import PublishEncoder, SendQueue
from flockmq_broker.optional.bridge.outbound.sender import OutwardForwarder
from flockmq_broker.optional.bridge.retained.properties import are_equal
from flockmq_broker.topics.delivered import Delivered
from tests.support.waiting import until


def expiry(seconds):
    return p.encode_properties([(p.MESSAGE_EXPIRY, seconds)])[1:]


def sent(data):
    """Return payload, flags and properties of each PUBLISH."""
    parser = packets.PacketParser()
    parser.feed(data)
    found = []
    for _, flags, body in parser.packets():
        _, payload, _, properties = packets.read_publish(flags, body, IncomingAliases(0).resolve)
        found.append((payload, flags, properties))
    return found


def queue_for(**limits):
    queue = SendQueue()
    queue.on_connected(PublishEncoder(mqtt5=True, limits=Connack(**limits)))
    return queue


def test_no_more_messages_are_in_flight_than_the_broker_accepts():
    queue = queue_for(receive_maximum=2)
    for number in range(5):
        queue.add(OutgoingMessage("t", b"%d" % number, retained=False))
    assert len(sent(queue.next_packets(0)[1])) == 2
    assert queue.next_packets(0)[1] == b""
    queue.on_acknowledged(1)
    assert [payload for payload, *_ in sent(queue.next_packets(0)[1])] == [b"2"]
    queue.on_connected(PublishEncoder(mqtt5=True, limits=Connack(receive_maximum=1)))
    assert [payload for payload, *_ in sent(queue.next_packets(0)[1])] == [b"1"]


def test_message_over_the_brokers_packet_size_is_not_sent_and_smaller_ones_are():
    queue = queue_for(packet_bytes_max=50)
    for size in (10, 42, 43, 100, 10):  # 42 bytes fit with 8 bytes of header, topic and packet id
        queue.add(OutgoingMessage("t", bytes(size), retained=size == 100))
    messages, data, too_long = queue.next_packets(0)
    assert [len(message.payload) for message in too_long] == [43, 100]
    assert [len(payload) for payload, *_ in sent(data)] == [10, 42, 10, 0]
    assert messages[-1] == OutgoingMessage("t", b"", retained=True), (
        "the broker's value is outdated"
    )
    assert len(messages) == len(queue) == 4
    assert queue.rejected == 2
    assert queue.is_rejected("t"), "that the broker has no value must not delete the mesh's"
    for packet_id in queue.sent_ids():
        queue.on_acknowledged(packet_id)
    assert not queue.retained_topics
    assert not queue.is_rejected("t")


def test_rejected_message_is_removed_and_the_next_ones_on_its_topic_are_sent():
    queue = queue_for()
    queue.add(OutgoingMessage("t", b"1", retained=True))
    queue.next_packets(0)
    assert queue.on_rejected(1) == OutgoingMessage("t", b"1", retained=True)
    assert queue.on_rejected(1) is None
    queue.add(OutgoingMessage("t", b"12", retained=True))
    assert [payload for payload, *_ in sent(queue.next_packets(0)[1])] == [b"", b"12"]
    assert (queue.rejected, queue.acknowledged) == (1, 0)
    queue.on_rejected(3, for_topic=True)
    assert not queue.next_packets(0)[1], "the value that it has there is of others"


def test_time_in_the_queue_counts_towards_the_expiry():
    queue = queue_for()
    kept = expiry(10) + b"\x01\x01"
    queue.add(OutgoingMessage("t", b"expired", False, expiry(3), 3_000))
    queue.add(OutgoingMessage("t", b"value", True, expiry(3), 3_000))
    queue.add(OutgoingMessage("t", b"kept", False, kept, 10_000))
    data = queue.next_packets(4_200)[1]
    assert sent(data) == [(b"", 3, b""), (b"kept", 2, expiry(6) + b"\x01\x01")]
    assert queue.expired == 2
    queue.on_connected(PublishEncoder(mqtt5=True))
    again = sent(queue.next_packets(60_000)[1])
    assert again[1] == (b"kept", 10, expiry(1) + b"\x01\x01"), "0 s would mean no expiry"


def test_retain_flag_is_left_out_if_the_broker_retains_nothing():
    message = OutgoingMessage("t", b"1", retained=True)
    for retain_available in (False, True):
        limits = Connack(retain_available=retain_available)
        packet = PublishEncoder(mqtt5=True, limits=limits).encode(message, 0)
        assert packet[0] & 1 == retain_available


def test_properties_are_compared_without_their_order_and_the_seconds_passed():
    users = b"\x26\0\1a\0\1b\x26\0\1a\0\1c"
    ours = expiry(60) + b"\x03\0\1t" + users
    assert are_equal(ours, expiry(57) + users + b"\x03\0\1t")
    assert not are_equal(ours, expiry(30) + b"\x03\0\1t" + users)
    assert not are_equal(ours, b"\x03\0\1t" + users)
    assert not are_equal(ours, expiry(60) + b"\x03\0\1t" + users[7:] + users[:7])


class NothingRetained:
    """A node whose retained values have all expired."""

    @property
    def retained(self):
        return self

    def entries(self, topic_filter):
        return [(topic_filter, b"", 1)]

    def properties(self, topic):
        return b""


def value(topic, payload, clock, *, expiry_s=0, rebuild=False):
    properties = expiry(expiry_s) if expiry_s else b""
    published_ns = 10**12 if expiry_s else 0
    flags = 1 << QOS_SHIFT | FLAG_RETAINED
    return Delivered(
        "b", 1, clock, 0, topic, payload, True, rebuild, flags, published_ns, properties
    )


def test_value_that_a_new_gateway_learns_as_history_is_sent_and_one_from_its_disk_is_not():
    both = (Filter("#", 0),)
    outward = OutwardForwarder(
        BridgeFilters(both, both), NothingRetained(), 7, lambda *_: None, Counter()
    )
    outward.on_delivered([value("learnt", b"1", 1, rebuild=True)])
    outward.on_delivered([replace(value("stored", b"1", 2, rebuild=True), incarnation=0)])
    assert outward.unsent_topics() == ["learnt"]


def test_expired_value_is_deleted_at_an_older_broker_only_if_that_still_has_it(monkeypatch):
    now_ns = [10**12]
    monkeypatch.setattr("time.monotonic_ns", lambda: now_ns[0])
    both = (Filter("#", 0),)  # so that no message waits in a log
    outward = OutwardForwarder(
        BridgeFilters(both, both), NothingRetained(), 7, lambda *_: None, Counter()
    )
    outward.on_delivered([value("old", b"2", 2, expiry_s=9, rebuild=True)])
    outward.on_delivered([value("old", b"1", 1, rebuild=True)])  # history in another order
    outward.update_role(GatewayAnnouncement("active", connected=True))
    for topic in ("sent", "changed", "replaced"):
        outward.on_delivered([value(topic, b"1", 3, expiry_s=9)])
    outward.on_delivered([value("replaced", b"2", 4)])
    now_ns[0] += 12 * 10**9
    # The active device may have stopped before it deleted them.
    outward.update_role(GatewayAnnouncement("active", connected=True))
    outward._recent_s.clear()
    outward.update_role(None)
    assert outward.unsent_topics() == ["changed", "old", "sent"]
    connection = Connection()
    connection.mqtt5, connection.unsent_bytes = False, 0
    outward.open(connection)
    outward.remember_acknowledged(enabled=True)
    outward.update_role(None)
    assert connection.written == [], "newer values may arrive"
    assert not outward.check_expired("changed", b"2")
    outward.on_delivered([value("changed", b"2", 5)])
    assert outward.check_expired("old", b"2") and outward.has_newer("old")
    outward.remember_acknowledged(enabled=False)
    outward.update_role(None)
    parser = packets.PacketParser()
    parser.feed(b"".join(connection.written))
    found = [packets.parse_publish(flags, body) for _, flags, body in parser.packets()]
    assert found == [("changed", b"2", 1), ("old", b"", 2), ("sent", b"", 3)]


class FullMesh:
    """Refuses messages until `opens` is set."""

    def __init__(self):
        self.opens = False
        self.published = []

    def publish_nowait(self, topic, payload, **options):
        if not self.opens:
            raise Refused
        self.published.append((payload, options["properties"]))

    async def committed(self):
        pass


class Connection:
    """Records what is sent to the broker."""

    mqtt5 = True
    connack = Connack()
    delay = ReadDelay()
    read_until_s = 0.0

    def __init__(self):
        self.written = []

    def pause(self, *, paused):
        pass

    def write(self, data):
        self.written.append(data)


async def test_incoming_properties_are_kept_and_waiting_counts_towards_the_expiry(monkeypatch):
    now_ns = [10**12]
    monkeypatch.setattr(bridge_inward, "RETRY_S", 0.001)
    monkeypatch.setattr("time.monotonic_ns", lambda: now_ns[0])

    mesh, connection = FullMesh(), Connection()
    filters = BridgeFilters((Filter("#", 1),), ())
    inward = InwardForwarder(filters, mesh, None, 7, lambda topic: True)
    inward.open(connection, omits_own=True, is_subscribed=False)
    assert connection.written == [b"\x82\x07\0\1\0\0\1#\x0d"], "No Local, Retain As Published"
    for number, block in enumerate((b"", expiry(9), b"\x26\0\1a\0\1b" + expiry(9)), start=1):
        packet = packets.publish_frame(2, b"\0\1t", b"1", number, p.with_length(block))
        inward.on_publish(2, packet[2:], mqtt5=True)
    inward.on_publish(2, b"\0\1t\0\4\2\x7f\0", mqtt5=True)
    assert mesh.published == []
    now_ns[0] += 4 * 10**9
    mesh.opens = True
    await until(lambda: len(connection.written) == 2, "the acknowledgements")
    assert mesh.published == [
        (b"1", b""),
        (b"1", expiry(5)),
        (b"1", expiry(5) + b"\x26\0\1a\0\1b"),
    ]
    assert inward.counters["in_ignored"] == 1
    assert connection.written[1] == b"".join(
        packets.encode_ack(packets.PUBACK, n) for n in (1, 2, 3, 4)
    )
