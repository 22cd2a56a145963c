"""Neighbours that run release 0.1.0, which delays bundles that are stamped ahead of its own clock."""

import pytest

from flockmq_broker.mesh.clocks.clock import wall_ms_of
from flockmq_broker.mesh.dispatch.publish_options import Policy
from flockmq_broker.mesh.limits import CLOCK_STEP_MS, MS
from flockmq_broker.mesh.wire import frame
from tests.broker.mesh.graph import Graph

WALL_MS = 1_700_000_000_000
HOUR_MS = 3_600_000
BOOTS = {"old": 0}
"""Release 0.1.0 sends no boot number."""


def set_clock(graph, place, *, ahead_ms, synchronised):
    wall_ms = WALL_MS + graph.now_ns // MS + ahead_ms
    graph.meshes[place].set_wall_clock(wall_ms, graph.now_ns, synchronised=synchronised)


def next_bundle(graph, place, neighbour):
    """Deliver the next bundle. Returns by how many ms it is stamped ahead, and whether it has a body."""
    mesh = graph.meshes[place]
    mesh.finish_bundles(graph.now_ns)
    frames = mesh.frames_to_send(neighbour, 1 << 20, graph.now_ns)
    for data in frames:
        graph.meshes[neighbour].receive(place, data, graph.now_ns)
    records = [record for data in frames for record in frame.decode_frame(data)]
    (bundle,) = [body for kind, body in records if kind == frame.BUNDLE]
    header, _, body, *_ = frame.decode_bundle(bundle)
    return wall_ms_of(header.clock) - WALL_MS - graph.now_ns // MS, bool(body)


@pytest.mark.slow
def test_replacing_a_value_from_ahead_does_not_delay_neighbour_with_0_1_0():
    names = {name: name for name in ("a", "b", "old")}
    graph = Graph(names, [("a", "b"), ("b", "old")], boots=BOOTS)
    for place in names:
        set_clock(graph, place, ahead_ms=HOUR_MS * (place == "a"), synchronised=place != "a")
    graph.meshes["a"].publish("door", b"open", graph.now_ns, Policy(qos=1, retained=True))
    graph.run()
    graph.meshes["b"].publish("door", b"shut", graph.now_ns, Policy(qos=1, retained=True))
    ahead_ms, has_body = next_bundle(graph, "b", "a")
    assert ahead_ms > HOUR_MS - CLOCK_STEP_MS
    assert has_body
    ahead_ms, has_body = next_bundle(graph, "b", "old")
    assert ahead_ms <= CLOCK_STEP_MS
    assert not has_body  # the value follows by reconciliation
    graph.run(5_000)
    held = [mesh.retained.get("door").payload for mesh in graph.meshes.values()]
    assert held == [b"shut"] * 3


def test_neighbour_with_0_1_0_gets_unicast_that_is_sent_later_than_published():
    graph = Graph({"a": "a", "old": "old"}, [("a", "old")], boots=BOOTS)
    graph.meshes["a"].publish("call", b"x", graph.now_ns, Policy(to="old", lifetime_ms=1_000))
    graph.now_ns += 2 * MS
    graph.run(100)
    assert graph.meshes["old"].statistics().counters["delivered"] == 1


def test_neighbour_with_0_1_0_gets_bundles_after_clock_is_set_back():
    graph = Graph({"a": "a", "old": "old"}, [("a", "old")], boots=BOOTS)
    set_clock(graph, "a", ahead_ms=HOUR_MS, synchronised=True)
    graph.meshes["a"].publish("bell", b"1", graph.now_ns, Policy(qos=1))
    assert next_bundle(graph, "a", "old")[1]
    set_clock(graph, "a", ahead_ms=0, synchronised=True)
    graph.meshes["a"].publish("bell", b"2", graph.now_ns, Policy(qos=1))
    assert next_bundle(graph, "a", "old")[1]


@pytest.mark.slow
def test_neighbour_with_0_1_0_gets_no_direct_messages():
    """It would ignore them, and the caller would wait."""
    names = {name: name for name in ("a", "b", "old")}
    graph = Graph(names, [("a", "b"), ("a", "old")], boots=BOOTS)
    graph.run(5_000)
    assert [graph.meshes["a"].neighbours.accepts_direct(name) for name in ("b", "old")] == [
        True,
        False,
    ]
