"""The benchmark of rules."""

import pytest

from bench.benchmarks import rules


@pytest.mark.slow  # starts two devices
async def test_measures_commands_and_a_flood():
    figures = (await rules.run(quick=True)).systems["flockmq"]
    assert 0 < figures["p50_ms"] <= figures["p99_ms"]
    assert figures["flood_us"] > 0
