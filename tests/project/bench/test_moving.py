"""`moving`, run very small: its result."""

import pytest

from bench.benchmarks import moving
from bench.common.targets import TARGETS

pytestmark = pytest.mark.slow


async def test_subscribers_of_a_killed_process_miss_nothing():
    found = (await moving.run(quick=True, only=["kill"])).json()
    assert found["problems"] == []
    assert set(found["ratios"]) == {name for name in TARGETS["moving"] if name.startswith("kill")}
