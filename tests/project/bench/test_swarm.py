"""`swarm`, run very small: every rock gives a result."""

import pytest

from bench.benchmarks import swarm
from bench.common.targets import TARGETS

pytestmark = pytest.mark.slow


@pytest.mark.long
async def test_every_rock_slows_the_neighbour_down():
    found = (await swarm.run(quick=True)).json()
    assert found["problems"] == []
    assert found["systems"]["flockmq"]["rocks"] == 5
    assert found["ratios"].keys() >= TARGETS["swarm"].keys()
