"""A device with a new disk reads its own earlier values back from a neighbour, before newer ones replace them."""

from copy import deepcopy
from random import Random

import pytest

from flockmq_broker.mesh.delivery import forks
from flockmq_broker.mesh.limits import MS, READ_BACK_WAIT_MS, REBUILD_MS
from flockmq_broker.mesh.wire.bundle import URGENT_PRIORITY
from sim.disk import Disk
from sim.network import Network


def test_only_older_versions_of_the_named_topics_are_handed_over_and_only_once():
    network = Network("ab", [("a", "b")])
    network.run(3_500)
    for topic in "count/a", "count/same", "other":
        network.publish("a", topic, b"old", retained=True)
    network.run(500)
    network.kill("a", disk_lost=True)
    network.boot("a")
    read_back = network.devices["a"].running.read_back
    read_back.prefixes = ("count/",)
    for topic in "count/a", "other":
        network.publish("a", topic, b"new", retained=True)
    network.connect(("a", "b"))
    network.run(5_000)
    assert [(topic, entry.payload) for topic, entry in read_back.take()] == [("count/a", b"old")]
    assert read_back.take() == []
    assert network.retained("b") == {"count/a": b"new", "count/same": b"old", "other": b"new"}


def relinked(*, topics=("count/a",), history=0, disk_lost=True):
    """Return a network in which a has restarted, and has written its topics before it links to b again."""
    network = Network("ab", [("a", "b")], latency_ms=(5, 5), grain_ms=1)
    network.run(3_500)
    network.publish("a", "count/a", b"old", qos=1, retained=True)
    for number in range(history):
        network.publish("b", "news", Random(number).randbytes(2_000), qos=1)
    network.run(500)
    network.kill("a", disk_lost=disk_lost)
    network.boot("a")
    network.devices["a"].running.read_back.prefixes = ("count/",)
    for topic in topics:
        network.publish("a", topic, b"new", qos=1, retained=True)
    # The hello of b then comes with its digest, so a requests the history together with its read-back.
    network.clog("b", "a", network.now_ns + 20 * MS)
    network.connect(("a", "b"))
    return network


def test_old_value_is_read_back_although_history_fills_the_neighbours_window():
    network = relinked(history=20)
    network.run(1_000)
    read_back = network.devices["a"].running.read_back
    assert [entry.payload for _, entry in read_back.take()] == [b"old"]
    assert network.retained("b") == {"count/a": b"new"}


def test_only_urgent_messages_precede_an_answer_that_never_comes():
    network = relinked(topics=["count/unknown"], disk_lost=False)
    network.publish("a", "obstacle", b"urgent", qos=1, priority=URGENT_PRIORITY)
    network.run(READ_BACK_WAIT_MS // 2)
    assert network.payloads("b") == [b"old", b"urgent"]
    network.run(READ_BACK_WAIT_MS)
    assert network.payloads("b") == [b"old", b"urgent", b"new"]


def test_link_that_returns_within_one_start_does_not_wait():
    network = relinked(disk_lost=False)
    network.run(1_000)
    network.disconnect(("a", "b"))
    network.publish("a", "count/unknown", b"later", qos=1, retained=True)
    network.connect(("a", "b"))
    network.run(500)
    assert network.retained("b")["count/unknown"] == b"later"


def overwritten_by_way_of_c(*, is_writer_off):
    """Return a row a - c - b, in which only the log of b had the last value of a's lost disk."""
    network = Network("abc", [("a", "b"), ("a", "c"), ("b", "c")])
    network.run(3_500)
    network.partition([("a", "c"), ("b", "c")])
    for payload in b"first", b"last":
        network.publish("a", "set/a", payload, qos=1, retained=True)
        network.run(500)
    network.kill("a")
    network.devices["a"].disk = Disk(1_000)
    network.partition([("a", "b")])
    network.cut.discard(("a", "c"))
    start_writer(network, b"new")
    network.run(REBUILD_MS)
    if is_writer_off:
        network.kill("a")
    network.cut.discard(("b", "c"))
    network.connect(("b", "c"))
    network.run(10_000)
    assert network.retained("b") == {"set/a": b"new"}
    return network


def start_writer(network, payload):
    network.restart("a")
    network.devices["a"].running.read_back.prefixes = ("set/",)
    network.publish("a", "set/a", payload, qos=1, retained=True)
    network.run(5_000)


def payloads_read_back(network):
    return [entry.payload for _, entry in network.devices["a"].running.read_back.take()]


def test_running_writer_fetches_its_overwritten_value_from_a_log():
    network = overwritten_by_way_of_c(is_writer_off=False)
    assert payloads_read_back(network) == [b"last"]
    assert network.payloads("a", rebuild=False) == [b"first", b"last", b"new"]
    assert network.retained("a") == {"set/a": b"new"}


@pytest.mark.slow_cases
@pytest.mark.parametrize("is_announced", [True, False])
def test_writer_that_was_off_fetches_its_overwritten_value_at_one_start_only(
    is_announced, monkeypatch
):
    if not is_announced:  # as by releases before 0.8.0
        monkeypatch.setattr(forks, "_announce", lambda *_: None)
    network = overwritten_by_way_of_c(is_writer_off=True)
    if not is_announced:
        network.cut.discard(("a", "b"))
    for times in 1, 0:
        start_writer(network, b"newer")
        assert payloads_read_back(network).count(b"last") == times
        network.kill("a")


def test_topic_that_a_restored_disk_first_writes_after_the_hello_is_read_back():
    network = Network("ab", [("a", "b")], latency_ms=(5, 5), grain_ms=1)
    network.run(3_500)
    backup = deepcopy(network.devices["a"].disk)
    network.kill("a")
    network.restart("a")
    network.run(500)
    network.publish("a", "news", b"of a lost start", qos=1)
    network.publish("a", "set/a", b"old", retained=True)  # at QoS 0, so that no log has it
    network.run(500)
    network.kill("a")
    network.devices["a"].disk = backup
    network.restart("a")
    read_back, calls = network.devices["a"].running.read_back, []
    read_back.prefixes, read_back.listeners = ("set/",), [lambda: calls.append(1)]
    network.run(50)
    network.publish("a", "set/a", b"new", qos=1, retained=True)
    network.run(100)
    assert (payloads_read_back(network), calls) == ([b"old"], [1])
    assert network.retained("b") == {"set/a": b"new"}


@pytest.mark.parametrize(("disk_lost", "after_ms"), [(True, READ_BACK_WAIT_MS + 100), (False, 200)])
def test_new_topic_does_not_wait_after_the_deadline_or_with_an_intact_disk(disk_lost, after_ms):
    network = relinked(disk_lost=disk_lost)
    network.run(after_ms)
    network.publish("a", "count/unknown", b"later", qos=1, retained=True)
    network.run(50)
    assert network.retained("b")["count/unknown"] == b"later"
