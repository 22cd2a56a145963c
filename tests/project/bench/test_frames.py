"""`frames`, with the shortest measurement."""

import pytest

pytest.importorskip("cv2", reason="no OpenCV here; pip install -e '.[camera]'")

from bench.benchmarks import frames
from bench.common.processes import BenchFailed
from bench.models.detector_file import detector_file
from tests.features.cameras.figures import film


@pytest.mark.long
async def test_empty_room_and_stream_are_measured(tmp_path):
    (tmp_path / "yolox.onnx").write_bytes(detector_file())
    film(tmp_path / "empty.avi", [None] * 50)
    result = await frames.run(data=tmp_path, quick=True, only=["empty", "rtsp"])
    assert set(result.ratios) == {"empty_over_bare", "rtsp_frames_late"}


async def test_missing_video_is_named(tmp_path):
    with pytest.raises(BenchFailed, match=r"needs yolox\.onnx and a video busy"):
        await frames.run(data=tmp_path)
