"""`amqtt`, run very small: its results, and that nothing is lost."""

import pytest

from bench.benchmarks import amqtt
from bench.common.targets import TARGETS

pytestmark = pytest.mark.long


async def test_amqtt_measures_all_its_parts():
    parts = ["throughput", "idle", "ports", "connections", "hung"]
    found = (await amqtt.run(quick=True, only=parts)).json()
    assert found["problems"] == []
    assert set(found["ratios"]) == set(TARGETS["amqtt"])
    assert found["systems"]["hung subscriber"]["at_the_end_mb"] > 0
