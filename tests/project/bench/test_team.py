"""`team`, run very small: the rovers collect litter, and do worse if they share nothing."""

import pytest

from bench.benchmarks import team
from bench.common.targets import TARGETS
from bench.rovers import lab

pytestmark = pytest.mark.slow


@pytest.mark.long
@pytest.mark.timeout(1_800)
async def test_ideal_maps_collect_more_if_they_are_shared():
    found = (await team.run(quick=True, only=["perfect", "none"], seconds=40)).systems
    assert 0 < found["none"]["pieces_per_min"] < found["perfect"]["pieces_per_min"]
    assert found["perfect"]["bumps"] == 0


@pytest.mark.long
async def test_agent_on_whole_devices_goes_on_to_other_pieces():
    result = await team.run(quick=True, only=["flockmq-loss"], seconds=15)
    figures = result.systems["flockmq-loss"]
    assert 24 - figures["never_collected"] > 4, "no rover has got to a second piece"
    assert figures["bumps"] == 0
    assert result.ratios.keys() == TARGETS["team"].keys()


@pytest.mark.long
async def test_training_environment_is_scored_too():
    pytest.importorskip("pettingzoo")
    result = await team.run(quick=True, only=["training"], seconds=8)
    assert result.systems["training"]["pieces_per_min"] > 0


@pytest.mark.long
@pytest.mark.timeout(600)
async def test_real_rovers_are_timed():
    if reason := lab.missing():
        pytest.skip(reason)
    figures = (await team.run(quick=True, only=["flockmq-real"])).systems["flockmq-real"]
    assert figures["to_motors_p50_ms"] > 0
    assert figures["cpu_percent"] > figures["agent_cpu_percent"] > 0
