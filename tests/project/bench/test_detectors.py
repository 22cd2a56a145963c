"""`detectors`, with the shortest measurement."""

import pytest

pytest.importorskip("cv2", reason="no OpenCV here; pip install -e '.[camera]'")

from bench.benchmarks import detectors


@pytest.mark.long
async def test_published_detector_is_compared_with_its_file():
    found = (await detectors.run(quick=True)).json()
    assert found["problems"] == []
    assert found["systems"].keys() == {"file", "published"}
    assert found["ratios"]["time_over_file"] > 0
    assert 0.5 < found["ratios"]["memory_over_file"] < 1.5
