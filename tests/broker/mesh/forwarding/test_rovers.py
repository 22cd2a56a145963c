"""A large swarm saves frames, and its obstacles still get around silent links and lost packets."""

from itertools import combinations

import pytest

from flockmq_broker.mesh.limits import FLOODED_DEVICES_MAX
from flockmq_broker.mesh.link.link_role import NEUTRAL
from flockmq_broker.mesh.wire.fanout import (
    FULL_FANOUT,
    LIMITED_FANOUT,
    UPDATE,
    mark_of,
    marked_stamp,
)
from sim.faults.plants import planted
from sim.network import Network
from sim.publishing import grouped
from sim.randomness import stream
from sim.rovers import GRAPHS, PLANTS, Rovers

GAP_MS = 500
AT_ONCE_MS = 20


def announcing_links(names, edges):
    network = Network(names, edges, media=dict.fromkeys(names, NEUTRAL))
    network.run(1_200)

    def is_redundant(one, other):
        return network.devices[one].running._state.peers[other].role.is_redundant

    assert all(is_redundant(*edge) == is_redundant(*edge[::-1]) for edge in edges)
    return [edge for edge in edges if not is_redundant(*edge)]


def reached(start, edges):
    found = {start}
    while more := {end for edge in edges if found & {*edge} for end in edge} - found:
        found |= more
    return found


@pytest.mark.parametrize(("size", "links"), [(FLOODED_DEVICES_MAX, 28), (9, 2 * 9 - 3)])
def test_only_a_large_fleet_has_redundant_links(size, links):
    names = [f"r{each}" for each in range(size)]
    assert len(announcing_links(names, list(combinations(names, 2)))) == links


@pytest.mark.parametrize("seed", range(8))
def test_announcing_links_survive_each_failure_that_the_whole_graph_does(seed):
    names, random = [f"r{each:02}" for each in range(11)], stream(seed, "graph")
    edges = [each for each in combinations(names, 2) if random.random() < 0.5]
    announcing = announcing_links(names, edges)
    for failed in [*edges, *names]:
        whole, few = ([e for e in each if failed not in (e, *e)] for each in (edges, announcing))
        assert all(reached(name, few) == reached(name, whole) for name in names)


@pytest.mark.parametrize(
    ("marks", "bundles"),
    [
        ([UPDATE, FULL_FANOUT, UPDATE], [FULL_FANOUT]),
        ([UPDATE, UPDATE], [UPDATE]),
        ([UPDATE, LIMITED_FANOUT], [UPDATE, LIMITED_FANOUT]),
    ],
)
def test_updates_share_a_bundle_with_flooded_events_but_not_with_deferrable_ones(marks, bundles):
    mesh = Network(["a"], []).devices["a"].running
    for mark in marks:
        route = {"priority": 1, "floods": mark == FULL_FANOUT, "is_update": mark == UPDATE}
        mesh.publish("o", b"", 0, **grouped(qos=1, lifetime_ms=5_000, **route))
    mesh.finish_bundles(0)
    assert [mark_of(each.header) for each in mesh.events] == bundles


def worst_gaps_ms(graph, seed, links):
    """Return the longest delays of new and of moved obstacles while the graph's first or last links fall silent."""
    rovers = Rovers(10, graph, seed)
    edges = rovers.edges[:links] if graph == "relays" else rovers.edges[-links:]
    runs = [rovers.measure_silence(edge) for edge in edges]
    return [max(ms for run in runs for ms in run[kind]) for kind in ("new", "moved")]


@pytest.mark.long
@pytest.mark.parametrize("graph", GRAPHS)
@pytest.mark.parametrize("seed", [0, 2, 3])
def test_silent_link_delays_a_move_briefly_and_a_new_obstacle_not_at_all(graph, seed):
    new_ms, moved_ms = worst_gaps_ms(graph, seed, links=3)
    assert new_ms < AT_ONCE_MS
    assert moved_ms < GAP_MS


@pytest.mark.long
@pytest.mark.parametrize(
    ("plant", "graph"),
    [("all-redundant", "rooms"), ("flood-alone", "rooms"), ("no-lifeline", "relays")],
)
def test_planted_bug_is_found(plant, graph):
    with planted(PLANTS[plant]):
        new_ms, moved_ms = worst_gaps_ms(graph, 0, links=2)
    assert new_ms > AT_ONCE_MS if plant == "flood-alone" else moved_ms > GAP_MS


@pytest.mark.slow
def test_slow_round_trips_between_the_relays_do_not_prolong_their_silence():
    rovers = Rovers(10, "relays", 0)
    first, second = rovers.edges[0]
    rovers.network.devices[second].running._state.peers[first].rtt_ns = GAP_MS * 10**6
    assert rovers.measure_silence((first, second))["moved"][-1] < GAP_MS


@pytest.mark.long
def test_spare_links_are_idle_again_once_the_link_between_relays_is_back():
    rovers = Rovers(10, "relays", 0)

    def frames():
        before = rovers.network.frames
        rovers.measure(2_000)
        return rovers.network.frames - before

    calm = frames()
    rovers.measure_silence(rovers.edges[0])
    assert frames() < 1.3 * calm


@pytest.mark.long
@pytest.mark.parametrize("graph", ["dense", "relays"])
def test_every_obstacle_arrives_while_packets_and_frames_are_lost(graph):
    rovers = Rovers(10, graph, 0)
    rovers.network.conditions.retransmit = rovers.network.conditions.loss = 0.03
    assert all(each[-1] < 3_000 for each in rovers.measure(3_000).values())


@pytest.mark.parametrize(
    ("counter", "mark", "marked"),
    [
        (3, FULL_FANOUT, 3),
        (3, UPDATE, UPDATE),
        (3, LIMITED_FANOUT, LIMITED_FANOUT),
        (UPDATE, LIMITED_FANOUT, LIMITED_FANOUT),
        (0x8001, LIMITED_FANOUT, 0x8001),
        (UPDATE, FULL_FANOUT, 0x8000),
        (LIMITED_FANOUT, FULL_FANOUT, 0x8000),
        (LIMITED_FANOUT, UPDATE, 0x8000),
    ],
)
def test_marked_stamp_never_decreases_and_never_encodes_a_mode_by_chance(counter, mark, marked):
    assert marked_stamp(7 << 16 | counter, mark) == 7 << 16 | marked
