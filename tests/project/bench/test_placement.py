"""`placement`, run very small, and its model."""

import numpy as np
import pytest

from bench.common.processes import BenchFailed
from bench.models.mobilenet_file import mobilenet_v2
from bench.radio import namespaces
from flockmq_agent.engine.runtimes.tflite import find_runtime

placement = pytest.importorskip("bench.benchmarks.placement", reason="it needs OpenCV")


@pytest.mark.slow
def test_model_has_the_size_of_mobilenet_v2_and_depends_on_its_picture():
    file = mobilenet_v2(1)
    assert len(file) == pytest.approx(3_600_000, rel=0.02)
    backend = find_runtime().load(file, 1)
    dark, light = (
        backend.invoke(np.full((1, 224, 224, 3), each, np.uint8)).tolist() for each in (0, 255)
    )
    assert len(dark[0]) == 1_001
    assert dark != light


async def test_unknown_part_is_refused():
    with pytest.raises(BenchFailed, match="takes central, devices; not cloud"):
        await placement.run(only=["cloud"])


@pytest.mark.long
async def test_pictures_cross_the_radio_only_to_the_central_server():
    if reason := namespaces.missing():
        pytest.skip(reason)
    central, alone, rollout = (await placement.run(quick=True)).systems.values()
    assert central["p50_ms"] > 2 * placement.SERVER_DELAY_MS
    assert alone["pictures"] > 0
    assert alone["mbit_s"] < min(central["mbit_s"], rollout["mbit_s"])
    assert rollout["rollback_ms"] > 0
