"""Two devices with the same name: a search finds the other one anywhere, and the older one keeps the name."""

from random import Random

import pytest

from flockmq_broker.mesh.admission.name_search import BOOT_MIN, boot_frame, decode_boot, new_boot
from flockmq_broker.mesh.dispatch.publish_options import Policy
from flockmq_broker.mesh.events import DuplicateName, NameSearchResult
from flockmq_broker.mesh.state_machine import Mesh
from flockmq_broker.mesh.wire.frame import encode_frame
from tests.broker.mesh.graph import Graph

FIRST, SECOND = BOOT_MIN + 1, BOOT_MIN + 2


def same_names(*names):
    return {name: name for name in names}


LINE = [("twin", "a"), ("a", "b"), ("b", "c"), ("c", "d")]
RING = [*LINE, ("d", "a")]


@pytest.mark.parametrize("edges", [LINE, RING], ids=["line", "ring"])
def test_name_is_found_over_any_number_of_links(edges):
    graph = Graph(same_names("twin", "a", "b", "c", "d"), edges, {"twin": FIRST})
    assert graph.search_name("d", "twin", SECOND) == [True]
    assert set(graph.events["twin"]) == {DuplicateName("a", must_leave=False)}


@pytest.mark.parametrize("edges", [LINE, RING], ids=["line", "ring"])
def test_unused_name_is_free(edges):
    graph = Graph(same_names("twin", "a", "b", "c", "d"), edges)
    assert graph.search_name("d", "gone", SECOND) == [False]


def test_device_with_other_links_is_not_its_own_duplicate():
    graph = Graph(same_names("twin", "a", "b", "c", "d"), LINE, {"twin": FIRST})
    assert graph.search_name("d", "twin", FIRST) == [False]
    assert graph.events["twin"] == []


def test_lost_link_counts_as_an_answer():
    graph = Graph(same_names("a", "b"), [("a", "b")])
    mesh = graph.meshes["a"]
    mesh.neighbours.search_name("twin", SECOND, graph.now_ns)
    assert not mesh.events
    mesh.link_down("b", graph.now_ns)
    assert mesh.events.popleft() == NameSearchResult("twin", SECOND, name_taken=False)


def test_name_is_found_after_an_earlier_query_was_lost():
    edges = [("twin", "a"), ("a", "b"), ("b", "c")]
    graph = Graph(same_names("twin", "a", "b", "c"), edges, {"twin": FIRST})
    end = graph.ends["a"].pop("twin")
    assert graph.search_name("c", "twin", SECOND) == []
    assert graph.meshes["a"].frames_to_send("twin", 1 << 20, graph.now_ns)  # and lost
    graph.ends["a"]["twin"] = end
    graph.run(1_000)
    assert graph.search_name("c", "twin", SECOND) == [True]


def test_when_two_fleets_merge_the_older_device_keeps_the_name():
    names = {"one": "twin", "a": "a", "b": "b", "other": "twin"}
    graph = Graph(names, [("one", "a"), ("other", "b")], {"one": SECOND, "other": FIRST})
    for place in ("one", "other"):
        graph.meshes[place].publish("t", b"before", graph.now_ns, Policy(qos=1))
    graph.run(100)
    graph.link("a", "b")
    for number in range(20):
        graph.meshes["one"].publish("t", b"%d" % number, graph.now_ns)
        graph.run(100)
    assert any(event.must_leave for event in graph.events["one"])
    assert not any(event.must_leave for event in graph.events["other"])


def test_later_process_has_the_greater_boot_number():
    first, second = new_boot(1_000_000, (1 << 28) - 1), new_boot(1_001_000, 0)
    assert BOOT_MIN < first < second < 2 * BOOT_MIN


def test_first_frame_contains_the_boot_number():
    mesh = Mesh("a", Random(0), now_ns=0, wall_ms=1, boot=FIRST)
    mesh.link_up("b", 0)
    [frame] = mesh.frames_to_send("b", 1 << 20, 0)
    assert decode_boot(frame) == decode_boot(boot_frame(FIRST, taken=False)) == FIRST
    mesh = Mesh("a", Random(0), now_ns=0, wall_ms=1)
    mesh.link_up("b", 0)
    [frame] = mesh.frames_to_send("b", 1 << 20, 0)
    assert decode_boot(frame) == 0
    assert decode_boot(encode_frame([])) is None
    assert decode_boot(b"rubbish") is None


def test_search_that_is_repeated_before_its_answer_still_finds_the_name():
    graph = Graph(same_names("twin", "a", "b"), LINE[:2], {"twin": FIRST})
    graph.meshes["a"].neighbours.search_name("twin", SECOND, graph.now_ns)
    assert graph.search_name("a", "twin", SECOND) == [True]


@pytest.mark.parametrize("is_cancelled", [False, True])
def test_link_that_is_replaced_answers_a_search_unless_that_was_cancelled(is_cancelled):
    graph = Graph(same_names("a", "b"), [("a", "b")])
    mesh = graph.meshes["a"]
    mesh.neighbours.search_name("twin", SECOND, graph.now_ns)
    if is_cancelled:
        mesh.neighbours.cancel_name_search("twin", SECOND)
    mesh.link_up("b", graph.now_ns)
    assert len(mesh.events) == (not is_cancelled)
