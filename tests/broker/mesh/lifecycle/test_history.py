"""After a boot, a device gets the messages that it had already delivered back from its neighbours, as history."""

from copy import deepcopy
from random import Random

import pytest

from flockmq_broker.mesh.dispatch.publish_options import Policy
from flockmq_broker.mesh.events import RelayedBundle, RestoredState
from flockmq_broker.mesh.limits import MS, REBUILD_MS, REPLAY_MESSAGES_MAX
from flockmq_broker.mesh.repair.repair import GapRepair
from flockmq_broker.mesh.state_machine import Mesh
from flockmq_broker.mesh.wire.bundle import URGENT_PRIORITY
from sim.network import WALL_MS, Network
from sim.path import PathConditions
from tests.broker.mesh.messages import new_payloads, numbered, publish_all


def restart_device_ahead(names, edges):
    """Restart c after it received six messages of a, while b received five, d none, and a is off."""
    network = Network(names, edges)
    network.run(4_000)
    network.partition([edge for edge in edges if "d" in edge])
    publish_all(network, "a", numbered(5), 100)
    network.partition([edge for edge in edges if "b" in edge])
    publish_all(network, "a", [b"5"], 500)
    network.kill("a")
    network.kill("c")
    network.devices["c"].received.clear()
    network.heal()
    network.restart("c")
    return network


def test_restarted_device_gets_back_the_history_that_neighbours_hold():
    network = restart_device_ahead("abc", [("a", "b"), ("a", "c"), ("b", "c")])
    network.run(5_000)
    assert network.payloads("c") == numbered(5)
    assert network.payloads("c", rebuild=True) == numbered(5)
    served = network.devices["b"].running.statistics().peers[0].bundles_out
    network.run(20_000)
    assert network.devices["b"].running.statistics().peers[0].bundles_out == served


def restart_after_urgent_events(events, conditions):
    """Restart c, whose only neighbour is b, after a and b have each published some events of 1 kB."""
    network, chance = Network("abc", [("a", "b"), ("b", "c")]), Random(0)
    network.run(4_000)
    for name in "ab" * events:
        network.publish(name, "t", chance.randbytes(1_000), qos=1, priority=URGENT_PRIORITY)
        network.run(50)
    network.run(2_000)
    network.kill("c")
    network.devices["c"].received.clear()
    network.restart("c")
    network.path("b", "c").conditions = conditions
    return network


def history_when_caught_up(network, within_ms):
    """Return how many events c has got back at the moment when it has caught up; None if it does not."""
    for _ in range(within_ms // 100):
        network.run(100)
        if network.devices["c"].running.progress.caught_up_with(["b"], network.now_ns):
            return len(network.payloads("c", rebuild=True))
    return None


@pytest.mark.slow
def test_catching_up_waits_for_history_that_queues_on_a_slow_link():
    network = restart_after_urgent_events(50, PathConditions(2, 0, bytes_per_s=8_000))
    assert history_when_caught_up(network, 50_000) == 100


@pytest.mark.parametrize(("lossy_ms", "events"), [(1_500, 4), (REBUILD_MS, 0)])
def test_catching_up_waits_for_a_repeated_request_but_not_for_ever(monkeypatch, lossy_ms, events):
    network = restart_after_urgent_events(2, PathConditions(150, 0))
    pages, lossy_until_ns = GapRepair.pages, network.now_ns + lossy_ms * MS

    def lossy_pages(repair, rows, hops=0):
        return [] if network.now_ns < lossy_until_ns else pages(repair, rows, hops)

    monkeypatch.setattr(GapRepair, "pages", lossy_pages)
    assert history_when_caught_up(network, 6_000) == events


def test_device_gets_back_what_it_had_sent_but_not_stored():
    network = Network("ab", [("a", "b")])
    network.run(4_000)
    publish_all(network, "a", [b"stored"], 100)
    device = network.devices["a"]
    disk = deepcopy(device.disk)
    publish_all(network, "a", [b"sent"], 100)
    network.kill("a")
    device.disk = disk
    device.received.clear()
    network.boot("a")
    publish_all(network, "a", [b"new"])
    network.connect(("a", "b"))
    network.run(5_000)
    assert network.payloads("a", rebuild=True) == [b"stored", b"sent"]
    assert network.payloads("b") == [b"stored", b"sent", b"new"]


def test_stored_messages_that_expire_during_a_slow_start_are_left_out():
    network = Network("a", [])
    for _ in range(REPLAY_MESSAGES_MAX):
        network.devices["a"].running.publish("t", b"lasting", network.now_ns, Policy(qos=1))
    network.publish("a", "t", b"brief", qos=1, lifetime_ms=1_000)
    network.kill("a")
    network.boot("a")  # its first turn delivers the lasting ones
    network.now_ns += 3_000 * MS
    network.devices["a"].running.handle_timer(network.now_ns)
    network.turn("a")
    assert network.payloads("a", rebuild=True) == [b"lasting"] * REPLAY_MESSAGES_MAX


def test_requests_for_history_are_forgotten_when_it_ends():
    network = restart_device_ahead("abc", [("a", "b"), ("a", "c"), ("b", "c")])
    network.run(5_000)
    rebuild = network.devices["c"].running._state.rebuild
    assert rebuild._wanted_streams
    assert rebuild._requests
    network.run(REBUILD_MS)
    assert not rebuild._wanted_streams
    assert not rebuild._requests


@pytest.mark.slow
def test_device_behind_a_restarted_relay_receives_what_others_hold():
    network = restart_device_ahead("abcd", [("a", "b"), ("a", "c"), ("b", "c"), ("c", "d")])
    network.run(60_000)
    assert new_payloads(network, "d") == numbered(5)
    assert len(network.devices["d"].gaps) == 1


def two_newcomers_in_a_row():
    """Return a network a - x - y in which x and y have just booted without stored state, after a has published."""
    network = Network("axy", [("a", "x"), ("x", "y")])
    for name in "xy":
        network.kill(name, disk_lost=True)
    network.run(4_000)
    publish_all(network, "a", numbered(5, b"past"))
    network.run(500)
    network.boot("x")
    network.boot("y")
    network.connect(("x", "y"))
    network.connect(("a", "x"))
    return network


def test_newcomer_behind_a_newcomer_receives_earlier_messages_as_history():
    network = two_newcomers_in_a_row()
    network.run(20_000)
    assert new_payloads(network, "y") == []
    assert network.devices["y"].mesh._intake._waiting_bytes == 0
    assert sorted(network.payloads("y", rebuild=True)) == numbered(5, b"past")


def test_history_is_fetched_even_if_the_first_link_takes_minutes():
    network = Network("ab", [("a", "b")])
    network.run(4_000)
    publish_all(network, "a", numbered(3))
    network.run(500)
    network.kill("b")
    network.devices["b"].received.clear()
    network.partition([("a", "b")])
    network.restart("b")
    network.run(300_000)
    network.heal()
    network.run(2_000)
    assert network.payloads("b", rebuild=True) == numbered(3)


def test_history_is_accepted_from_a_device_with_clock_days_ahead():
    network = Network("ab", [("a", "b")])
    network.run(4_000)
    network.set_wall_clock("a", skew_ms=3 * 24 * 3600 * 1000, synchronised=False)
    publish_all(network, "a", [b"past"])
    network.kill("b", disk_lost=True)
    network.run(100)
    network.restart("b")
    network.run(3_000)
    assert network.payloads("b") == network.payloads("b", rebuild=True) == [b"past"]


def test_new_messages_that_wait_behind_history_are_delivered_as_new():
    network = two_newcomers_in_a_row()
    publish_all(network, "a", numbered(5, b"new"), 1)
    network.run(20_000)
    for name in "xy":
        received = network.payloads(name)
        assert sorted(received) == sorted([*numbered(5, b"past"), *numbered(5, b"new")])
        late = new_payloads(network, name)
        assert late
        assert late == numbered(5, b"new")[-len(late) :]
        assert network.devices[name].mesh._intake._waiting_bytes == 0


def test_newcomer_does_not_claim_bundles_evicted_before_it_had_joined():
    network = two_newcomers_in_a_row()
    publish_all(network, "a", numbered(5), 1)
    mesh = network.devices["y"].running
    while not len(mesh._state.log):
        network.run(0.1)
    assert mesh.joining
    stream = mesh._state.log._evict_oldest()
    gone = mesh._state.log.low_water_marks[stream]
    network.run(20_000)
    assert mesh._state.streams.reliable[stream].position > gone
    assert mesh._state.vector.entry(stream)[1] >= gone


@pytest.mark.parametrize("part", ["head", "body"])
def test_damaged_bundle_on_the_disk_is_counted_and_the_others_return(part):
    network = Network("a", [])
    publish_all(network, "a", numbered(3))
    network.kill("a")
    stored = network.devices["a"].disk._content.own
    key = sorted(stored)[1]
    stored[key] = stored[key]._replace(**{part: b"\xc1"})
    network.boot("a")
    assert network.payloads("a", rebuild=True) == [b"0", b"2"]
    assert network.devices["a"].running.statistics().counters["store_damaged"] == 1


def test_restart_delivers_the_stored_retained_values_as_history():
    network = Network("a", [])
    for topic, payload in ("kept", b"1"), ("deleted", b"2"), ("deleted", b""):
        network.publish("a", topic, payload, retained=True)
    network.kill("a")
    network.boot("a")
    assert network.payloads("a", rebuild=True) == [b"1"]


def test_relayed_bundle_on_the_disk_is_history_once_and_only_if_it_was_delivered():
    relayed = []
    for name in "known", "unknown":
        origin = Mesh(name, Random(1), now_ns=0, wall_ms=WALL_MS)
        for payload in b"delivered", b"behind a gap":
            origin.publish(name, payload, 0, Policy(qos=1))
            origin.finish_bundles(0)
        relayed += [RelayedBundle(own.head, own.body, 0) for own in origin.take_changes().own]
    passed = {("known", 5): (1, 1)}
    restored = RestoredState(2, passed=passed, relayed=relayed * 2, keeps_relayed=True)
    mesh = Mesh("a", Random(1), now_ns=0, wall_ms=WALL_MS, restored=restored)
    mesh.finish_bundles(0)
    history = [(each.topic, each.payload) for event in mesh.events for each in event.messages]
    assert (history, mesh.progress.positions()) == ([("known", b"delivered")], passed)
