"""The benchmark that counts what a message passes."""

import pytest

from bench.benchmarks import path


@pytest.mark.slow
async def test_counts_the_way_of_a_message():
    found = (await path.run(quick=True)).json()
    assert found["problems"] == []
    counted = found["systems"]["a message"]
    assert 10 < counted["files"] <= counted["functions"] <= counted["calls"]
    assert counted["changes"] < counted["calls"]
