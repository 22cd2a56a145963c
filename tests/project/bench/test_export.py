"""`export`, with the shortest measurement."""

import pytest

pytest.importorskip("cv2", reason="no OpenCV here; pip install -e '.[camera]'")

from bench.benchmarks import export


@pytest.mark.long
async def test_arrays_and_json_are_measured():
    result = await export.run(quick=True)
    assert not result.problems
    assert len(result.ratios) == 4
    sizes = {name: round(row["size_over_pixels"]) for name, row in result.systems.items()}
    assert sizes == {"arrays": 1, "arrays-long": 1, "json": 11}
