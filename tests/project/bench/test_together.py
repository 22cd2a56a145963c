"""`together`, run very small: its figures, and that no answer is missing or wrong."""

import pytest

from bench.common.targets import TARGETS

pytest.importorskip("grpc", reason="no gRPC here; pip install -e '.[grpc]'")

from bench.benchmarks import together

PARTS = {
    "round_trip": ("round_trip_",),
    "stages": ("stages_p", "stages_mbps", "stages_different"),
    "guests": ("guests_",),
    "programs": ("http_", "grpc_"),
}
"""With the beginnings of their figures' names. The other parts start more devices, and run the same code."""


@pytest.mark.long
async def test_together_measures_its_targets():
    found = (await together.run(quick=True, only=list(PARTS))).json()
    assert found["problems"] == []
    measured = {name for name, value in found["ratios"].items() if value is not None}
    figures = tuple(name for names in PARTS.values() for name in names)
    assert measured == {name for name in TARGETS["together"] if name.startswith(figures)}
    assert found["ratios"]["stages_different"] == 0
