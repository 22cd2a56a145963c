"""Faults that once caused a lost, repeated or delayed message. Each test was a bug."""

from random import Random

import pytest

from flockmq_broker.mesh.link.frame_builder import FrameBuilder
from flockmq_broker.mesh.link.peer import Peer
from flockmq_broker.mesh.wire.control import IHave
from flockmq_broker.mesh.wire.frame import RESENT
from sim import graphs
from sim.disk import Disk
from sim.network import Network
from sim.path import PathConditions
from tests.broker.mesh.messages import new_payloads, numbered, publish_all

YEAR_MS = 365 * 24 * 3600 * 1000


def publish_with_loss(network, count, **lost):
    """Publish messages 1 to `count` on a. For each neighbour in `lost`, those numbers do not reach it."""
    for number in range(1, count + 1):
        for name, numbers in lost.items():
            conditions = PathConditions(loss=1.0) if number in numbers else network.conditions
            network.path("a", name).conditions = conditions
        publish_all(network, "a", [b"%d" % number])


@pytest.mark.parametrize("seed", range(6))
def test_message_survives_restart_of_relay_before_it_was_forwarded(seed):
    network = Network("ahc", [("a", "h"), ("h", "c")], seed)
    network.run(5_000)
    publish_all(network, "a", [b"0"], 500)
    network.publish("a", "t", b"1", qos=1)
    while b"1" not in network.payloads("h"):
        network.run(0.1)
    network.kill("h")
    network.run(100)
    network.restart("h")
    network.run(10_000)
    assert new_payloads(network, "c") == [b"0", b"1"]


@pytest.mark.slow
@pytest.mark.parametrize("leaves", [4, 16])
def test_message_reaches_all_leaves_after_restart_of_centre(leaves):
    names = ["centre", "a", *(f"l{number}" for number in range(leaves))]
    network = Network(names, [("centre", name) for name in names[1:]])
    network.run(5_000)
    network.publish("a", "t", b"1", qos=1)
    while b"1" not in network.payloads("centre"):
        network.run(0.1)
    network.kill("centre")
    network.run(100)
    network.restart("centre")
    network.run(10_000)
    assert all(new_payloads(network, name) == [b"1"] for name in names if name.startswith("l"))


def test_restarted_origin_does_not_report_bundles_lost_that_others_hold():
    network = Network("abd", [("a", "b"), ("a", "d"), ("b", "d")])
    network.run(4_000)
    network.kill("d")
    publish_all(network, "a", numbered(5), 20)
    network.run(2_000)
    network.kill("a")
    network.run(100)
    network.restart("a")
    network.restart("d")
    network.run(10_000)
    assert new_payloads(network, "d") == numbered(5)
    assert network.devices["d"].gaps == []


def test_waiting_messages_are_delivered_when_gap_is_given_up():
    network = Network("ac", [("a", "c")])
    network.run(4_000)
    publish_all(network, "a", [b"1"], 100)
    network.loss = 1.0
    network.publish("a", "t", b"2", qos=1)
    network.loss = 0.0
    network.publish("a", "t", b"3", qos=1)
    network.run(10)
    network.kill("a")
    network.devices["b"] = type(network.devices["c"])("b")
    network.edges.append(("b", "c"))
    network.boot("b")
    network.connect(("b", "c"))
    network.run(30_000)
    assert new_payloads(network, "c") == [b"1", b"3"]
    assert len(network.devices["c"].gaps) == 1


def test_second_gap_is_filled_by_neighbour_that_gives_up_the_first_at_the_same_time():
    network = Network("abc", [("a", "b"), ("a", "c"), ("b", "c")])
    network.run(4_000)
    network.partition([("b", "c")])
    publish_with_loss(network, 5, b={2}, c={2, 4})
    network.kill("a")
    network.heal()
    network.run(30_000)
    assert new_payloads(network, "b") == [b"1", b"3", b"4", b"5"]
    assert new_payloads(network, "c") == [b"1", b"3", b"4", b"5"]


def test_neighbour_that_holds_a_missing_bundle_is_found_before_the_gap_is_given_up():
    network = Network("abcx", [("a", "c"), ("b", "c"), ("a", "x"), ("b", "x")])
    network.run(4_000)
    network.partition([("a", "c"), ("b", "x")])
    network.publish("a", "t", b"1", qos=1)
    network.run(500)
    state = network.devices["a"].running._state
    state.vector.changed[state.log._evict_oldest()] = None
    network.partition([("a", "x")])
    network.cut.discard(("a", "c"))
    network.connect(("a", "c"))
    network.run(500)
    network.publish("a", "t", b"2", qos=1)  # waits behind the gap at b and c
    network.run(3_000)
    # From now on b sends only announcements, and no digests.
    network.devices["b"].running._timers.next_digest_ns = 1 << 62
    network.cut.discard(("b", "x"))
    network.connect(("b", "x"))
    network.run(20_000)
    for name in "bc":
        assert new_payloads(network, name) == [b"1", b"2"]
        assert network.devices[name].gaps == []


@pytest.mark.slow
def test_bundles_held_behind_a_neighbours_gap_are_not_given_up():
    network = Network("abcd", [("a", "b"), ("a", "c"), ("b", "c"), ("b", "d")])
    network.run(4_000)
    network.partition([("b", "c")])
    publish_with_loss(network, 3, b={1, 2}, c={1, 3})
    network.kill("a")
    network.run(14_000)  # b and d are about to give up the gap; c has no link
    network.heal()
    network.run(60_000)
    for name in "bcd":
        assert new_payloads(network, name) == [b"2", b"3"]
        assert len(network.devices[name].gaps) == 1


def test_gap_is_filled_by_neighbour_whose_first_answers_were_lost(monkeypatch):
    network = Network("abc", [("a", "b"), ("b", "c")])
    network.run(4_000)
    network.partition([("b", "c")])
    publish_all(network, "a", numbered(3), 100)
    network.kill("a")
    monkeypatch.setattr(FrameBuilder, "_next_resend", lambda out, _, **__: out._resends.clear())
    network.heal()
    network.run(30_000)
    assert new_payloads(network, "c") == []
    monkeypatch.undo()
    network.run(20_000)
    assert new_payloads(network, "c") == numbered(3)
    assert network.devices["c"].gaps == []


def test_leftovers_of_ended_incarnation_do_not_stop_repair():
    network = Network("ac", [("a", "c")])
    network.run(4_000)
    publish_all(network, "a", [b"1"], 100)
    network.loss = 1.0
    network.publish("a", "t", b"2", qos=1)
    network.loss = 0.0
    publish_all(network, "a", [b"3"], 10)
    network.kill("a", disk_lost=True)
    network.run(1_000)
    network.restart("a")
    network.run(5_000)
    publish_all(network, "a", [b"4"], 5_000)
    network.loss = 1.0
    network.publish("a", "t", b"5", qos=1)
    network.loss = 0.0
    network.run(5_000)
    publish_all(network, "a", [b"6"], 5_000)
    assert new_payloads(network, "c")[-3:] == [b"4", b"5", b"6"]
    assert network.devices["c"].mesh.statistics().counters.get("bad_frames", 0) == 0


def lose_disk_and_meet(network, first, *, old, new):
    """Device a publishes `old`, loses its disk, boots with a link to `first` only, and publishes `new`."""
    publish_all(network, "a", old)
    network.run(500)
    network.partition([edge for edge in network.edges if "a" in edge])
    network.kill("a", disk_lost=True)
    network.boot("a")
    edge = tuple(sorted(("a", first)))
    network.cut.discard(edge)
    network.connect(edge)
    network.run(4_000)
    publish_all(network, "a", new)
    network.run(500)


@pytest.mark.slow_cases
@pytest.mark.parametrize("old", [1, 2, 5])
def test_device_without_disk_that_meets_a_newcomer_first_loses_and_repeats_nothing(old):
    network = Network("abc", [("a", "b"), ("a", "c")])
    network.partition([("a", "b")])
    network.run(4_000)
    lose_disk_and_meet(network, "b", old=numbered(old, b"old"), new=numbered(3, b"new"))
    assert new_payloads(network, "b") == numbered(3, b"new")
    network.heal()
    network.run(20_000)
    assert new_payloads(network, "b") == [*numbered(3, b"new"), *numbered(old, b"old")]
    assert new_payloads(network, "c") == [*numbered(old, b"old"), *numbered(3, b"new")]


def test_messages_arrive_when_only_a_distant_device_knows_the_old_incarnation():
    network = Network("anf", [("a", "f"), ("a", "n"), ("n", "f")])
    network.partition([("a", "n"), ("f", "n")])
    network.run(4_000)
    lose_disk_and_meet(network, "n", old=numbered(5, b"old"), new=[b"new0"])
    network.cut.discard(("f", "n"))
    network.connect(("f", "n"))
    network.run(3_000)
    publish_all(network, "a", [b"new1", b"new2"])
    network.run(20_000)
    for name in "nf":
        assert new_payloads(network, name)[-2:] == [b"new1", b"new2"]
        assert network.devices[name].violations == []


def test_messages_are_delivered_after_clock_a_year_ahead_is_corrected():
    network = Network("abc", [("a", "b"), ("b", "c")])
    for name, device in network.devices.items():
        network.kill(name)
        device.disk, device.synchronised = Disk(), False
    network.devices["a"].wall_skew_ms = YEAR_MS
    for name in "abc":
        network.restart(name)
    network.run(5_000)
    for device in network.devices.values():
        device.wall_skew_ms, device.synchronised = 0, True
        wall_ms = network.wall_ms(device)
        device.mesh.set_wall_clock(wall_ms, network.now_ns, synchronised=True)
    publish_all(network, "b", [b"x"], 40_000)
    assert new_payloads(network, "a") == [b"x"]
    assert new_payloads(network, "c") == [b"x"]


def test_messages_of_two_devices_on_one_topic_are_delivered_whatever_their_clocks_show():
    network = Network("abc", [("a", "b"), ("b", "c")])
    network.run(4_000)
    network.set_wall_clock("a", skew_ms=3_600_000, synchronised=True)
    for name in "aba":
        network.publish(name, "t", name.encode())
        network.run(100)
    for name in "abc":
        assert network.payloads(name) == [b"a", b"b", b"a"]


def test_device_with_clock_far_ahead_receives_a_deletion_at_most_once():
    network = Network("ab", [("a", "b")])
    network.run(4_000)
    network.publish("b", "r", b"v", qos=1, retained=True)
    network.publish("b", "r", b"", qos=1, retained=True)
    network.run(500)
    device = network.devices["a"]
    device.wall_skew_ms = 11 * 24 * 3600 * 1000
    wall_ms = network.wall_ms(device)
    device.mesh.set_wall_clock(wall_ms, network.now_ns, synchronised=False)
    network.run(60_000)
    assert network.payloads("a").count(b"") == 1


@pytest.mark.slow
def test_bundles_held_only_in_memory_of_a_neighbour_survive_restart_of_both():
    network = Network("abc", [("a", "b"), ("b", "c")])
    network.run(4_000)
    network.partition([("b", "c")])
    publish_all(network, "a", numbered(20), 3_000)
    assert len(new_payloads(network, "b")) == 20
    network.kill("a")
    network.restart("a")
    network.run(1_000)
    network.kill("b")
    network.restart("b")
    network.run(5_000)
    network.heal()
    network.run(5_000)
    assert new_payloads(network, "c") == numbered(20)
    assert not network.devices["c"].gaps


@pytest.mark.slow
def test_own_bundles_that_neighbours_hold_are_deleted_from_disk_beyond_the_limit(monkeypatch):
    monkeypatch.setattr("flockmq_broker.mesh.delivery.log_writer.OWN_STORED_BUNDLES", 8)
    network = Network("ab", [("a", "b")])
    network.run(4_000)
    publish_all(network, "a", numbered(50), 5_000)
    assert 8 <= len(network.devices["a"].disk._content.own) <= 12
    network.partition([("a", "b")])
    publish_all(network, "a", numbered(50, b"x"), 3_000)
    assert len(network.devices["a"].disk._content.own) >= 58


def test_bundles_that_do_not_fit_behind_a_gap_are_not_requested_repeatedly(monkeypatch):
    monkeypatch.setattr("flockmq_broker.mesh.tables.streams.WAITING_BUNDLES_MAX", 4)
    network = Network("abc", [("a", "b"), ("b", "c")])
    network.run(4_000)
    publish_all(network, "a", [b"past"], 500)
    network.partition([("b", "c")])
    publish_all(network, "a", numbered(20), 100)
    network.kill("a")
    state = network.devices["b"].running._state
    for _ in range(3):
        state.vector.changed[state.log._evict_oldest()] = None
    network.heal()
    network.run(14_000)
    assert new_payloads(network, "c") == [b"past"]
    assert state.peers["c"].frame_builder.bundles_sent < 10 * 20
    network.run(10_000)
    assert new_payloads(network, "c") == [b"past", *numbered(20)[2:]]


@pytest.mark.slow
def test_gaps_that_were_requested_together_time_out_together():
    network = Network("abc", [("a", "b"), ("b", "c")])
    network.run(4_000)
    publish_all(network, "a", [b"past"], 500)
    for number in range(10):
        network.path("a", "b").conditions = (
            network.conditions if number % 2 else PathConditions(loss=1)
        )
        network.publish("a", "t", b"%d" % number, qos=1)
        network.run(1)
    network.run(10)
    network.kill("a")
    network.run(45_000)
    for name in "bc":
        assert new_payloads(network, name) == [b"past", b"1", b"3", b"5", b"7", b"9"]
        assert len(network.devices[name].gaps) == 5


@pytest.mark.slow
def test_gap_is_not_given_up_before_slow_neighbours_have_answered():
    names = "acdefgz"
    edges = [("a", "c"), ("a", "z"), *(("c", name) for name in "defgz")]
    network = Network(names, edges, latency_ms=(200, 200))
    network.run(6_000)
    publish_all(network, "a", [b"past"], 2_000)
    network.partition([("a", "c"), ("c", "z")])
    network.path("a", "z").conditions = PathConditions(loss=1.0)
    network.publish("a", "t", b"1", qos=1)
    network.path("a", "z").conditions = network.conditions
    publish_all(network, "a", [b"2", b"3"], 10)
    network.run(220)
    state = network.devices["a"].running._state
    for _ in range(3):
        state.vector.changed[state.log._evict_oldest()] = None
    network.partition([("a", "z")])
    network.cut.clear()
    network.connect(("a", "c"))
    network.connect(("c", "z"))
    network.run(60_000)
    assert new_payloads(network, "c") == [b"past", b"2", b"3"]


@pytest.mark.slow
def test_gap_is_given_up_although_a_neighbour_once_sent_a_bundle_behind_it():
    edges = [("a", "b"), ("a", "e"), ("b", "c"), ("c", "e")]
    network = Network("abce", edges, latency_ms=(2, 2))
    network.run(4_000)
    publish_all(network, "a", [b"past"], 500)
    network.partition([("c", "e")])
    network.path("b", "c").conditions = PathConditions(loss=1.0)
    publish_all(network, "a", [b"1"], 3)
    network.path("b", "c").conditions = network.conditions
    publish_all(network, "a", [b"2"], 5)
    network.partition([("a", "b")])
    publish_all(network, "a", [b"3"], 3)
    network.kill("a")
    state = network.devices["e"].running._state
    while len(state.log):
        state.vector.changed[state.log._evict_oldest()] = None
    network.cut.discard(("c", "e"))
    network.connect(("c", "e"))
    network.run(60_000)
    assert new_payloads(network, "c") == [b"past", b"1", b"2"]
    assert len(network.devices["c"].gaps) == 1


def test_flapping_link_does_not_delay_giving_up_a_gap_forever():
    network = Network("abc", [("a", "b"), ("b", "c")])
    network.run(4_000)
    publish_all(network, "a", [b"past"], 500)
    network.partition([("b", "c")])
    publish_all(network, "a", numbered(3), 100)
    network.kill("a")
    state = network.devices["b"].running._state
    for _ in range(2):
        state.vector.changed[state.log._evict_oldest()] = None
    for _ in range(6):
        network.heal()
        network.run(8_000)
        network.partition([("b", "c")])
        network.run(300)
    assert new_payloads(network, "c") == [b"past", b"1", b"2"]


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize("seed", range(3))
def test_backlog_passes_relays_that_were_asked_before_they_had_it(seed):
    network = Network("abcd", [("a", "b"), ("b", "c"), ("c", "d")], seed)
    network.run(5_000)
    network.disconnect(("a", "b"))
    backlog = [b"%d" % number for number in range(2_000)]
    for payload in backlog:
        network.publish("a", "t", payload, qos=1)
    network.connect(("a", "b"))
    for _ in range(30):  # new messages overtake the backlog; no request has timed out by the end
        network.publish("a", "t", b"new", qos=1)
        network.run(10)
    assert new_payloads(network, "d")[: len(backlog)] == backlog
    assert not any(each.running._state.counters["duplicates"] for each in network.devices.values())


def test_digest_does_not_postpone_the_retry_of_a_lost_request():
    network = Network("ab", [("a", "b")])
    network.run(5_000)
    network.path("b", "a").conditions = PathConditions(loss=1.0)
    publish_with_loss(network, 2, b=[1])
    network.run(300)
    network.path("b", "a").conditions = network.conditions
    network.devices["a"].running._state.peers["b"].progress.schedule_digest()
    network.turn("a")
    network.run(200)
    assert new_payloads(network, "b") == [b"1", b"2"]


@pytest.mark.slow
def test_backlog_that_a_relay_fetches_in_parts_does_not_flood_a_hub():
    """A link through a hub is not paced, so its sender does not know what is still on the way."""
    network = Network("abc", [("a", "b"), ("b", "c")], latency_ms=(20, 20))
    network.run(2_000)
    network.devices["b"].running._state.peers["c"].window.disable()
    network.disconnect(("a", "b"))
    backlog = [Random(number).randbytes(300) for number in range(600)]
    for payload in backlog:
        network.publish("a", "t", payload, qos=1)
    network.connect(("a", "b"))
    for _ in range(50):
        network.publish("a", "t", b"new", qos=1)
        network.run(20)
    assert new_payloads(network, "c")[: len(backlog)] == backlog
    # Only the part whose announcement has crossed the first request comes twice.
    assert network.devices["c"].running._state.counters["duplicates"] < len(backlog) // 10


def test_neighbour_that_announces_but_never_answers_does_not_hold_a_gap(monkeypatch):
    network = Network("abcd", graphs.line("abdca"))
    network.run(2_000)
    publish_all(network, "a", [b"0"], 1_500)
    state, queue = network.devices["b"].running._state, Peer.queue_resends
    monkeypatch.setattr(
        Peer, "queue_resends", lambda peer, *rest: peer is state.peers["d"] or queue(peer, *rest)
    )
    for relay in "bc":
        network.path(relay, "d").conditions = PathConditions(loss=1.0)
    publish_all(network, "a", [b"1"], 20)
    for relay in "bc":
        network.path(relay, "d").conditions = network.conditions
    ((stream, reliable),) = state.streams.reliable.items()
    for sequence in range(2, 12):
        state.peers["d"].send(IHave([(*stream, reliable.position[0], sequence, RESENT)]))
        network.turn("b")
        network.run(200)
    assert new_payloads(network, "d") == [b"0", b"1"]
