"""The benchmarks of fleets, run very small: their results and counts. Timing is not tested."""

import pytest

from bench.benchmarks import fleet, heal, overhead
from bench.fleets.device_fleet import Sent, scale_free


@pytest.mark.slow
async def test_fleet_delivers_everything_once():
    pytest.importorskip("networkx")
    found = (await fleet.run(quick=True)).json()
    assert found["problems"] == []
    assert found["ratios"]["delivered"] == 1.0
    assert found["ratios"]["duplicates"] == 0
    assert found["ratios"]["mean_spread_ms_m2"] > 0
    assert found["systems"]["5 devices, m = 2"]["messages"] == 10


@pytest.mark.slow
async def test_overhead_counts_every_copy():
    pytest.importorskip("networkx")
    found = (await overhead.run(quick=True)).json()
    assert found["problems"] == []
    assert found["ratios"]["tree_copies"] >= 1
    assert found["ratios"]["tree_bytes"] >= 1
    edges, others = len(scale_free(5, 2)), 4
    assert 1 <= found["ratios"]["flood_copies"] <= (2 * edges - others) / others


@pytest.mark.slow
async def test_heal_loses_nothing():
    found = (await heal.run(quick=True)).json()
    assert found["problems"] == []
    figures = found["systems"]["flockmq"]
    assert (figures["updates"], figures["lost"], figures["twice"]) == (200, 0, 0)
    assert set(found["ratios"]) == {"converged_ms", "bytes_over_missing"}
    assert figures["missing_bytes"] > 200 * heal.SIZE_BYTES * heal.HALF // 2


def test_missing_and_repeated_deliveries_are_counted():
    sent = Sent({1: 0, 2: 0}, [[(1, 1_000_000), (2, 3_000_000)], [(1, 2_000_000), (1, 2_000_000)]])
    assert sent.delivered == 0.75
    assert sent.duplicates == 1
    assert sent.spread_ms() == [2.0, 3.0]
