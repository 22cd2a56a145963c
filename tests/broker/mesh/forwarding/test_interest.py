"""Samples, mutes and limited fan-out."""

import pytest

from flockmq_broker.mesh.delivery.intake import BundleIntake
from flockmq_broker.mesh.limits import MS, MUTES_MAX
from flockmq_broker.mesh.link.peer_mutes import HOLD_MS, RENEW_MS, PeerMutes
from flockmq_broker.mesh.wire.control import Mutes
from flockmq_broker.topics.contract import Route, delivery_policy
from sim import graphs
from sim.device import NEVER_NS
from sim.faults.plants import planted
from sim.interest import PLANTS, InterestRun
from sim.network import Network
from tests.broker.mesh.ages import Ages


def muted(names="abc", shape=graphs.line, **options):
    network = Network(names, shape(list(names)), **options)
    mesh(network, "a").sample("t", 2_000)
    scan(network, 90)
    return network


def mesh(network, name):
    return network.devices[name].running


def scan(network, count, at="c"):
    """Publish every 100 ms, and return how many messages arrive at a device."""
    before = len(network.payloads(at))
    for _ in range(count):
        network.publish("a", "t", b"%d" % network.now_ns, lifetime_ms=2_500)
        network.run(100)
    return len(network.payloads(at)) - before


def add_interest(network, name="c", until_ns=NEVER_NS):
    mesh(network, name).interests.add("a", "t", until_ns)
    mesh(network, name).muting.needs_review = True
    network.turn(name)
    network.run(50)


def test_subscription_fetches_every_message_through_a_relay_until_it_ends():
    network = muted()
    assert scan(network, 18) == 1
    add_interest(network, until_ns=network.now_ns + 2_000 * MS)
    assert scan(network, 18) == 18
    scan(network, 30)
    assert scan(network, 18, "b") == 1


def test_last_value_reaches_everybody_once_and_with_its_true_age():
    ages = Ages("c")
    network = muted(watchers=[ages])
    add_interest(network, "b")
    scan(network, 5)
    network.run(1_000)
    last = network.payloads("a")[-1]
    assert [network.payloads(name).count(last) for name in "abc"] == [1, 1, 1]
    assert 500 <= ages.got[-1][0] <= ages.got[-1][1]


def test_users_message_on_a_muted_topic_reaches_everybody():
    network = muted()
    for options in ({}, {"lifetime_ms": 1_000}, {"lifetime_ms": 2_500, "qos": 1}):
        network.publish("a", "t", b"stop", **options)
        scan(network, 1)
    assert network.payloads("c").count(b"stop") == 3


@pytest.mark.slow
def test_ring_that_breaks_serves_a_reader_from_its_muted_side_at_once():
    network = muted("abcdefgh", graphs.ring)
    add_interest(network)
    network.partition([("a", "b")])
    network.run(100)
    assert scan(network, 10) == 10


def test_device_that_reads_a_topic_only_after_its_expiry_mutes_it(monkeypatch):
    receive = BundleIntake.receive_bundle

    def receive_late(intake, peer, data, sent_ns, now_ns, **options):
        waited_ns = 3_000 * MS if peer.name == "b" else 0
        receive(intake, peer, data, sent_ns - waited_ns, now_ns, **options)

    monkeypatch.setattr(BundleIntake, "receive_bundle", receive_late)
    network = muted()
    assert network.payloads("c") == []
    assert mesh(network, "c").muting.is_unread("a", "t")

    parent = mesh(network, "b")
    parent._tree.graft("a", parent._state.peers["c"])
    add_interest(network, "b")
    scan(network, 30)
    assert mesh(network, "c").muting.is_unread("a", "t")


def test_mutes_of_a_neighbour_are_bounded_and_expire():
    mutes = PeerMutes()
    for first in (0, MUTES_MAX):
        mutes.apply(Mutes(False, list(range(first, first + MUTES_MAX)), []), 0)
    assert len(mutes.keys) == MUTES_MAX
    mutes.expire(HOLD_MS * MS)
    assert not mutes.keys


@pytest.mark.slow_cases
@pytest.mark.parametrize(("tracked", "duplicates"), [(b"true", 0), (b"false", 2), (b"[]", 2)])
def test_only_events_of_untracked_obstacles_are_flooded(tracked, duplicates):
    network = muted("abcd", graphs.ring)
    policy = delivery_policy(
        "flock/v1/s/obstacle/a/x", b'{"ttl_ms":9000,"tracked":%s}' % tracked, 0, False
    )
    counters = [mesh(network, name)._state.counters for name in "abcd"]
    before = sum(each["duplicates"] for each in counters)
    network.publish(
        "a", "o", b"event", qos=1, priority=1, lifetime_ms=9_000, floods=policy.route is Route.FLOOD
    )
    network.run(100)
    assert all(b"event" in network.payloads(name) for name in "abcd")
    assert sum(each["duplicates"] for each in counters) - before == duplicates


@pytest.mark.long
@pytest.mark.parametrize(
    "seeds",
    [
        pytest.param((0, 1, 4, 34), marks=pytest.mark.slow),
        pytest.param(range(2, 40), marks=pytest.mark.long),
    ],
)
def test_muting_guarantees_hold_under_faults(seeds):
    for seed in seeds:
        assert list(InterestRun(seed).violations()) == [], seed


@pytest.mark.long
@pytest.mark.parametrize("name", PLANTS)
def test_planted_bug_is_found(name):
    with planted(PLANTS[name]):
        assert any(any(InterestRun(seed).violations()) for seed in range(40))


def test_value_counts_as_a_sample_only_while_its_topic_is_muted_and_still_published():
    network = muted()
    muting, now_ns = mesh(network, "b").muting, network.now_ns
    assert muting.has_only_sample("t", now_ns)
    assert not muting.has_only_sample("other", now_ns)
    assert not muting.has_only_sample("t", now_ns + 2_500 * MS)
    add_interest(network, "b")
    assert muting.has_only_sample("t", network.now_ns), "the origin may not know of the wish yet"
    scan(network, 45, "b")
    assert not muting.has_only_sample("t", network.now_ns)


def test_new_link_gets_the_mutes_at_once_and_other_topics_stay_whole():
    network = muted()
    network.disconnect(("a", "b"))
    network.connect(("a", "b"))
    network.run(100)
    assert scan(network, 8, "b") <= 1
    mesh(network, "a").sample("other", 2_000)
    for _ in range(5):
        network.publish("a", "other", b"whole", lifetime_ms=2_500)
        network.run(100)
    assert network.payloads("b").count(b"whole") == 5


def test_topics_stay_muted_beyond_the_lifetime_of_one_mute_list():
    network = muted()
    network.run(HOLD_MS)
    assert scan(network, 10, "b") == 1


def test_last_value_is_not_repeated_in_a_new_incarnation():
    network = muted()
    add_interest(network, "b")
    scan(network, 5)
    mesh(network, "a").raise_incarnation_above(mesh(network, "a").incarnation)
    network.run(1_000)
    assert network.payloads("b").count(network.payloads("a")[-1]) == 1


def test_mute_ends_only_when_its_topic_has_been_silent_for_long(monkeypatch):
    monkeypatch.setattr("flockmq_broker.mesh.forwarding.muting.FORGET_MS", 6_000)
    network = muted()
    for is_muted in True, False:
        network.run(4_000)
        assert mesh(network, "c").muting.is_unread("a", "t") == is_muted


def test_unchanged_mutes_are_sent_only_to_renew_them(monkeypatch):
    network, receivers, apply = muted("ac"), [], PeerMutes.apply
    monkeypatch.setattr(
        PeerMutes, "apply", lambda self, *rest: receivers.append(self) or apply(self, *rest)
    )
    scan(network, RENEW_MS // 200)
    assert len(receivers) == len(set(receivers))
