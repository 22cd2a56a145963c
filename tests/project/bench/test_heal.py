"""`heal`, run very small: its result and its counts. Timing is not tested."""

import pytest

from bench.benchmarks import heal


@pytest.mark.long
async def test_heal_loses_nothing():
    found = (await heal.run(quick=True)).json()
    assert found["problems"] == []
    figures = found["systems"]["flockmq"]
    assert (figures["updates"], figures["lost"], figures["twice"]) == (200, 0, 0)
    assert set(found["ratios"]) == {"converged_ms", "bytes_over_missing"}
    assert figures["missing_bytes"] > 200 * heal.SIZE_BYTES * heal.HALF // 2
