"""Flow control: credit on every link, publishers that are refused, and neighbours that do not read."""

from random import Random

import pytest

from flockmq_broker.mesh.dispatch.publish_options import Policy
from flockmq_broker.mesh.dispatch.timers import DigestInterval
from flockmq_broker.mesh.events import MeshFullError
from flockmq_broker.mesh.forwarding.backlog import Backlog
from flockmq_broker.mesh.limits import (
    CONGESTED_BYTES,
    CREDIT_BYTES,
    DIGEST_INTERVAL_MAX_MS,
    DIGEST_INTERVAL_MIN_MS,
    DIGEST_LINKS_MAX,
    MS,
    OUTBOX_BYTES_MAX,
    STALL_MS,
)
from flockmq_broker.mesh.link.credit import Credit
from sim.network import Network
from sim.path import PathConditions
from tests.broker.mesh.graph import Graph

RELIABLE = {"qos": 1, "priority": 2}


def fill(network, name, upto_bytes, size=20_000):
    """Publish messages of `size` bytes, `upto_bytes` in total, without letting time pass. Returns their number."""
    accepted = 0
    while accepted * size < upto_bytes:
        network.publish(name, "t", bytes(size - 8) + b"%08d" % accepted, **RELIABLE)
        accepted += 1
    return accepted


def peer_of(network, name, other):
    return network.devices[name].running._state.peers[other]


def narrow(network, source, target, capacity_bytes):
    """Limit the bytes in flight on a path."""
    conditions = PathConditions(5, 5, capacity_bytes=capacity_bytes)
    network.devices[source].paths[target].conditions = conditions


@pytest.mark.slow
def test_publisher_is_refused_while_its_neighbour_is_behind_and_can_continue_later():
    network = Network("ab", [("a", "b")])
    network.run(1_000)
    network.clog("a", "b", network.now_ns + 1_500_000_000)
    with pytest.raises(MeshFullError, match="behind; publish when it has caught up"):
        fill(network, "a", 64 << 20)
    assert network.devices["a"].running.is_congested
    assert peer_of(network, "a", "b").outbox.dropped == 0
    network.run(1_800)
    assert not network.devices["a"].running.is_congested
    network.publish("a", "t", b"later", **RELIABLE)
    network.run(2_000)
    received = network.payloads("b")
    assert received[-1] == b"later"
    assert [p[-8:] for p in received[:-1]] == [b"%08d" % n for n in range(len(received) - 1)]


def test_bytes_in_flight_do_not_exceed_the_granted_credit():
    network = Network("ab", [("a", "b")])
    network.run(1_000)
    network.conditions.capacity_bytes = 64 << 20
    network.devices["a"].running.neighbours.disable_window("b")
    network.clog("a", "b", network.now_ns + 1_000_000_000)
    fill(network, "a", 2 << 20)
    credit = peer_of(network, "a", "b").credit
    assert CREDIT_BYTES <= credit.sent_bytes <= CREDIT_BYTES + 64 * 1024
    network.run(3_000)
    assert len(network.payloads("b")) == -(-(2 << 20) // 20_000)


@pytest.mark.slow
def test_relay_slows_down_the_publisher_while_its_neighbour_still_reads():
    network = Network("abc", [("a", "b"), ("b", "c")])
    network.run(1_000)
    narrow(network, "b", "c", 30_000)
    accepted = refused = 0
    for _ in range(600):
        try:
            network.publish("a", "t", bytes(50_000) + b"%08d" % accepted, **RELIABLE)
            accepted += 1
        except MeshFullError:
            refused += 1
        network.run(2)
    assert refused
    assert peer_of(network, "b", "c").outbox.size_bytes <= CONGESTED_BYTES + 2 * CREDIT_BYTES
    assert not peer_of(network, "b", "c").suspensions
    assert not peer_of(network, "b", "c").outbox.dropped
    network.run(60_000)
    assert [p[-8:] for p in network.payloads("c")] == [b"%08d" % n for n in range(accepted)]


@pytest.mark.slow
def test_neighbour_that_accepts_nothing_is_suspended_and_catches_up(monkeypatch):
    edges = [("a", "b"), ("a", "c"), ("b", "d"), ("a", "d")]
    network = Network("abcd", edges, latency_ms=(3, 3))
    network.run(3_000)
    full, measure = network.devices["b"].mesh._backlog, Backlog.measure
    full.size_bytes = CONGESTED_BYTES
    monkeypatch.setattr(
        Backlog, "measure", lambda backlog: backlog is not full and measure(backlog)
    )
    count = 0
    for _ in range(500):
        network.publish("a", "t", bytes(5_000) + b"%08d" % count, **RELIABLE)
        count += 1
        network.run(20)
    stalled = peer_of(network, "a", "b")
    assert stalled.suspended
    assert stalled.outbox.count == 0
    for name in "cd":
        assert len(network.payloads(name)) == count
    assert len(network.payloads("b")) < count
    monkeypatch.undo()
    network.run(10_000)
    assert not peer_of(network, "a", "b").suspended
    assert [p[-8:] for p in network.payloads("b")] == [b"%08d" % n for n in range(count)]


def test_queue_to_a_blocked_neighbour_is_limited_in_bytes():
    network = Network("ab", [("a", "b")])
    network.run(1_000)
    network.block("a", "b", blocked=True)
    network.conditions.capacity_bytes = 1
    queued_max = 0
    for _ in range(400):
        try:
            network.publish("a", "t", bytes(20_000), **RELIABLE)
        except MeshFullError:
            pass
        queued_max = max(queued_max, peer_of(network, "a", "b").outbox.size_bytes)
        network.run(10)
        if "b" not in network.devices["a"].running._state.peers:
            break
    assert 0 < queued_max <= OUTBOX_BYTES_MAX


@pytest.mark.slow
def test_bulk_messages_are_not_starved_by_urgent_ones():
    network = Network("ab", [("a", "b")])
    network.run(1_000)
    narrow(network, "a", "b", 20_000)
    for number in range(40):
        network.publish("a", "bulk", b"%d" % number, qos=1, priority=4)
    for number in range(600):
        network.publish("a", "o", bytes(4_000) + b"%d" % number, qos=1, priority=1)
        if number % 4 == 3:
            network.run(1)
    received = network.payloads("b")
    last_urgent = max(i for i, p in enumerate(received) if len(p) > 100)
    assert len(received) < 640 or last_urgent == len(received) - 1
    assert sum(len(p) < 100 for p in received[:last_urgent]) > 0


@pytest.mark.slow
def test_lost_records_do_not_use_up_credit():
    network = Network("ab", [("a", "b")], loss=0.2, seed=3)
    network.run(1_000)
    for number in range(600):
        network.publish("a", "t", bytes(20_000) + b"%08d" % number, **RELIABLE)
        network.run(40)
    network.loss = 0.0
    network.run(10_000)
    assert len(network.payloads("b")) == 600
    credit = peer_of(network, "a", "b").credit
    assert credit.sent_bytes < credit.send_limit_bytes


def test_credit_is_granted_in_steps_and_within_the_available_room():
    credit = Credit()
    assert not credit.should_grant(CONGESTED_BYTES)
    credit.received_bytes = CREDIT_BYTES
    assert credit.should_grant(CONGESTED_BYTES)
    assert not credit.should_grant(100)
    credit.grant(300_000)
    assert credit.granted_bytes == CREDIT_BYTES + 300_000


def test_false_credit_counter_in_a_ping_is_ignored():
    credit = Credit()
    credit.correct_received(1 << 60)
    assert credit.received_bytes == 0


def test_digest_interval_adapts_to_losses_and_load():
    digest_interval = DigestInterval()
    for round_ in range(1, 9):
        digest_interval.adapt(round_, 0)
    assert (digest_interval.interval_ms, digest_interval.fanout) == (
        DIGEST_INTERVAL_MIN_MS,
        DIGEST_LINKS_MAX,
    )
    for _ in range(40):
        digest_interval.adapt(8, 0)
    assert (digest_interval.interval_ms, digest_interval.fanout) == (DIGEST_INTERVAL_MAX_MS, 1)
    digest_interval = DigestInterval()
    digest_interval.adapt(5, CONGESTED_BYTES)
    assert digest_interval.interval_ms == DIGEST_INTERVAL_MAX_MS


def test_neighbour_is_suspended_after_the_stall_limit():
    network = Network("ab", [("a", "b")])
    network.run(1_000)
    peer = peer_of(network, "a", "b")
    network.conditions.capacity_bytes = 0
    network.publish("a", "t", b"x", **RELIABLE)
    network.run(STALL_MS - 100)
    assert not peer.suspended
    network.run(200)
    assert peer.suspended


def test_neighbour_is_not_suspended_for_the_time_in_which_this_process_was_paused():
    graph = Graph({"a": "a", "b": "b"}, [("a", "b")])
    mesh = graph.meshes["a"]
    mesh.publish("t", b"1", graph.now_ns)
    mesh.finish_bundles(graph.now_ns)
    assert mesh.frames_to_send("b", 0, graph.now_ns) == []
    mesh.handle_timer(graph.now_ns + 10 * STALL_MS * MS)
    (peer,) = mesh.statistics().peers
    assert (peer.suspended, peer.queued_bundles) == (False, 1)


def test_congestion_ends_in_the_turn_that_sends_enough():
    graph = Graph({"a": "a", "b": "b"}, [("a", "b")])
    mesh, payload = graph.meshes["a"], Random(1).randbytes(30_000)
    mesh.neighbours.disable_window("b")
    while not mesh.is_congested:
        mesh.publish("t", payload, graph.now_ns, Policy(qos=1))
        mesh.finish_bundles(graph.now_ns)
    mesh.frames_to_send("b", 1 << 20, graph.now_ns)
    assert not mesh.is_congested
