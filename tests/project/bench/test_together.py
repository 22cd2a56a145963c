"""`together`, run very small: its figures, and that no answer is missing or wrong."""

import pytest

pytest.importorskip("grpc", reason="no gRPC here; pip install -e '.[grpc]'")

from bench.benchmarks import together

PARTS = {
    "round_trip": ("round_trip_p50_vs_grpc", "round_trip_p99_vs_grpc"),
    "stages": ("stages_p50_ms", "stages_p99_ms", "stages_mbps", "stages_different"),
    "guests": ("guests_decisions_p99", "guests_messages_p99"),
    "programs": ("http_more_than_local_ms", "grpc_more_than_local_ms"),
}
"""With their figures. The other parts start more devices, and run the same code."""


@pytest.mark.long
async def test_together_measures_its_figures():
    found = (await together.run(quick=True, only=list(PARTS))).json()
    assert found["problems"] == []
    measured = {name for name, value in found["ratios"].items() if value is not None}
    assert measured == {name for names in PARTS.values() for name in names}
    assert found["ratios"]["stages_different"] == 0
