"""The README's comparison with Mosquitto, run very small: every message arrives, and each row has both figures."""

import pytest

from bench.benchmarks import mosquitto
from bench.common.processes import program


@pytest.mark.slow
@pytest.mark.skipif(program("mosquitto") is None, reason="needs mosquitto")
async def test_each_row_compares_both_brokers():
    found = (await mosquitto.run(quick=True)).json()
    assert found["problems"] == []
    assert list(found["ratios"]) == list(mosquitto.ROWS)
    assert all(ratio > 0 for ratio in found["ratios"].values())
