"""`team`, run very small: the rovers collect samples, and do worse if they share nothing."""

import pytest

from bench.benchmarks import team
from bench.common.targets import TARGETS
from bench.rovers import lab

pytestmark = pytest.mark.slow


async def test_rovers_without_sharing_collide_and_collect_less():
    found = (await team.run(quick=True, only=["perfect", "none", "tcp-loss"], seconds=60)).systems
    assert [each["bumps_per_min"] > 0 for each in found.values()] == [False, True, False]
    perfect, none, lossy = (each["samples_per_min"] for each in found.values())
    assert 0 < none < min(perfect, lossy)


async def test_agent_on_whole_devices_goes_on_to_further_samples():
    result = await team.run(quick=True, only=["flockmq-loss"], seconds=25)
    figures = result.systems["flockmq-loss"]
    assert figures["samples_per_min"] * 25 / 60 > 5, "no rover has got to a second sample"
    assert figures["bumps_per_min"] == 0
    assert result.ratios.keys() == TARGETS["team"].keys()


@pytest.mark.long
@pytest.mark.timeout(600)
async def test_real_rovers_are_timed():
    if reason := lab.missing():
        pytest.skip(reason)
    figures = (await team.run(quick=True, only=["flockmq-real"])).systems["flockmq-real"]
    assert figures["to_motors_p50_ms"] > 0
    assert figures["cpu_percent"] > 0
