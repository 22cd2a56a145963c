"""Tests that a gateway leaves out only what another one has really sent; without a network."""

from random import Random

import pytest

from flockmq_broker.mesh.clocks.clock import LOGICAL_BITS
from flockmq_broker.mesh.events import DeliveryEvent, Gap
from flockmq_broker.mesh.wire.bundle import Header, lane_of
from flockmq_broker.optional.bridge.filters import Filter
from flockmq_broker.optional.bridge.outbound import sent_clocks
from flockmq_broker.optional.bridge.outbound.progress import (
    OTHERS_MAX,
    UNREPORTED_MAX,
    GatewayProgress,
)
from flockmq_broker.optional.bridge.outbound.sent_clocks import WIDEST, SentClocks
from flockmq_broker.storage.delivery_log.continuity import ALONE, RunTracker
from flockmq_broker.storage.delivery_log.entry import LogEntry

NOW_MS = 1_800_000_000_000


class Gateway:
    """Gets bundles of one message each from the device x."""

    def __init__(self, name):
        self.name, self.progress, self.runs = name, GatewayProgress({}), RunTracker(name, lambda: 1)
        self.progress.on_announcement("someone", {}, 1)
        self.entries = []

    def get(self, *numbers, qos=1, incarnation=1, ahead_ms=0, retained=False, in_bundle=1):
        for number in numbers:
            clock = NOW_MS + ahead_ms + number << LOGICAL_BITS
            lane = lane_of(2, reliable=qos > 0)
            header = Header("x", lane, incarnation, number, in_bundle, clock, 0, 0)
            self.runs.on_event(
                DeliveryEvent("x", incarnation, [None], rebuild=False, header=header)
            )
            position = len(self.entries) + 1
            entry = LogEntry(position, NOW_MS, b"", "t", b"%d" % number, qos, "x", clock, retained)
            self.runs.annotate([entry])
            self.entries.append(entry)

    def send(self):
        self.progress.on_sent(self.entries, has_keep=True)
        self.entries = []

    def hear(self, other):
        ranges = other.progress.next_report(everything=True)
        self.progress.on_announcement(other.name, ranges, len(self.entries) + 1)
        self.progress.on_filters(other.name, (), differ=False)
        return ranges

    def unsent(self):
        left, unsent = self.entries, []
        while left:
            count = self.progress.skip_reported(iter(left), has_keep=True)
            unsent += [] if count else [int(left[0].payload)]
            left = left[count or 1 :]
        return unsent


@pytest.fixture
def pair():
    return Gateway("a"), Gateway("b")


def test_short_gap_in_a_reliable_stream_is_left_to_the_other_gateway(pair):
    active, standby = pair
    standby.get(*range(1, 10))
    active.get(1, 2, 3)
    active.runs.on_event(Gap("x", lane_of(2, reliable=True), (1, 3), (1, 5)))
    active.get(6, 7, 8)
    active.send()
    (ranges,) = standby.hear(active).values()
    assert len(ranges) == 2
    assert standby.unsent() == [4, 5, 9]
    assert standby.progress.left_to == {"a": 6}


def test_own_large_message_that_is_not_joined_is_left_to_the_other_gateway():
    active, standby = Gateway("x"), Gateway("b")
    standby.get(1, 2, 3)
    active.get(1)
    active.runs.on_event(Gap("x", lane_of(2, reliable=True), (1, 1), (1, 2)))
    active.get(3)
    active.send()
    standby.hear(active)
    assert standby.unsent() == [2]


@pytest.mark.parametrize(
    ("theirs", "unsent"),
    [
        (Filter("#", 1, keep_s=60), []),
        (Filter("t", 1), [1]),
        (Filter("other", 1, keep_s=60), [1]),
        (Filter("(/#/+[\0", -1, keep_s=-1), [1]),
    ],
)
def test_announcement_counts_only_for_what_its_gateway_logs_in_that_backlog(pair, theirs, unsent):
    active, standby = pair
    for gateway in pair:
        gateway.get(1)
    active.send()
    standby.hear(active)
    standby.progress.on_filters("a", [theirs], differ=True)
    assert standby.unsent() == unsent


@pytest.mark.parametrize("active_keeps", [False, True])
def test_nothing_is_repeated_if_only_one_gateway_has_keep(pair, active_keeps):
    active, standby = pair
    for gateway in pair:
        gateway.get(1, 2)
    active.progress.on_sent(active.entries, has_keep=active_keeps)
    standby.hear(active)
    standby.progress.on_filters("a", [Filter("t", 1, keep_s=60 * active_keeps)], differ=True)
    assert standby.progress.skip_reported(iter(standby.entries), has_keep=not active_keeps) == 2


def test_announcement_counts_only_once_the_filters_of_its_gateway_are_known(pair):
    """A gateway that has just started may hear the active one before that hears it, and so names its filters."""
    active, standby = pair
    for gateway in pair:
        gateway.get(1)
    active.send()
    standby.progress.on_announcement("a", active.progress.next_report(everything=False), 2)
    assert standby.unsent() == [1]
    standby.progress.on_filters("a", (), differ=False)
    assert standby.unsent() == []


def test_value_that_comes_as_history_begins_no_range(pair):
    active, standby = pair
    standby.get(*range(1, 10), retained=True)
    active.get(8, retained=True)
    active.runs.on_event(DeliveryEvent("x", 1, [None], rebuild=True))
    old = LogEntry(2, NOW_MS, b"", "t", b"2", 1, "x", NOW_MS + 2 << LOGICAL_BITS, retained=True)
    active.runs.annotate([old])
    active.entries.append(old)
    active.get(9, retained=True)
    active.send()
    standby.hear(active)
    assert standby.unsent() == [*range(1, 8)]


@pytest.mark.parametrize("seed", range(10))
def test_exactly_the_lost_ones_of_a_best_effort_stream_are_left_to_the_other_gateway(pair, seed):
    (active, standby), chance = pair, Random(seed)
    all_numbers = range(1, UNREPORTED_MAX)
    arrived = [number for number in all_numbers if chance.random() < 0.8]
    active.get(*sorted(arrived, key=lambda number: number + 3 * chance.random()), qos=0)
    active.send()
    standby.get(*all_numbers, qos=0)
    standby.hear(active)
    assert standby.unsent() == sorted({*all_numbers} - {*arrived})


def test_best_effort_bundle_that_came_in_part_ends_a_range(pair):
    active, standby = pair
    active.get(1, qos=0)
    active.get(2, qos=0, in_bundle=2)
    active.get(3, qos=0)
    active.send()
    (ranges,) = standby.hear(active).values()
    assert len(ranges) == 3


def test_messages_after_a_clock_was_set_back_do_not_count_as_sent(pair):
    active, standby = pair
    active.get(1, 2, 3)
    active.send()
    standby.get(1, 2, 3, incarnation=2)
    standby.hear(active)
    assert standby.unsent() == [1, 2, 3]


def test_value_with_a_stamp_from_the_future_covers_no_later_one(pair):
    active, standby = pair
    for gateway in pair:
        gateway.get(1, retained=True)
        gateway.get(2, retained=True, ahead_ms=3_600_000)
    active.send()
    standby.get(3, retained=True)
    standby.hear(active)
    assert standby.unsent() == [3]


def test_false_announcement_takes_nothing_from_the_future_and_is_named_with_what_it_takes(pair):
    gateway, honest = pair
    gateway.get(1, 2)
    stream = "x 1 21"
    gateway.progress.on_announcement("liar", {stream: [(0, 2**63)]}, len(gateway.entries) + 1)
    gateway.progress.on_filters("liar", (), differ=False)
    gateway.get(3, 4)
    honest.get(3)
    honest.send()
    gateway.hear(honest)
    assert gateway.unsent() == [4]
    assert gateway.progress.left_to == {"liar": 2, "b": 1}
    assert not gateway.progress.ranges(), "nor is it passed on or stored"


def test_many_holes_are_forgotten_and_never_closed(pair):
    active, standby = pair
    active.get(*range(1, 100), *range(101, 2_000, 2), qos=0)
    active.send()
    active.progress = GatewayProgress(active.progress.ranges())
    active.hear(standby)
    standby.get(*range(1, 2_000), qos=0)
    (ranges,) = standby.hear(active).values()
    assert len(ranges) == WIDEST + 1
    unsent = standby.unsent()
    assert unsent[0] == 100 and {*range(100, 2_000, 2)} <= {*unsent}


@pytest.mark.parametrize("seed", range(3))
def test_groups_of_messages_count_like_single_ones(seed):
    """Streams that take turns, new runs, clocks that go back, and messages that only one gateway has."""
    chance, entries, clock, run = Random(seed), [], 1_000, 1
    origin, topic, qos = "x", "t", 1
    for position in range(1, 500):
        if chance.random() < 0.2:
            origin, qos = chance.choice("xy"), chance.choice([0, 1])
            topic = chance.choice(["t", "flock/v1/s/heartbeat/x"])
        run = chance.choice([ALONE, position]) if chance.random() < 0.05 else run
        clock = clock + 10 if chance.random() < 0.95 else clock - 25
        entries.append(LogEntry(position, 0, b"", topic, b"", qos, origin, clock, run=run))
    sent = [each for each in entries if each.qos or each.origin == "x"]
    together, singly, standby = GatewayProgress({}), GatewayProgress({}), GatewayProgress({})
    together.on_sent(sent, has_keep=True)
    for entry in sent:
        singly.on_sent([entry], has_keep=True)
    for active in (together, singly):
        active.on_announcement("b", {}, 1)
    ranges = together.next_report(everything=True)
    assert ranges == singly.next_report(everything=True) and len(ranges) > 4

    standby.on_announcement("a", ranges, 400)
    standby.on_filters("a", (), differ=False)
    is_left = [standby.skip_reported(iter([each]), has_keep=True) for each in entries]
    assert is_left == [each in sent and each.position < 400 for each in entries]
    counts = [standby.skip_reported(iter(entries[at:]), has_keep=True) for at in range(499)]
    assert max(counts) > 5
    assert all(all(is_left[at : at + count]) for at, count in enumerate(counts))


def test_announcements_take_bounded_memory(monkeypatch):
    monkeypatch.setattr(sent_clocks, "ALL_RANGES_MAX", 100)
    sent, progress = SentClocks(), GatewayProgress({})
    for number in range(20):
        sent.merge({f"x {number} 1": [(n, n) for n in range(10)]})
        progress.on_announcement(f"device-{number}", {}, 1)
    assert [number for number in range(20) if f"x {number} 1" in sent] == [*range(10, 20)]
    assert len(progress._others) == OTHERS_MAX
