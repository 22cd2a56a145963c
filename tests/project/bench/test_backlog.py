"""`backlog`, run very small: its result."""

import pytest

from bench.benchmarks import backlog
from bench.common.targets import TARGETS

pytestmark = pytest.mark.slow


async def test_backlog_measures_its_targets_and_loses_nothing():
    found = (await backlog.run(quick=True)).json()
    assert found["problems"] == []
    assert set(found["ratios"]) == set(TARGETS["backlog"])
    assert found["ratios"]["journal_100_vs_1_absent"] <= 1.2
