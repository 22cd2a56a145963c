"""`placement`, run very small: its result, and that each placement decides."""

import pytest

from bench.benchmarks import placement
from bench.common.processes import program


@pytest.mark.long
@pytest.mark.parametrize("name", ["central", "on device, synced"])
async def test_each_placement_decides(name):
    if name == "central" and program("mosquitto") is None:
        pytest.skip("mosquitto is not installed")
    found = (await placement.run(quick=True, only=[name])).json()
    assert found["problems"] == []
    (figures,) = found["systems"].values()
    assert figures["decisions"] > 0
    assert figures["latency_p50_ms"] > (2 * 2.0 if name == "central" else 0)
    assert figures["backhaul_bytes_per_decision"] > 0
    assert figures["cpu_ms_per_decision"] >= 0
