"""The search for the last message on a topic lets the mesh go on."""

from tests.broker.mesh.graph import Graph

TOPIC = "home/lamp"


def test_new_device_may_publish_during_a_search():
    graph = Graph({"a": "a", "b": "b", "c": "c"}, [("a", "b"), ("a", "c")])
    mesh = graph.meshes["a"]
    graph.meshes["b"].publish(TOPIC, b"1", graph.now_ns)
    graph.run()
    found = mesh.progress.last_arrivals(TOPIC)
    assert next(found).origin == "b"
    graph.meshes["c"].publish(TOPIC, b"2", graph.now_ns)
    graph.run()
    assert not list(found)
    assert [each.origin for each in mesh.progress.last_arrivals(TOPIC)] == ["b", "c"]
