"""Missing and lost messages are counted one by one, however they were bundled."""

from random import Random
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from flockmq_broker.mesh.events import Loss, RestoredState, Shortfall, StoredTotal
from flockmq_broker.mesh.limits import GAP_TIMEOUT_AWAY_MS, HOLE_MS, MS, TOTALS_PAUSE_MAX_MS
from flockmq_broker.mesh.repair.totals_exchange import TotalsExchange
from flockmq_broker.mesh.tables.counting import CLIENTS_TOPIC
from flockmq_broker.mesh.tables.holes import Holes
from flockmq_broker.mesh.tables.log import BundleLog
from flockmq_broker.mesh.tables.loss_counts import LossCounts, Total
from flockmq_broker.mesh.tables.streams import ReliableStream
from flockmq_broker.mesh.wire.bundle import Header
from flockmq_broker.mesh.wire.control import Totals
from flockmq_broker.mesh.wire.skip import UNCOUNTED
from sim.faults.fault_mix import FaultMix
from sim.faults.tight import tightened
from sim.network import Network
from sim.publishing import grouped
from sim.runs.simulation import Options, Simulation
from sim.watcher import CrashKind
from tests.broker.mesh.messages import new_payloads

STREAM = ("a", 5)
LARGE = Random(1).randbytes(300_000)


def publish_bundles(network, *sizes, topics=("t",), **options):
    """Publish at a, in one turn for each size: that many messages on each topic."""
    for size in sizes:
        for topic in size * topics:
            network.devices["a"].running.publish(
                topic, b"x", network.now_ns, **grouped(qos=1, **options)
            )
        network.turn("a")
        network.run(20)


def in_a_row(*sizes):
    """Return the devices a, c and b in a row, after all have got some bundles of a."""
    network = Network("abc", [("a", "c"), ("b", "c")])
    network.run(4_000)
    publish_bundles(network, *sizes)
    network.run(4_000)
    return network


def miss(network, publish):
    """Let b miss what a publishes. Afterwards a is off, and c has restarted, so that no running device has it."""
    network.kill("b")
    publish()
    network.run(2_000)
    for name in "ac":
        network.kill(name)
    for name in "cb":
        network.restart(name)
    network.run(GAP_TIMEOUT_AWAY_MS + 10_000)


def missing(network):
    return network.devices["b"].running.statistics().missing


@pytest.mark.parametrize("before", [(), (3, 4)], ids=["from the beginning", "in the middle"])
def test_messages_of_a_dead_origin_are_counted_also_after_a_restart(before):
    network = in_a_row(*before)
    miss(network, lambda: publish_bundles(network, 10, 1, 25))
    assert missing(network) == {"a": (36, True)}
    for name in "bc":
        network.kill(name)
    network.restart("b")
    assert missing(network) == {"a": (36, True)}


def test_count_across_restarts_of_the_origin_is_a_lower_bound():
    def publish():
        for size in (5, 6, 7):
            publish_bundles(network, size, 2)
            network.kill("a")
            network.restart("a")
            network.run(1_000)

    network = in_a_row(3)
    miss(network, publish)
    assert missing(network) == {"a": (24, False)}


@pytest.mark.parametrize(("messages", "count"), [(8, 3), (5, 1), (2, 1)])
def test_bundles_that_the_origin_forgot_hide_no_gap(messages, count):
    def publish():
        network.restart("a")
        publish_bundles(network, messages)

    network = in_a_row(3)
    origin = network.devices["a"]
    origin.crash, origin.crash_before_commit = CrashKind.KILLED, True
    publish_bundles(network, 5)
    network.run(5_000)
    miss(network, publish)
    assert missing(network) == {"a": (count, False)}


@pytest.mark.parametrize("options", [{}, {"retained": True}, {"lifetime_ms": 1_000}], ids=str)
def test_large_message_counts_once(options):
    def publish():
        for _ in range(2):
            network.publish("a", "t", LARGE, qos=1, **options)
        network.run(500)

    network = in_a_row(3)
    miss(network, publish)
    assert missing(network) == {"a": (2, True)}


def test_notices_about_clients_do_not_count():
    network = in_a_row(3)
    miss(network, lambda: publish_bundles(network, 4, topics=(CLIENTS_TOPIC, "t")))
    assert missing(network) == {"a": (4, True)}


@pytest.mark.slow
def test_notice_whose_stamp_looks_like_that_of_a_will_is_delivered():
    network = Network("ab", [("a", "b")])
    network.run(120_000)
    publish_bundles(network, 1)
    network.set_wall_clock("a", skew_ms=-50_000, synchronised=True)
    publish_bundles(network, *33 * [1_000])
    for _ in range(3):
        network.publish("a", CLIENTS_TOPIC, b"notice", qos=1)
        network.run(100)
    assert new_payloads(network, "b").count(b"notice") == 3


def test_gap_without_published_messages_is_not_reported():
    network = in_a_row(3)
    miss(network, lambda: publish_bundles(network, 4, topics=(CLIENTS_TOPIC,)))
    assert network.devices["b"].running.progress.holes()
    assert missing(network) == {}


def test_device_that_joined_late_adopts_a_total_and_counts_with_it():
    network = in_a_row(3, 4)
    network.kill("b", disk_lost=True)
    network.restart("b")
    network.run(5_000)
    miss(network, lambda: publish_bundles(network, 10, 2))
    assert missing(network) == {"a": (12, True)}


def test_stream_from_before_an_upgrade_is_counted_from_the_next_incarnation():
    network = in_a_row(3, 4)
    for name, device in network.devices.items():
        network.kill(name)
        device.disk._content.tallies.clear()
    for name in "acb":
        network.restart(name)
    network.run(30_000)
    publish_bundles(network, 2)
    network.run(5_000)
    miss(network, lambda: publish_bundles(network, 10, 2))
    assert missing(network) == {"a": (12, True)}


def test_bundles_that_the_origin_sent_and_forgot_leave_the_totals_equal():
    network = in_a_row(3)
    origin = network.devices["a"]
    origin.crash, origin.crash_before_commit = CrashKind.KILLED, True
    publish_bundles(network, 5)
    network.run(5_000)
    assert len(new_payloads(network, "b")) == 8
    network.restart("a")
    publish_bundles(network, 2)
    network.run(2_000)
    totals = [each.running._state.loss_counts.total(STREAM) for each in network.devices.values()]
    assert [total.messages for total in totals] == [5, 5, 5]


def test_messages_that_come_late_are_subtracted(monkeypatch):
    monkeypatch.setattr("flockmq_broker.mesh.delivery.log_writer.OWN_STORED_BUNDLES", 2)
    network = in_a_row(3)
    miss(network, lambda: publish_bundles(network, 10, 20, 4, 5))
    network.restart("a")
    network.run(40_000)
    assert (len(new_payloads(network, "b")), missing(network)) == (3 + 9, {"a": (30, True)})


@pytest.mark.slow
def test_count_is_a_lower_bound_while_no_neighbour_answers(monkeypatch):
    network, requests = in_a_row(3), []
    monkeypatch.setattr(TotalsExchange, "on_request", lambda *each: requests.append(each))
    miss(network, lambda: publish_bundles(network, 10, 2))
    network.run(TOTALS_PAUSE_MAX_MS)
    assert missing(network) == {"a": (2, False)}
    assert len(requests) < 12
    monkeypatch.undo()
    network.run(TOTALS_PAUSE_MAX_MS)
    assert missing(network) == {"a": (12, True)}


@pytest.mark.long
@pytest.mark.parametrize("seed", range(2))
def test_counts_are_true_under_long_outages_with_small_logs(seed):
    mix = FaultMix(
        partitions_per_s=0.1,
        partition_ms=20_000,
        restarts_per_s=0.2,
        down_ms=15_000,
        burst=6,
        tight=True,
    )
    with tightened(wanted=True, devices=6):
        result = Simulation(Options(seed, seconds=80, degree=2, rate=20), mix).run()
    assert result.violations == []
    assert result.counts["exact counts"]


class Skipped:
    """A stream with 7 messages up to (1, 2), which has then skipped the bundles up to (1, 9)."""

    def __init__(self, stored_position=(1, 2)):
        running_total = StoredTotal((1, 0), stored_position, 7, None)
        restored = RestoredState(passed={STREAM: (1, 2)}, tallies={STREAM: running_total})
        self.holes, streams = Holes(restored, 0), {STREAM: ReliableStream((1, 9))}
        self.loss_counts = LossCounts(streams, BundleLog(), self.holes, restored)
        self.exchange = TotalsExchange(self.loss_counts, streams, BundleLog(), {})
        self.loss_counts.on_skipped(STREAM, (1, 2), (1, 9))
        self.holes.open(STREAM, (1, 2), (1, 9), 0)

    def fill(self, sequence, messages):
        self.holes.fill(Header(*STREAM, 1, sequence, messages, 1, 0, 1), (1, sequence))
        self.loss_counts.on_filled(STREAM, (1, sequence), messages)

    def hear(self, since, upto, messages):
        """Receive a neighbour's total."""
        totals = Totals([(*STREAM, *since, *upto, messages)])
        self.exchange.on_totals(SimpleNamespace(work_budget=Mock()), totals, 0)

    def skip(self, after, upto):
        self.exchange._streams[STREAM].position = upto
        self.loss_counts.on_skipped(STREAM, after, upto)
        self.holes.open(STREAM, after, upto, 0)

    def give_up(self):
        return [self.loss_counts.give_up(*hole) for hole in self.holes.give_up(HOLE_MS * MS)]


@pytest.mark.parametrize("counted_first", [True, False])
def test_gap_that_is_split_is_lost_with_one_count(counted_first):
    stream = Skipped()
    steps = [
        lambda: stream.fill(5, 10),
        lambda: stream.loss_counts.adopt(STREAM, Total((1, 0), (1, 9), 107)),
    ]
    for step in reversed(steps) if counted_first else steps:
        step()
    assert stream.give_up() == [
        Loss(*STREAM, (1, 2), (1, 4), 0, True),
        Loss(*STREAM, (1, 5), (1, 9), 90, True),
    ]
    assert stream.loss_counts.missing() == {}


@pytest.mark.parametrize(
    "total",
    [
        Total((2, 0), (1, 9), 107),
        Total((1, 0), (1, 9), 6),
        Total((1, 0), (1, 9), 2**40),
        Total((1, 0), (1, 5), 50),
    ],
    ids=["of another count", "too low", "too high", "inside the gap"],
)
def test_total_that_does_not_fit_leaves_a_lower_bound(total):
    stream = Skipped()
    stream.loss_counts.adopt(STREAM, total)
    assert stream.give_up() == [Loss(*STREAM, (1, 2), (1, 9), 7, False)]


def test_running_total_is_discarded_if_an_earlier_release_has_moved_the_position():
    stream = Skipped(stored_position=(1, 1))
    stream.loss_counts.adopt(STREAM, Total((1, 0), (1, 9), 107))
    assert stream.loss_counts.missing() == {"a": (7, False)}


def test_total_that_is_ahead_waits_until_the_stream_has_caught_up():
    stream = Skipped()
    stream.hear((1, 0), (1, 12), 57)
    stream.exchange.on_timer(0)
    assert stream.loss_counts.missing() == {"a": (7, False)}
    stream.skip((1, 9), (1, 12))
    stream.exchange.on_timer(0)
    assert stream.loss_counts.missing() == {"a": (50, True)}


@pytest.mark.parametrize(("has_better", "total"), [(True, 107), (False, 40)])
def test_total_of_another_count_is_adopted_only_if_no_comparable_one_comes(has_better, total):
    stream = Skipped()
    stream.hear((1, 1), (1, 9), 40)
    if has_better:
        stream.hear((1, 0), (1, 9), 107)
    stream.hear((1, 2), (1, 9), 30)
    stream.exchange.on_timer(0)
    assert stream.loss_counts.total(STREAM).messages == total
    assert stream.loss_counts.missing() == {"a": (100, True) if has_better else (7, False)}
    assert not stream.exchange.deferred


@pytest.mark.parametrize(
    ("after", "counts"), [(9, [0, 130]), (11, [100, 30])], ids=["touching", "apart"]
)
def test_gaps_that_touch_share_one_count(after, counts):
    stream = Skipped()
    stream.hear((1, 0), (1, 9), 107)
    stream.holes.open(STREAM, (1, after + 1), (1, 15), 0)
    stream.loss_counts.add_shortfall(STREAM, Shortfall((1, after), (1, 15), 30, True))
    assert stream.loss_counts.missing() == {"a": (130, True)}
    assert [each.messages for each in stream.give_up()] == counts


@pytest.mark.parametrize("counted_first", [True, False])
@pytest.mark.parametrize(("filled", "missing"), [((1, 2), (100, True)), ((3, 4), (7, False))])
def test_count_is_a_lower_bound_once_an_unknown_number_of_messages_has_filled_a_part(
    counted_first, filled, missing
):
    stream = Skipped()
    steps = [
        lambda: stream.loss_counts.on_filled_uncounted(STREAM, *((1, each) for each in filled)),
        lambda: stream.hear((1, 0), (1, 9), 107),
    ]
    for step in reversed(steps) if counted_first else steps:
        step()
    assert stream.loss_counts.missing() == {"a": missing}


@pytest.mark.parametrize(
    ("messages", "total"), [(5, Total((1, 0), (1, 12), 112)), (UNCOUNTED, None)]
)
def test_skip_adds_its_messages_to_the_total_or_calls_for_a_new_one(messages, total):
    stream = Skipped()
    stream.hear((1, 0), (1, 9), 107)
    stream.exchange.on_timer(0)
    stream.loss_counts.on_obsolete(STREAM, (1, 12), messages)
    assert (stream.loss_counts.total(STREAM), stream.loss_counts._needs_totals) == (
        total,
        total is None,
    )
