"""The benchmark of the loop from a sighting to a command."""

import pytest

from bench.benchmarks import loop
from bench.common.processes import program


@pytest.mark.long
@pytest.mark.slow  # starts three devices and three brokers
@pytest.mark.skipif(program("mosquitto") is None, reason="needs mosquitto")
async def test_sightings_cause_commands_in_flockmq_and_in_the_hand_written_program():
    result = await loop.run(quick=True, only=["flockmq", "mosquitto"])
    for name in ("flockmq", "mosquitto"):
        assert 0 < result.systems[name]["p50_ms"] <= result.systems[name]["p99_ms"]
    assert result.ratios["p50_vs_hand_written"] > 0
