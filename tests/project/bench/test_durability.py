"""`durability`, run very small: its result."""

import pytest

from bench.benchmarks import durability

pytestmark = pytest.mark.long


async def test_durability_measures_acknowledgements():
    found = (await durability.run(quick=True, only=["power"])).json()
    assert found["problems"] == []
    figures = found["systems"]["power"]
    assert figures["acknowledged_per_s"] > 0
    for rate in durability.RATES:
        assert 0 < figures[f"p50_ms_{rate}"] <= figures[f"p99_ms_{rate}"]
        assert figures[f"origin_bytes_per_message_{rate}"] >= 0
