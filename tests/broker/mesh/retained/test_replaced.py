"""`ValueReplaced` events: what a device knows of a watched topic's value when another device replaces it."""

import pytest

from flockmq_broker.mesh.clocks.clock import LARGE_MARK
from flockmq_broker.mesh.events import ValueReplaced
from flockmq_broker.mesh.limits import MS
from flockmq_broker.mesh.wire.bundle import Message
from sim.publishing import grouped
from tests.broker.mesh.graph import Graph

EXPIRES_IN_20_S = b"\x02\0\0\0\x14"


@pytest.fixture
def graph():
    graph = Graph({"a": "a", "b": "b"}, [("a", "b")])
    graph.meshes["a"].wills.watched_topics["t"] += 1
    return graph


def replaced(graph):
    """Let the other device publish a will, and return what is reported."""
    mesh, events = graph.meshes["a"], []
    clock = mesh.clock(graph.now_ns) + (1 << 32)
    mesh._merger.retain("b", Message(clock, 3, 0, 0, "t", b"offline"), graph.now_ns, graph.now_ns)
    while mesh.events:
        event = mesh.events.popleft()
        events.append(event)
    return [
        event
        for event in events
        if isinstance(event, ValueReplaced) and event.payload == b"offline"
    ]


def test_replacement_event_has_the_expiry_time_of_the_former_value(graph):
    mesh = graph.meshes["a"]
    options = {"qos": 1, "retained": True, "properties": EXPIRES_IN_20_S}
    mesh.publish("t", b"online", graph.now_ns, **grouped(**options))
    published_ns = graph.now_ns
    graph.run(5_000)
    (event,) = replaced(graph)
    assert event.former.payload == b"online"
    assert event.expires_ns == published_ns + 20_000 * MS


def test_large_value_that_has_not_arrived_does_not_count_as_a_deletion(graph):
    mesh = graph.meshes["a"]
    placeholder = Message(mesh.clock(graph.now_ns) | LARGE_MARK, 3, 0, 0, "t", b"")
    assert mesh._merger.retain("b", placeholder, 0, 0, reconciled=True)
    assert replaced(graph) == []
    assert mesh.retained.get("t").payload == b"offline"
