"""A device that waits for a gap also fetches the bundles that their origin has sent, lost and then bypassed."""

from copy import deepcopy

import pytest

from flockmq_broker.mesh.limits import GAP_TIMEOUT_AWAY_MS
from sim.network import Network
from tests.broker.mesh.messages import new_payloads, numbered, publish_all

STREAM = ("a", 5)
OLD = numbered(6)


@pytest.mark.slow_cases
@pytest.mark.parametrize(("stored", "evicted"), [(2, 2), (2, 4), (3, 2)])
def test_only_evicted_bundles_are_reported_and_the_rest_keep_their_order(stored, evicted):
    network = Network("abc", [("a", "b"), ("b", "c")])
    network.run(4_000)
    publish_all(network, "a", OLD[:1], 100)
    network.run(500)
    network.partition([("b", "c")])
    publish_all(network, "a", OLD[1:stored], 100)
    disk = deepcopy(network.devices["a"].disk)
    publish_all(network, "a", OLD[stored:], 100)
    network.run(500)
    network.kill("a")
    network.devices["a"].disk = disk
    network.restart("a")
    network.publish("a", "t", b"new", qos=1)
    network.run(500)
    network.kill("a")
    log = network.devices["b"].running._state.log
    for _ in range(evicted):
        log._evict(log._rows[STREAM].oldest())

    # A push has brought the new incarnation's first bundle to c before any answer to a request.
    *_, first = (each for each in log.all() if each.stream == STREAM)
    assert first.header.previous[1] == stored
    mesh = network.devices["c"].running
    mesh._state.streams.reliable[STREAM].accept(first)
    mesh._intake._waiting_bytes += first.weight_bytes
    network.heal()
    network.run(2 * GAP_TIMEOUT_AWAY_MS)

    assert new_payloads(network, "c") == [OLD[0], *OLD[evicted:], b"new"]
    assert [(gap.after[1], gap.upto[1]) for gap in network.devices["c"].gaps] == [(1, evicted)]
