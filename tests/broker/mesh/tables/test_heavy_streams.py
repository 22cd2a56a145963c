"""One device that publishes much fills the logs of others only while somebody may still need that."""

from random import Random

import pytest

from flockmq_broker.mesh.tables import log
from sim.network import Network

SHARE_BYTES = 100_000
pytestmark = pytest.mark.interpreted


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
