"""Models that scikit-learn has trained give, on readings, exactly what ONNX Runtime gives alone."""

import json
import subprocess
import time
from pathlib import Path

import numpy as np
import pytest

from flockmq.models.packing.builder import VersionDescription, check_sample, pack
from flockmq_agent.engine.inference_client import InferenceClient
from flockmq_agent.engine.model_kinds import Kind
from flockmq_agent.engine.runtimes.onnx import find_runtime
from flockmq_agent.inference.local.field_inputs import make
from flockmq_agent.models.manifest import RolloutPolicy
from flockmq_agent.world.reducer import World
from tests.agent.world.world_inputs import SITE, measurement
from tests.support.paths import ROOT

PROGRAM = Path(__file__).with_name("sklearn_program.py")
PYTHON = ROOT / ".venv-sklearn" / "bin" / "python"
WINDOW = 16

pytestmark = [
    pytest.mark.skipif(
        not PYTHON.exists(), reason="needs tools/check_sklearn.sh, which installs scikit-learn"
    ),
    pytest.mark.skipif(not Kind.ONNX.is_installed, reason="no ONNX Runtime"),
]


@pytest.fixture(scope="module")
def trained(tmp_path_factory):
    """Return a folder with the models, and the readings for each."""
    folder = tmp_path_factory.mktemp("trained")
    said = subprocess.run([PYTHON, PROGRAM, folder], check=True, stdout=subprocess.PIPE).stdout
    return folder, json.loads(said)


async def results(model, inputs, readings):
    """Return what a device publishes of each reading, and how the runtime alone calls the outputs."""
    described = VersionDescription("own", "1", "a test", RolloutPolicy(), 0.0, 1.0, 1, None)
    draft, contents = pack(described, [("own.onnx", model)])
    assert "is off by 0;" in check_sample(draft, Kind.ONNX, model, "it")
    digest = draft.variant(Kind.ONNX).content.sha256
    fields, world, found = make("a", {"inputs": inputs}), World(SITE, "a"), []

    def fill(into):
        fields.note(None, world.snapshot())
        fields.fit(into.tensors)
        into.update(fields.inputs())

    async with InferenceClient() as client:
        await client.load(contents[Kind.ONNX], digest, Kind.ONNX)
        for at, reading in enumerate(readings):
            message = measurement("a", "own", at=at, **reading)
            world.apply(message, time.monotonic_ns())
            if hasattr(fields, "hear"):
                fields.hear([message], world.snapshot())
            if at >= len(readings) - 1_000:
                found.append((await client.infer_named(fill))[1].outputs)
    return found


def same(found, model, rows):
    """Check that results are those of the runtime alone, to the last bit."""
    alone = find_runtime().load(model, 1)
    assert len(found) == len(rows) == 1_000
    for outputs, row in zip(found, rows, strict=True):
        for here, there in zip(outputs.values(), alone.run(row), strict=True):
            np.testing.assert_array_equal(here, there)
    (label, *_) = found[0]
    assert len({outputs[label].item() for outputs in found}) == 2


async def test_pipeline_on_text_and_numbers(trained):
    folder, readings = trained
    model = (folder / "door.onnx").read_bytes()
    types = {"state": str, "room": str, "weekday": np.int64, "celsius": "f4", "ppm": "f4"}
    found = await results(model, {n: f"sensor/a/own/{n}" for n in types}, readings["door"])
    rows = [
        [np.array([[row[name]]], kind) for name, kind in types.items()] for row in readings["door"]
    ]
    same(found, model, rows)


async def test_isolation_forest_on_a_window(trained):
    folder, readings = trained
    model = (folder / "pump.onnx").read_bytes()
    inputs = {"X": {"last": WINDOW, "of": ["sensor/a/own/x", "sensor/a/own/y"]}}
    found = await results(model, inputs, readings["pump"])
    values = np.array([[row["x"], row["y"]] for row in readings["pump"]], np.float32)
    same(found, model, [[values[at : at + WINDOW].reshape(1, -1)] for at in range(1_000)])
