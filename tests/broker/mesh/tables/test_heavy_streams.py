"""One device that publishes much fills the logs of others only while somebody may still need that."""

from random import Random

import pytest

from flockmq_broker.mesh.delivery import log_writer
from flockmq_broker.mesh.tables import log
from flockmq_broker.mesh.tables.newest_events import EVENTS_LANE
from sim.network import Network

SHARE_BYTES = 100_000


@pytest.fixture
def chain(monkeypatch):
    monkeypatch.setattr(log, "LOG_STREAM_BYTES_MAX", SHARE_BYTES)
    network = Network(["a", "b", "c"], [("a", "b"), ("b", "c")])
    network.run(4_000)
    for name in "abc":
        network.devices[name].running.set_all_devices_alive(are_alive=True)
    return network


def flood(network):
    """Let `a` publish five times its share, and return the payloads."""
    payloads = [Random(number).randbytes(10_000) for number in range(50)]
    for payload in payloads:
        network.publish("a", "t", payload, qos=1)
        network.run(500)
    return payloads


def held(network, name):
    return network.devices[name].running.statistics().log_bytes


@pytest.mark.slow
def test_relays_trim_a_stream_to_its_quota_once_all_neighbours_have_it(chain):
    payloads = flood(chain)
    assert chain.payloads("c") == payloads
    unconfirmed = 5 * 10_100  # a neighbour says every two seconds what it has
    assert max(held(chain, "b"), held(chain, "c")) <= SHARE_BYTES + unconfirmed
    assert held(chain, "a") > 500_000


@pytest.mark.slow
def test_stream_is_not_trimmed_while_a_device_is_absent(chain):
    chain.devices["b"].running.set_all_devices_alive(are_alive=False)
    flood(chain)
    assert held(chain, "b") > 4 * SHARE_BYTES


def test_partitioned_neighbour_misses_nothing_even_if_it_is_not_reported_absent(chain):
    chain.partition([("b", "c")])
    payloads = flood(chain)
    chain.heal()
    chain.run(5_000)
    assert chain.payloads("c") == payloads


@pytest.mark.slow
def test_eviction_from_a_full_log_skips_bundles_that_were_already_trimmed(chain, monkeypatch):
    monkeypatch.setattr(log, "LOG_BUNDLES_MAX", 30)
    assert flood(chain) == chain.payloads("c")
    kept = chain.devices["c"].running._state.log
    assert kept.size_bytes == sum(len(each.head) + len(each.body) for each in kept.all())


@pytest.mark.slow
@pytest.mark.parametrize("is_away", [False, True])
def test_lasting_obstacle_events_leave_the_logs_once_all_devices_have_them(monkeypatch, is_away):
    monkeypatch.setattr(log_writer, "LOG_EVENT_BUNDLES", 10)
    monkeypatch.setattr(log_writer, "_REVIEW_MS", 3_000)
    network = Network("abc", [("a", "b"), ("b", "c"), ("a", "c")])
    network.run(4_000)
    for name in "abc":
        network.devices[name].running.set_all_devices_alive(are_alive=True)
    if is_away:
        network.partition([("a", "c"), ("b", "c")])
    for number in range(50):
        network.publish("a", f"rock-{number}", b"here", qos=1, priority=1, lifetime_ms=3_600_000)
        network.run(10)
    network.run(12_000)

    def logged(name):
        bundles = network.devices[name].running._state.log.all()
        return sum(each.stream == ("a", EVENTS_LANE) for each in bundles)

    assert [logged(name) for name in "ab"] == [50 if is_away else 10] * 2
    network.heal()
    network.run(15_000)
    assert len(network.payloads("c")) == 50
    assert [logged(name) for name in "abc"] == [10] * 3
    network.kill("b")
    network.restart("b")
    network.run(10_000)
    assert len(network.devices["b"].running.newest_events.bundles("a")) == 50


def test_device_without_a_neighbour_keeps_its_obstacle_events(monkeypatch):
    monkeypatch.setattr(log_writer, "LOG_EVENT_BUNDLES", 2)
    monkeypatch.setattr(log_writer, "_REVIEW_MS", 1_000)
    network = Network("a", [])
    network.devices["a"].running.set_all_devices_alive(are_alive=True)
    for number in range(5):
        network.publish("a", f"rock-{number}", b"here", qos=1, priority=1, lifetime_ms=3_600_000)
        network.run(1_000)
    assert len(network.devices["a"].running._state.log) == 5
