"""Tests a bridge's parts without a broker: the active device, the send queue, and echoes."""

from random import Random

import pytest

from flockmq_broker.mqtt import packets
from flockmq_broker.mqtt.broker_packets import Connack
from flockmq_broker.optional.bridge.echo import ECHO_MS, ECHOES_MAX, EchoFilter
from flockmq_broker.optional.bridge.election.announcements import (
    ANNOUNCEMENT_MS,
    LISTEN_MS,
    MS,
    RETURN_MS,
    SETTLE_MS,
    GatewayElection,
)
from flockmq_broker.optional.bridge.filters import BridgeFilters, Filter
from flockmq_broker.optional.bridge.outbound.messages import OutgoingMessage
from flockmq_broker.optional.bridge.outbound.send_queue import (
    GROUP_MIN,
    IN_FLIGHT_MAX,
    SUSPECT_HANG_UPS,
    PublishEncoder,
    SendQueue,
)
from flockmq_broker.optional.bridge.state_files import pending_retained

TICK_MS = 100


class Attached:
    """Devices attached to one broker, on virtual time. Announcements reach the devices in the same one of `parts`."""

    def __init__(self, *names):
        self.now_ms = 0
        self.elections = {name: GatewayElection(name, 0) for name in names}
        self.connected = dict.fromkeys(names, True)
        self.alive = set(names)
        self.partitions = [set(names)]
        self.history = []
        self.published = dict.fromkeys(names, 0)

    def publish(self, sender, payload):
        self.published[sender] += 1
        for part in self.partitions:
            if sender in part:
                for name in part & self.alive:
                    self.elections[name].on_announcement(sender, payload, self.now_ms * MS)

    def run(self, ms):
        for _ in range(ms // TICK_MS):
            self.now_ms += TICK_MS
            for name in sorted(self.alive):
                election, connected = self.elections[name], self.connected[name]
                election.update(self.now_ms * MS, connected=connected)
                if election.is_due(self.now_ms * MS):
                    self.publish(name, election.announcement(connected=connected))
            self.history.append(self.active())
        return self.active()

    def active(self):
        return {name for name in self.alive if self.elections[name].active}


def test_no_device_is_active_before_it_has_listened():
    fleet = Attached("a", "b")
    assert fleet.run(LISTEN_MS - TICK_MS) == set()
    assert fleet.run(SETTLE_MS + 5 * TICK_MS) == {"a"}


def test_another_device_takes_over_when_the_active_one_is_disconnected():
    fleet = Attached("a", "b", "c")
    fleet.run(6_000)
    fleet.connected["a"] = False
    assert fleet.run(SETTLE_MS + 3 * TICK_MS) == {"b"}
    fleet.connected["a"] = True
    assert fleet.run(10_000) == {"b"}, "the active device remains active"


@pytest.mark.parametrize("last", ["a", "b"])
def test_device_that_was_active_last_continues_if_all_were_disconnected(last):
    """The broker has queued messages for it."""
    fleet = Attached("a", "b")
    fleet.connected["ba"["ab".index(last)]] = False
    assert fleet.run(6_000) == {last}
    fleet.connected = {"a": False, "b": False}
    assert fleet.run(5_000) == set()
    fleet.connected = {"a": last != "a", "b": last != "b"}
    assert fleet.run(3_000) == set()
    fleet.connected = {"a": True, "b": True}
    assert fleet.run(5_000) == {last}


def test_another_device_takes_over_if_the_last_one_stays_disconnected():
    fleet = Attached("a", "b")
    fleet.run(6_000)
    fleet.connected = {"a": False, "b": False}
    fleet.run(5_000)
    fleet.connected["b"] = True
    assert fleet.run(RETURN_MS + SETTLE_MS + 2 * TICK_MS) == {"b"}


def test_another_device_takes_over_when_an_announcement_expires():
    fleet = Attached("a", "b")
    fleet.run(6_000)
    fleet.alive.remove("a")
    assert fleet.run(ANNOUNCEMENT_MS - 1_500) == set()
    assert fleet.run(1_500 + SETTLE_MS + 2 * TICK_MS) == {"b"}


def test_another_device_takes_over_at_once_when_the_active_one_resigns():
    fleet = Attached("a", "b")
    fleet.run(6_000)
    fleet.publish("a", fleet.elections["a"].resign())
    fleet.alive.remove("a")
    assert fleet.run(SETTLE_MS + 2 * TICK_MS) == {"b"}


def test_each_part_of_a_split_mesh_has_an_active_device_until_it_heals():
    fleet = Attached("a", "b", "c")
    fleet.run(6_000)
    fleet.partitions = [{"a"}, {"b", "c"}]
    assert fleet.run(6_000) == {"a", "b"}
    fleet.partitions = [{"a", "b", "c"}]
    assert fleet.run(1_500) == {"a"}


def test_device_that_stands_by_alone_is_silent_until_it_is_needed():
    fleet = Attached("a", "b")
    fleet.run(10_000)
    before = dict(fleet.published)
    fleet.run(60_000)
    assert fleet.published["b"] == before["b"]
    assert fleet.published["a"] > before["a"] + 30
    fleet.alive.remove("a")
    assert fleet.run(ANNOUNCEMENT_MS + SETTLE_MS + 2 * TICK_MS) == {"b"}


def test_devices_that_stand_by_together_agree_on_the_next_one():
    fleet = Attached("a", "b")
    fleet.run(60_000)
    fleet.alive.add("c")
    fleet.elections["c"], fleet.connected["c"] = GatewayElection("c", fleet.now_ms * MS), True
    fleet.published["c"] = 0
    fleet.partitions[0].add("c")
    fleet.run(60_000)
    fleet.alive.remove("a")
    fleet.history.clear()
    fleet.run(10_000)
    assert fleet.active() == {"b"}
    assert all(active <= {"b"} for active in fleet.history)


@pytest.mark.parametrize("seed", range(30))
def test_one_connected_device_is_active_after_random_faults(seed):
    chance = Random(seed)
    names = "abcd"
    fleet = Attached(*names)
    for _ in range(30):
        match chance.randrange(4):
            case 0:
                fleet.connected[chance.choice(names)] ^= True
            case 1:
                cut = set(chance.sample(names, 2))
                fleet.partitions = [cut, set(names) - cut]
            case 2:
                fleet.partitions = [set(names)]
            case 3:
                name = chance.choice(names)
                fleet.alive ^= {name}
                fleet.elections[name] = GatewayElection(name, fleet.now_ms * MS)
        fleet.run(chance.choice([200, 1_000, 5_000]))
    fleet.partitions = [set(names)]
    fleet.alive.add("c")
    fleet.connected["c"] = True
    fleet.run(15_000)
    assert len(fleet.active()) == 1
    assert fleet.connected[fleet.active().pop()]


def test_invalid_announcements_are_counted():
    election = GatewayElection("a", 0)
    for payload in (b"", b"{}", b'{"state":"king","connected":true}', b"[" * 5_000, b"\xff"):
        election.on_announcement("b", payload, 1)
    assert election.invalid == 5
    assert election.others(1) == {}


def parsed(data):
    parser = packets.PacketParser()
    parser.feed(data)
    return [
        (*packets.parse_publish(flags, body)[1:], bool(flags & packets.FLAG_DUP))
        for _, flags, body in parser.packets()
    ]


def queue_of(count):
    queue = SendQueue()
    for number in range(count):
        queue.add(OutgoingMessage(f"t/{number}", b"%d" % number, retained=False))
    return queue


def test_messages_in_flight_are_sent_again_first_and_in_order():
    queue = queue_of(IN_FLIGHT_MAX + 10)
    sent, data, _ = queue.next_packets(0)
    assert len(sent) == IN_FLIGHT_MAX == len(parsed(data))
    queue.on_acknowledged(1)
    queue.on_acknowledged(1)
    queue.on_acknowledged(999)
    assert queue.acknowledged == 1
    queue.on_connected(PublishEncoder())
    sent, data, _ = queue.next_packets(0)
    again = [(b"%d" % (n - 1), n, True) for n in range(2, IN_FLIGHT_MAX + 1)]
    assert parsed(data) == [*again, (b"%d" % IN_FLIGHT_MAX, IN_FLIGHT_MAX + 1, False)]
    assert [message.payload for message in sent] == [b"%d" % IN_FLIGHT_MAX]
    assert len(queue) == IN_FLIGHT_MAX + 9


def test_message_counts_as_refused_only_after_a_disconnection_with_it_alone_in_flight():
    queue = queue_of(3)
    for _ in range(SUSPECT_HANG_UPS):
        queue.on_connected(PublishEncoder())
        assert len(parsed(queue.next_packets(0)[1])) == 3
        assert not queue.on_hang_up()
    queue.on_connected(PublishEncoder())
    assert len(parsed(queue.next_packets(0)[1])) == 1
    queue.on_acknowledged(1)
    assert len(parsed(queue.next_packets(0)[1])) == 1
    assert queue.on_hang_up() == 2
    assert (len(queue), queue.rejected) == (2, 0)


def test_topics_on_which_brokers_disconnect_do_not_cross():
    filters = BridgeFilters((Filter("#", 1),), (Filter("#", 1),))
    for topic in ("a\tb", "a\x7f", "a\x85", "a\uffff", "$SYS/x", "local/x", "mesh/v1/a/b"):
        assert filters.outward_qos(topic) is None and not filters.is_two_way(topic)
    assert filters.is_two_way("a b/\u00e4/\u2713")


def test_packet_ids_in_flight_are_not_reused():
    queue = SendQueue()
    queue.add(OutgoingMessage("t", b"stuck", retained=False))
    queue.next_packets(0)
    queue._last_id = 65_530
    ids = []
    for _ in range(10):
        queue.add(OutgoingMessage("t", b"", retained=False))
        ids += [packet_id for _, packet_id, _ in parsed(queue.next_packets(0)[1])]
        queue.on_acknowledged(ids[-1])
    assert ids == [65_531, 65_532, 65_533, 65_534, 65_535, 2, 3, 4, 5, 6]


def test_each_echo_is_recognised_once_and_further_equal_messages_enter():
    echoes = EchoFilter()
    for _ in range(3):
        echoes.note("t", b"same", 0)
    assert [echoes.is_echo("t", b"same", 1) for _ in range(5)] == [True, True, True, False, False]
    assert not echoes.is_echo("t", b"other", 1)
    assert not echoes.is_echo("u", b"same", 1)


def test_missing_echo_expires():
    echoes = EchoFilter()
    echoes.note("t", b"x", 0)
    echoes.note("t", b"x", 5_000 * MS)
    assert echoes.is_echo("t", b"x", 6_000 * MS)
    assert echoes.is_echo("t", b"x", (ECHO_MS + 1) * MS), "the second publish has not expired"
    assert not echoes.is_echo("t", b"x", (ECHO_MS + 2) * MS)


@pytest.mark.parametrize("seed", range(10))
def test_echoes_match_a_simple_model(seed):
    chance = Random(seed)
    echoes, model = EchoFilter(), []
    for now_ms in range(0, 60_000, 50):
        key = chance.choice("abc")
        model = [(at, known) for at, known in model if now_ms - at < ECHO_MS]
        if chance.random() < 0.5:
            echoes.note("t", key.encode() * 100, now_ms * MS)
            model.append((now_ms, key))
        else:
            mine = [entry for entry in model if entry[1] == key]
            assert echoes.is_echo("t", key.encode() * 100, now_ms * MS) is bool(mine)
            if mine:
                model.remove(mine[0])


def test_number_of_expected_echoes_is_limited():
    echoes = EchoFilter()
    for number in range(ECHOES_MAX + 10):
        echoes.note("t", b"%d" % number, 0)
    assert len(echoes._counts) == len(echoes._order) == ECHOES_MAX


def test_topics_that_could_not_be_stored_are_written_next_time(tmp_path):
    path = tmp_path / "state" / "bridge.json"
    pending = pending_retained(path)
    pending.value = ["both/x"]
    pending.try_write()
    path.parent.mkdir()
    pending.try_write()
    assert pending_retained(path).value == ["both/x"]


def test_next_write_waits_for_a_few_pubacks_but_only_for_those_that_will_come():
    queue = queue_of(2 * IN_FLIGHT_MAX)
    queue.next_packets(0)
    for packet_id in range(1, GROUP_MIN + 1):
        assert queue.is_nearly_full
        queue.on_acknowledged(packet_id)
    assert not queue.is_nearly_full

    queue = queue_of(2 * IN_FLIGHT_MAX)
    queue.on_connected(PublishEncoder(mqtt5=True, limits=Connack(receive_maximum=2)))
    queue.next_packets(0)
    assert not queue.is_nearly_full
