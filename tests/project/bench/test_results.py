"""`results` at one junction: worse versions are recognised there, better ones kept."""

import pytest

from bench.benchmarks import results
from bench.common.targets import TARGETS


@pytest.mark.long
async def test_only_worse_versions_are_rolled_back():
    found = (await results.run(quick=True)).json()
    assert set(found["ratios"]) == set(TARGETS["results"])
    assert found["ratios"]["worse_rolled_back"] > 0.5
    assert found["systems"]["forecaster 2 after forecaster 1"]["rolled_back_percent"] == 0
