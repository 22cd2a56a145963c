"""After a restored link or a lost digest, neighbours send the changes and not a full digest."""

import pytest

from flockmq_broker.mesh.limits import FORMER_PEERS_MAX
from flockmq_broker.mesh.link.frame_builder import FrameBuilder
from flockmq_broker.mesh.link.peer import FormerPeers, Peer, PeerProgress
from flockmq_broker.mesh.repair.vector import VersionVector
from flockmq_broker.mesh.wire.control import Hello
from sim.network import Network
from sim.path import PathConditions

STREAMS = 60


@pytest.fixture
def digests_sent(monkeypatch):
    """Record (neighbour, whether it is full, number of entries) for each digest."""
    sent = []
    original = VersionVector.digests

    def digests(vector, peer, *arguments, **options):
        rows = original(vector, peer, *arguments, **options)
        sent.append((peer.name, rows[0].full, sum(len(row.entries) for row in rows)))
        return rows

    monkeypatch.setattr(VersionVector, "digests", digests)
    return sent


def fleet_with_many_streams():
    """Return a network in which a and b know many streams, whose origins are off."""
    others = [f"c{number}" for number in range(STREAMS // 5)]
    network = Network(["a", "b", *others], [("a", "b"), *(("a", name) for name in others)])
    network.run(4_000)
    for name in others:
        for priority in range(5):
            network.publish(name, "t", b"x", qos=1, priority=priority)
    network.run(1_000)
    for name in others:
        network.kill(name)
    network.run(15_000)
    return network


@pytest.mark.slow
def test_restored_link_sends_only_changed_digest_entries(digests_sent):
    network = fleet_with_many_streams()
    network.partition([("a", "b")])
    network.publish("a", "t", b"meanwhile", qos=1)
    network.publish("b", "t", b"here too", qos=1)
    digests_sent.clear()
    network.heal()
    network.run(3_000)
    assert digests_sent
    assert not any(full for _, full, _ in digests_sent)
    assert sum(entries for _, _, entries in digests_sent) < 12
    for name in "ab":
        assert {b"meanwhile", b"here too"} <= set(network.payloads(name))


@pytest.mark.slow
def test_restarted_neighbour_is_sent_a_full_digest(digests_sent):
    network = fleet_with_many_streams()
    network.kill("b")
    network.restart("b")
    digests_sent.clear()
    network.run(3_000)
    assert any(full and entries >= STREAMS for to, full, entries in digests_sent if to == "b")


@pytest.mark.slow
def test_lost_digest_is_sent_again_without_a_full_one(digests_sent):
    network = fleet_with_many_streams()
    network.publish("a", "t", b"1", qos=1)
    state = network.devices["a"].running._state
    # This digest is created but never sent.
    state.vector.digests(state.peers["b"], state.retained, settled=True)
    digests_sent.clear()
    network.run(20_000)
    counters = network.devices["b"].running.statistics().counters
    assert counters["digests_resynced"] == 1
    assert not any(full for _, full, _ in digests_sent)
    assert network.devices["b"].running._state.peers["a"].progress.hash == state.vector.update()


def test_full_digest_is_sent_if_resending_the_last_ones_did_not_help():
    progress = PeerProgress()
    for stamp in (5, 6, 7):
        progress.mark_digest_sent(stamp)
    progress.resend_digests()
    assert progress.sent_revision == 5
    progress.mark_digest_sent(8)
    progress.resend_digests()
    assert progress.sent_revision == 0
    for stamp in (9, 10):
        progress.mark_digest_sent(stamp)
    progress.resend_digests()
    assert progress.sent_revision == 0  # as before the full digest
    for stamp in (11, 12, 13):
        progress.mark_digest_sent(stamp)
    progress.resend_digests()
    assert progress.sent_revision == 11


def test_only_the_latest_former_peers_are_remembered():
    former_peers = FormerPeers()
    for number in range(3 * FORMER_PEERS_MAX):
        peer = new_peer(f"p{number}", 1)
        former_peers.add(peer, [(peer.name, 1)])
    assert len(former_peers) == FORMER_PEERS_MAX
    assert not former_peers.resume(new_peer("p0", 1))
    last, last_but_one = (f"p{3 * FORMER_PEERS_MAX - number}" for number in (1, 2))
    assert not former_peers.resume(new_peer(last, 2))
    assert former_peers.resume(new_peer(last_but_one, 1)) == [(last_but_one, 1)]


def test_unanswered_request_is_repeated_when_link_returns(monkeypatch):
    network = Network("abc", [("a", "b"), ("b", "c")])
    network.run(4_000)
    network.partition([("b", "c")])
    network.publish("a", "t", b"1", qos=1)
    network.run(500)
    monkeypatch.setattr(FrameBuilder, "_next_resend", lambda out, _, **__: out._resends.clear())
    network.heal()
    network.run(500)
    network.partition([("b", "c")])
    monkeypatch.undo()
    network.run(1_500)
    assert network.payloads("c") == []
    network.heal()
    network.run(300)
    assert network.payloads("c") == [b"1"]


def new_peer(name, incarnation):
    peer = Peer(name, 0)
    peer.hello = Hello(1, name, incarnation, 0, 0, heard=True)
    return peer


@pytest.mark.slow
def test_inconsistent_digest_is_requested_again_until_one_is_consistent(digests_sent):
    network = fleet_with_many_streams()
    a, b = (network.devices[name].running for name in "ab")
    a._timers.next_digest_ns = b._timers.next_digest_ns = 1 << 62
    b._state.peers["a"].progress.hash ^= 1  # as if a digest had been lost
    network.path("b", "a").conditions = PathConditions(loss=1.0)
    a._state.peers["b"].progress.schedule_digest()
    network.turn("a")
    network.run(100)
    assert b.statistics().counters["digests_resynced"]
    network.path("b", "a").conditions = network.conditions
    digests_sent.clear()
    network.run(5_000)
    assert {full for name, full, _ in digests_sent if name == "b"} == {False, True}
    assert b._state.peers["a"].progress.hash == a._state.vector.update()
    digests_sent.clear()
    network.run(10_000)
    assert [row for row in digests_sent if row[0] == "b"] == []


def test_lost_first_digest_is_requested():
    network = Network("abc", [("a", "b"), ("a", "c")], latency_ms=(5, 5))
    network.run(4_000)
    network.partition([("a", "b")])
    network.publish("c", "t", b"meanwhile", qos=1)
    network.run(100)
    network.kill("c")
    a, b = (network.devices[name].running for name in "ab")
    network.heal()
    a._timers.next_digest_ns = b._timers.next_digest_ns = 1 << 62
    network.run(4)  # both hellos are in flight
    network.path("a", "b").conditions = PathConditions(5, 0, loss=1.0)
    while not a._state.peers["b"].established:
        network.run(1)
    network.path("a", "b").conditions = network.conditions
    network.run(1_000)
    assert network.payloads("b") == []
    network.run(2_000)
    assert network.payloads("b") == [b"meanwhile"]
