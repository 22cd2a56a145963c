"""The age of a message includes every delay on its way, and is never too low."""

from random import Random

import pytest

from flockmq_broker.mesh.clocks.peer_clock import PeerClock
from flockmq_broker.mesh.dispatch.publish_options import Policy
from flockmq_broker.mesh.limits import MESSAGE_BYTES_MAX, MS
from flockmq_broker.mesh.wire import frame
from sim.network import Network
from tests.broker.mesh.ages import Ages, send
from tests.broker.mesh.graph import Graph


def row(seed=0, **options):
    ages = Ages("c")
    return Network("abc", ["ab", "bc"], seed, watchers=[ages], **options), ages


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize("seed", range(6))
@pytest.mark.parametrize("qos", [0, 1])
def test_age_is_never_too_low_under_stalls_loss_and_new_links(seed, qos):
    (network, ages), random = row(seed, loss=0.03, reorder=True), Random(seed)
    for _ in range(500):
        if random.random() < 0.03:
            network.partition([random.choice(network.edges)])
            network.heal()
        if random.random() < 0.1:
            path = random.choice(["ab", "ba", "bc", "cb"])
            network.clog(*path, network.now_ns + random.randrange(900) * MS)
        send(network, qos=qos)
        network.run(50)
    network.run(2_000)
    for _ in range(10):  # random stalls may all be too short, or outlast the messages
        network.clog("b", "c", network.now_ns + 250 * MS)
        send(network, qos=qos)
        network.run(500)
    assert any(true_ms > 200 for true_ms, _ in ages.got)
    assert all(true_ms <= told_ms < 500 for true_ms, told_ms in ages.got)


def test_age_stays_close_to_the_truth_on_quick_links():
    network, ages = row(latency_ms=(1, 1))
    for _ in range(60):
        network.run(500)
        send(network)
    assert max(told_ms - true_ms for true_ms, told_ms in ages.got) < 15


def test_delay_that_a_link_has_from_its_start_counts():
    network, ages = row(latency_ms=(300, 300))
    for _ in range(50):
        send(network)
        network.run(100)
    send(network, lifetime_ms=5_000)
    network.run(1_000)
    assert [true_ms for true_ms, _ in ages.got] == [600]


def test_long_turn_of_the_publisher_counts_only_for_what_was_published_before():
    network, ages = row(latency_ms=(1, 1))
    network.run(2_000)
    early_ns = network.now_ns - 300 * MS
    network.devices["a"].running.publish("t", b"%d" % early_ns, early_ns, Policy(lifetime_ms=500))
    send(network)
    network.run(100)
    assert [round(told_ms, -2) for _, told_ms in ages.got] == [300, 0]


@pytest.mark.parametrize("wrong_ms", [-900, 900])
def test_wrong_bound_is_corrected_after_one_message(wrong_ms):
    """The clock of b has stood still, or that of c."""
    network, ages = row(latency_ms=(1, 1))
    network.run(2_100)
    clock = network.devices["b"].running._state.peers["c"].frame_builder.peer_clock
    clock.reset(network.now_ns + wrong_ms * MS, network.now_ns)
    send(network)
    network.run(10)
    network.clog("b", "c", network.now_ns + 100 * MS)
    send(network)
    network.run(200)
    assert 100 <= ages.got[-1][1] < 110


@pytest.mark.parametrize("rate", [0.9991, 1.0009])
def test_bound_holds_for_a_clock_with_another_origin_and_rate(rate):
    def other_ns(own_ns):
        return 10**15 + int(own_ns * rate)

    clock, random = PeerClock(other_ns(0), 900 * MS), Random(1)
    for now_ns in range(10**9, 10**12, 10**9):
        clock.hear(other_ns(now_ns - random.randrange(20 * MS)), now_ns)
        assert 0 <= other_ns(now_ns) - clock.at_least_ns(now_ns) < 21 * MS


@pytest.mark.parametrize("body", [b"", bytes(9), bytes([frame.TIMED]) * 30])
def test_timed_record_without_a_bundle_is_invalid(body):
    with pytest.raises(frame.InvalidFrameError):
        frame.decode_timed(body)


def test_large_message_is_as_old_as_its_pieces():
    network, ages = row()
    network.run(4_000)
    payload = (b"%d" % network.now_ns).ljust(MESSAGE_BYTES_MAX + 1)
    network.publish("a", "t", payload, qos=1, lifetime_ms=5_000)
    network.run(500)
    ((true_ms, told_ms),) = ages.got
    assert told_ms == pytest.approx(true_ms, abs=100)


def test_message_that_does_not_expire_has_no_age():
    graph = Graph({"a": "a", "b": "b"}, [("a", "b")])
    graph.run(100)
    a, b = graph.meshes.values()
    a.publish("t", b"1", graph.now_ns)
    a.finish_bundles(graph.now_ns)
    for data in a.frames_to_send("b", 1 << 20, graph.now_ns):
        b.receive("a", data, graph.now_ns)
    assert [each.published_ns for each in (*a.events, *b.events)] == [0, 0]
