"""`pilot`, with the shortest measurement."""

import pytest

pytest.importorskip("cv2", reason="no OpenCV here; pip install -e '.[camera]'")

from bench.benchmarks import pilot


@pytest.mark.long
async def test_device_and_plain_loop_are_measured():
    result = await pilot.run(quick=True, only=["float32", "int8"])
    assert set(result.ratios) == {"float32_over_plain", "int8_over_plain"}
    assert all(0 < row["device_ms"] < row["at_client_ms"] for row in result.systems.values())


@pytest.mark.long
async def test_recorded_pilot_is_measured():
    result = await pilot.run(quick=True, only=["recorded"])
    assert set(result.ratios) == {"recorded_over_alone", "recorder_mbit_per_s"}
    assert all(result.ratios.values())
