"""Bundles that a stream has moved past are delivered once if they turn up, and are a loss only when given up."""

from random import Random

import pytest

from flockmq_broker.mesh.delivery import delivery
from flockmq_broker.mesh.events import RestoredState
from flockmq_broker.mesh.limits import (
    GAP_TIMEOUT_AWAY_MS,
    HOLE_MS,
    HOLES_MAX,
    MS,
    SEARCH_PAUSE_MAX_MS,
)
from flockmq_broker.mesh.state_machine import Mesh
from flockmq_broker.mesh.tables.holes import Holes
from flockmq_broker.mesh.wire.bundle import Header
from sim.faults.fault_mix import FaultMix
from sim.network import WALL_MS, Network
from sim.runs.simulation import Options, Simulation
from tests.broker.mesh.messages import new_payloads, numbered, publish_all

STREAM = ("a", 5)


def header_at(sequence):
    return Header(*STREAM, 1, sequence, 1, 1, 0, 1)


def moved_past(payloads, edges=(("a", "b"), ("a", "c"), ("b", "c")), **options):
    """Return a network in which b has moved past messages that only a holds, and a is cut off."""
    network = Network(sorted({name for edge in edges for name in edge}), edges, **options)
    network.run(4_000)
    network.kill("b")
    publish_all(network, "a", payloads, 100)
    network.run(5_000)
    network.partition([edge for edge in edges if "a" in edge])
    for name in sorted(network.devices.keys() - {"a", "b"}):
        network.kill(name)
    for name in sorted(network.devices.keys() - {"a"}):
        network.restart(name)
    network.run(GAP_TIMEOUT_AWAY_MS + 60_000)
    assert network.devices["b"].running.progress.holes()
    assert not new_payloads(network, "b")
    return network


@pytest.mark.parametrize(
    "payloads", [numbered(20), [b"0", Random(1).randbytes(300_000), b"2"]], ids=["small", "large"]
)
def test_messages_come_as_soon_as_their_origin_is_linked_again(payloads):
    network = moved_past(payloads)
    network.heal()
    network.run(1_500)
    assert network.payloads("b") == new_payloads(network, "b") == payloads
    assert not network.devices["b"].running.progress.holes()


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_search_crosses_restarted_relays_over_lossy_links(seed):
    ring = [("a", "c"), ("c", "d"), ("c", "e"), ("d", "e"), ("b", "d"), ("b", "e")]
    network = moved_past(numbered(20), ring, seed=seed, loss=0.05)
    network.heal()
    network.run(4 * SEARCH_PAUSE_MAX_MS)
    assert sorted(new_payloads(network, "b")) == sorted(numbered(20))
    assert sorted(new_payloads(network, "d")) == sorted(numbered(20))
    assert not network.devices["d"].running._state.hole_search.forwarded


@pytest.mark.long
@pytest.mark.parametrize("seed", [5, 68, 69])
def test_guarantees_hold_under_outages_that_outlast_the_wait_for_a_gap(seed):
    mix = FaultMix(
        partitions_per_s=0.1,
        partition_ms=40_000,
        restarts_per_s=0.6,
        down_ms=25_000,
        power=0.2,
        mid_turn=0.3,
    )
    result = Simulation(Options(seed, seconds=200, degree=2, rate=2), mix).run()
    assert result.violations == []
    assert result.counts["holes_filled"]


def test_late_value_does_not_undo_its_deletion():
    network = moved_past(numbered(1))
    network.publish("a", "door", b"open", qos=1, retained=True)
    network.run(10)
    network.publish("c", "door", b"", qos=1, retained=True)
    network.heal()
    network.run(5_000)
    assert network.retained("b") == {}


def test_hole_is_given_up_after_ten_days():
    holes = Holes(RestoredState(), 0)
    holes.open(STREAM, (1, 2), (1, 9), 0)
    holes.fill(header_at(5), (1, 5))
    assert not holes.admits(header_at(5))
    assert list(holes.give_up(HOLE_MS * MS - 1)) == []
    assert list(holes.give_up(HOLE_MS * MS)) == [(STREAM, (1, 2), (1, 4)), (STREAM, (1, 5), (1, 9))]
    assert holes.take_unstored() == {STREAM: []}


def test_oldest_hole_is_evicted_and_none_is_split_in_a_full_table():
    holes = Holes(RestoredState(), 0)
    for number in range(HOLES_MAX + 1):
        holes.open((f"o-{number}", 5) if number != 1 else STREAM, (1, 0), (1, 9), number)
    assert list(holes.give_up(HOLES_MAX)) == [(("o-0", 5), (1, 0), (1, 9))]
    assert [holes.admits(header_at(sequence)) for sequence in (1, 5, 9)] == [True, False, True]


def test_stored_hole_ends_at_the_stored_position():
    spans = [((1, 2), (1, 6)), ((1, 7), (1, 8))]
    holes = Holes(RestoredState(passed={STREAM: (1, 4)}, holes={STREAM: spans}), 0)
    assert holes.take_unstored() == {STREAM: [((1, 2), (1, 4))]}


def test_gap_in_a_lost_start_does_not_block_the_messages_of_the_new_disk():
    network = Network("ab", [("a", "b")])
    network.run(4_000)
    network.kill("b")
    network.publish("a", "t", b"missed", qos=1)
    network.kill("a")
    network.restart("a")
    network.publish("a", "t", b"waits", qos=1)
    log = network.devices["a"].running._state.log
    missed, waits = log.between(STREAM, (0, 0), (2**31, 0))
    log.replace(STREAM, missed.position, (2**31, 0), [waits])
    network.restart("b")
    network.run(3_000)
    assert not new_payloads(network, "b")
    network.kill("a", disk_lost=True)
    network.restart("a")
    network.publish("a", "t", b"new", qos=1)
    network.run(30_000)
    assert new_payloads(network, "b") == [b"waits", b"new"]


def test_device_does_not_claim_to_hold_the_bundles_that_it_has_moved_past():
    restored = RestoredState(2, passed={STREAM: (1, 2)}, first_boot=False)
    mesh = Mesh("b", Random(1), now_ns=0, wall_ms=WALL_MS, restored=restored)
    mesh._intake.skip_gap(STREAM, (1, 5), 0)
    assert mesh.progress.holes() == {STREAM: [((1, 2), (1, 5))]}
    assert mesh._state.log.low_water_marks[STREAM] == (1, 5)


@pytest.mark.slow
def test_late_large_message_survives_a_restart_between_its_pieces(monkeypatch):
    payload = Random(1).randbytes(300_000)
    network, pieces, join_late = moved_past([payload]), [], delivery.join_late
    monkeypatch.setattr(
        delivery, "join_late", lambda *what: pieces.append(what) or join_late(*what)
    )
    network.heal()
    for _ in range(1_500):
        if not pieces:
            network.run(1)
    assert pieces
    assert not network.payloads("b")
    network.kill("b")
    network.restart("b")
    network.run(5_000)
    assert new_payloads(network, "b") == [payload]
