"""The benchmark of short-lived names runs."""

import pytest

from bench.benchmarks import names

pytestmark = pytest.mark.slow


async def test_last_name_works_and_the_costs_are_measured():
    result = await names.run(quick=True, only=["counters"])
    assert not result.problems
    assert result.systems["counters"]["disk_mb"] > 0
