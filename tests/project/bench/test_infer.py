"""`infer`, run very small: its result, decisions during traffic, and the generated models."""

import numpy as np
import pytest

from bench.benchmarks import infer
from bench.models.bad_models import KINDS, RUNTIMES, bad_file
from bench.models.onnx_file import pooled
from bench.models.tflite_file import CLASSES, IMAGE, convolutions
from flockmq_agent.engine.runtimes.onnx import find_runtime as find_onnx
from flockmq_agent.engine.runtimes.tflite import find_runtime


@pytest.mark.long
async def test_infer_measures_everything():
    found = (await infer.run(quick=True)).json()
    assert found["problems"] == []
    assert set(found["ratios"]) == {
        "overhead_p50_us",
        "overhead_p99_us",
        "swap_p99_over_quiet",
        "decision_p99_over_quiet",
        "decision_p99_difference_ms",
        "snapshot_us",
        "features_us",
        "bad_models_survived",
    }
    assert all(value > 0 for key, value in found["ratios"].items() if "difference" not in key)
    busy = found["systems"]["5,000 messages a second"]
    assert busy["decisions"] > 0
    assert busy["messages_per_s"] > 0
    assert found["ratios"]["bad_models_survived"] == 1
    bad = found["systems"]["bad models"]
    assert bad["wrong_outputs"] == 0
    assert bad["inferences"] > bad["files"]
    assert 0 < bad["onnx"] < bad["files"]


@pytest.mark.slow
def test_bad_files_cover_every_kind_and_are_reproducible():
    good, count = convolutions(1)[:60_000], len(KINDS) * len(RUNTIMES)
    drawn = [bad_file(number, good) for number in range(count)]
    assert tuple(kind for kind, _ in drawn) == KINDS * len(RUNTIMES)
    assert drawn == [bad_file(number, good) for number in range(count)]
    assert all(data != good for _, data in drawn)
    assert len({data for _, data in drawn}) == count
    assert drawn != [bad_file(count + number, good) for number in range(count)]


def test_onnx_network_distinguishes_inputs():
    backend = find_onnx().load(pooled((1, 64, 1, 132), 4, 1), 1)
    assert (backend.input.shape, backend.output.shape) == ((1, 64, 1, 132), (1, 4))
    outputs = [backend.invoke(np.full(backend.input.shape, level, np.float32)) for level in (0, 1)]
    assert np.abs(outputs[0] - outputs[1]).min() > 0.01


@pytest.mark.slow
def test_network_depends_only_on_its_seed():
    model = convolutions(1)
    assert 4_000_000 < len(model) < 4_200_000
    assert convolutions(1) == model != convolutions(2)
    assert len(convolutions(2)) == len(model)
    backend = find_runtime().load(model, 1)
    assert backend.input.shape == IMAGE
    assert backend.output.shape == (1, CLASSES)
