"""`durability`, run very small: its result."""

import pytest

from bench.benchmarks import durability
from bench.wear.rows import WORKLOADS

pytestmark = pytest.mark.long


async def test_durability_measures_acknowledgements():
    found = (await durability.run(quick=True, only=["power"])).json()
    assert found["problems"] == []
    figures = found["systems"]["power"]
    assert figures["acknowledged_per_s"] > 0
    for rate in durability.RATES:
        assert 0 < figures[f"p50_ms_{rate}"] <= figures[f"p99_ms_{rate}"]
        assert figures[f"origin_bytes_per_message_{rate}"] >= 0


@pytest.mark.parametrize("workload", WORKLOADS)
async def test_disk_receives_more_than_the_store_reports(workload):
    figures = (await durability.run(quick=True, only=[workload])).systems[workload]
    if isinstance(figures["disk_gb_day"], str):
        pytest.skip(figures["disk_gb_day"])
    assert 0 < figures["reported_gb_day"] < figures["disk_gb_day"]
