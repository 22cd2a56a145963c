"""`cameras`, with the shortest measurement."""

import pytest

pytest.importorskip("cv2", reason="no OpenCV here; pip install -e '.[camera]'")

from bench.benchmarks import cameras


@pytest.mark.long
async def test_four_cameras_have_one_worker():
    found = (await cameras.run(quick=True)).json()
    assert found["problems"] == []
    processes = {name: figures["processes"] for name, figures in found["systems"].items()}
    assert processes == {"1 camera": 3, "4 cameras": 3}
    assert 1 <= found["ratios"]["four_over_one"] < 3
