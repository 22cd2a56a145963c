"""`slow`, `idle` and `watched`, run very small: their results, and that nothing is lost."""

import pytest

from bench.benchmarks import idle, slow, watched

pytestmark = pytest.mark.slow


async def test_slow_neighbour_causes_no_loss():
    found = (await slow.run(quick=True, only=["reads nothing"])).json()
    assert found["problems"] == []
    assert set(found["systems"]) == {"reads nothing"}
    figures = found["systems"]["reads nothing"]
    assert figures["published"] == 1_400
    assert figures["others_missing"] == figures["slow_device_missing"] == 0
    assert figures["rss_peak_mb"] > 0
    assert found["ratios"]["p99_over_before"] > 0


async def test_idle_measures_two_fleets():
    found = (await idle.run(quick=True)).json()
    assert found["problems"] == []
    assert set(found["systems"]) == {"2 devices", "3 devices"}
    assert found["ratios"]["rss_mb"] > 0
    assert found["ratios"]["core_percent"] >= 0


@pytest.mark.long
async def test_watched_measures_one_page_and_several():
    found = (await watched.run(quick=True)).json()
    assert found["problems"] == []
    assert set(found["systems"]) == {"0 pages", "1 page", "2 pages"}
    assert set(found["ratios"]) == {"page_core_percent", "pages_core_percent", "frames_per_s"}
