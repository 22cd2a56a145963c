"""The clients benchmark, run very small: every message arrives once and in order, and each figure is there."""

import pytest

from bench.benchmarks import clients
from bench.brokers.default_brokers import BROKERS
from bench.common.processes import program
from bench.common.targets import TARGETS


@pytest.mark.long
@pytest.mark.skipif(program("mosquitto_pub") is None, reason="needs mosquitto-clients")
async def test_clients_of_all_brokers_get_every_message():
    found = (await clients.run(quick=True)).json()
    assert found["problems"] == []
    assert set(found["systems"]) == {"disk", *BROKERS, *clients.BARE_BROKERS}
    assert all(found["systems"][name]["row_p50_vs_mosquitto"] > 0 for name in clients.BARE_BROKERS)
    assert set(found["ratios"]) >= set(TARGETS["clients"])
    assert all(ratio > 0 for ratio in found["ratios"].values())
