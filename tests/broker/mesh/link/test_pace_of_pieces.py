"""Pieces of large messages leave room for urgent messages, for whatever reason they are sent."""

from random import Random

import pytest

from flockmq_broker.mesh.dispatch.publish_options import Policy
from flockmq_broker.mesh.limits import FRAME_BYTES_MAX, LARGE_MESSAGE_BYTES_MAX, PIECES_BYTES_MAX
from flockmq_broker.mesh.retained.missing_values import MissingValues
from flockmq_broker.mesh.state_machine import Mesh
from flockmq_broker.mesh.tables import log
from tests.broker.mesh.graph import Graph

LARGE = Random(0).randbytes(LARGE_MESSAGE_BYTES_MAX)
TURN_BYTES_MAX = PIECES_BYTES_MAX + 2 * FRAME_BYTES_MAX


@pytest.fixture
def sent(monkeypatch):
    """Return the bytes of each turn that a device has sent to a neighbour."""
    sizes = []
    build = Mesh.frames_to_send

    def frames_to_send(mesh, name, budget_bytes, now_ns):
        frames = build(mesh, name, budget_bytes, now_ns)
        sizes.append(sum(map(len, frames)))
        return frames

    monkeypatch.setattr(Mesh, "frames_to_send", frames_to_send)
    return sizes


def test_pieces_requested_by_a_newcomer_are_spread_over_turns(sent):
    graph = Graph({"a": "a", "b": "b"}, [])
    graph.meshes["a"].publish("t", LARGE, graph.now_ns, Policy(qos=1))
    graph.run(100)
    graph.link("a", "b")
    graph.run(3_000)
    assert sum(sent) > len(LARGE)
    assert max(sent) < TURN_BYTES_MAX


@pytest.mark.slow
@pytest.mark.parametrize("asked", ["a", "r"])
def test_requested_large_values_are_spread_over_turns(sent, monkeypatch, asked):
    monkeypatch.setattr(log, "LOG_BYTES_MAX", 200_000)
    monkeypatch.setattr(
        MissingValues,
        "_next_device",
        lambda values: asked if values._state.device == "b" else "a",
    )
    graph = Graph({"a": "a", "r": "r", "b": "b"}, [("a", "r")])
    graph.meshes["a"].publish("t", LARGE, graph.now_ns, Policy(qos=1, retained=True))
    graph.run(5_000)
    assert graph.meshes["r"].retained.get("t").payload == LARGE
    graph.link("r", "b")
    graph.run(5_000)
    assert graph.meshes["b"].retained.get("t").payload == LARGE
    assert max(sent) < TURN_BYTES_MAX
