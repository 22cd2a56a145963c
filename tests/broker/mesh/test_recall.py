"""A device with a new disk reads its own earlier values back from a neighbour, before newer ones replace them."""

from sim.network import Network


def test_only_older_versions_of_the_named_topics_are_handed_over_and_only_once():
    network = Network("ab", [("a", "b")])
    network.run(3_500)
    for topic in "count/a", "count/same", "other":
        network.publish("a", topic, b"old", retained=True)
    network.run(500)
    network.kill("a", disk_lost=True)
    network.boot("a")
    recall = network.devices["a"].running.recall
    recall.prefixes = ("count/",)
    for topic in "count/a", "other":
        network.publish("a", topic, b"new", retained=True)
    network.connect(("a", "b"))
    network.run(5_000)
    assert [(topic, entry.payload) for topic, entry in recall.take()] == [("count/a", b"old")]
    assert recall.take() == []
    assert network.retained("b") == {"count/a": b"new", "count/same": b"old", "other": b"new"}
