"""The benchmark that counts what a reading passes."""

import pytest

from bench.benchmarks import reading


@pytest.mark.slow  # starts a worker
async def test_counts_the_way_of_a_reading():
    found = (await reading.run(quick=True)).json()
    counted = found["systems"]["a reading"]
    assert 5 < counted["files"] <= counted["functions"] <= counted["calls"]
    assert counted["decode_us"] > 0
