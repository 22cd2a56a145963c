"""The simulated city of `backbone` works as a whole with few devices, and each figure can be measured."""

import pytest

from bench.benchmarks import backbone
from bench.city.city import CityPlan
from bench.city.export_traffic import sent_bytes
from bench.city.simulated import simulate
from bench.common.targets import TARGETS
from tests.broker.optional.bridge.brokers import needs_mosquitto


@pytest.mark.long
def test_junctions_hear_the_next_ones_in_other_sites():
    measured = simulate(CityPlan(4, 2, (0,), side=3), 8, 3)
    assert len(measured.asking) == 5
    assert len(measured.far_ms) == 6 * 3  # the one in the corner has two neighbours elsewhere
    assert max(measured.near_ms) < 100 < max(measured.far_ms) + 60
    assert max(measured.far_ms) < 150
    apart = simulate(CityPlan(4, 2, (0,), joined=False, side=3), 8, 3)
    assert not apart.far_ms
    assert measured.received_by(measured.quiet) < 1.1 * apart.received_by(measured.quiet)


@pytest.mark.long
def test_site_sends_everything_once_however_many_want_it():
    assert sent_bytes(10, 60) < 1.1 * sent_bytes(1, 60)


@needs_mosquitto
@pytest.mark.long
async def test_each_figure_is_measured():
    found = (await backbone.run(quick=True)).json()
    assert set(found["ratios"]) == set(TARGETS["backbone"])
    assert found["ratios"]["model_bytes"] < 1.5
