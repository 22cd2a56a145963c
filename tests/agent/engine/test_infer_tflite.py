"""The TFLite backend in this process: results against numpy, rejected models, and the choice of a runtime."""

import importlib
import sys
import types
from pathlib import Path

import numpy as np
import pytest

import flockmq_agent
from flockmq_agent.core.interfaces.backend import ModelRejected, RuntimeUnavailable, TensorInfo
from flockmq_agent.engine.runtimes import tflite
from flockmq_agent.engine.runtimes.tflite import find_runtime
from tests.agent.engine import tiny_models

RUNTIME = find_runtime()


def load(name):
    return RUNTIME.load(tiny_models.read(name), 1)


def test_results_of_a_float_model_equal_those_of_numpy():
    backend = load("dense")
    x = tiny_models.features(1.0, -2.0, 3.0, 0.5)
    assert backend.input == TensorInfo((1, 4), "float32", name="x")
    assert backend.output == TensorInfo((1, 3), "float32", name="y")
    np.testing.assert_allclose(backend.invoke(x), tiny_models.dense(x), rtol=1e-6)


@pytest.mark.parametrize(
    ("name", "zero_points"), [("dense_int8", (3, -5)), ("dense_uint8", (131, 123))]
)
def test_quantised_model_takes_and_returns_float32(name, zero_points):
    backend = load(name)
    dtype = name.removeprefix("dense_")
    assert backend.input == TensorInfo((1, 4), dtype, tiny_models.X_SCALE, zero_points[0], "x")
    assert backend.output == TensorInfo((1, 3), dtype, tiny_models.Y_SCALE, zero_points[1], "y")
    rng = np.random.default_rng(7)
    for _ in range(50):
        x = rng.uniform(-3, 3, (1, 4)).astype(np.float32)
        y = backend.invoke(x)
        assert y.dtype == np.float32
        # Half a step of each input through the largest row of weights, half a step of the output.
        on_grid = np.rint(x / tiny_models.X_SCALE) * tiny_models.X_SCALE
        np.testing.assert_allclose(
            y, tiny_models.dense(on_grid), atol=tiny_models.Y_SCALE / 2 + 1e-5
        )


def test_quantised_input_saturates():
    backend = load("dense_int8")
    largest = (127 - 3) * tiny_models.X_SCALE
    huge = backend.invoke(tiny_models.features(1e30, 0.0, 0.0, 0.0))
    np.testing.assert_array_equal(huge, backend.invoke(tiny_models.features(largest, 0, 0, 0)))


def test_stages_of_the_shipped_forecaster_give_its_result():
    """Also with tflite-runtime, which cannot cut a model itself."""
    folder = Path(flockmq_agent.__file__).parent / "apps/traffic/models" / "forecaster-2"
    names = ("forecaster", "forecaster.see", "forecaster.encode", "forecaster.forecast")
    whole, *stages = (RUNTIME.load((folder / f"{n}.tflite").read_bytes(), 1) for n in names)
    features = np.random.default_rng(1).random(whole.input.shape, np.float32)
    values = features
    for stage in stages:
        values = stage.invoke(values)
    np.testing.assert_array_equal(values, whole.invoke(features))


def test_result_is_not_overwritten_by_the_next_inference():
    backend = load("dense")
    x = tiny_models.features(1.0, 2.0, 3.0, 4.0)
    first = backend.invoke(x)
    backend.invoke(x * 5)
    np.testing.assert_allclose(first, tiny_models.dense(x), rtol=1e-6)


@pytest.mark.parametrize(
    ("model", "reason"),
    [
        (b"", "not a TFLite file"),
        (b"\x89PNG\r\n\x1a\n" + bytes(500), "not a TFLite file"),
        (tiny_models.read("unknown_operator"), "does not load: .*edgetpu-custom-op"),
    ],
)
def test_unsupported_model_is_rejected(model, reason):
    with pytest.raises(ModelRejected, match=reason):
        RUNTIME.load(model, 1)


def test_probe_equals_the_built_model():
    assert tiny_models.read("passes_through") == tflite.PROBE_MODEL


def test_runtime_that_imports_but_does_not_run_is_skipped(monkeypatch):
    """tflite-runtime 2.14 does this with numpy 2."""

    def broken(**_):
        raise AttributeError("_ARRAY_API not found")

    module = types.SimpleNamespace(Interpreter=broken)
    working = importlib.import_module(f"{RUNTIME.name}.interpreter")
    monkeypatch.setitem(sys.modules, "ai_edge_litert.interpreter", module)
    monkeypatch.setitem(sys.modules, "tflite_runtime.interpreter", working)
    assert find_runtime().name == "tflite_runtime"


def test_missing_runtime_error_lists_what_was_tried(monkeypatch):
    monkeypatch.setitem(sys.modules, "ai_edge_litert.interpreter", None)
    monkeypatch.setitem(sys.modules, "tflite_runtime.interpreter", None)
    with pytest.raises(RuntimeUnavailable, match=r"ai_edge_litert.*tflite_runtime"):
        find_runtime()


@pytest.mark.tflite_runtime
def test_environment_has_tflite_runtime_and_numpy_1():
    assert RUNTIME.name == "tflite_runtime"
    assert np.__version__.startswith("1.")


def test_committed_models_equal_the_built_ones():
    pytest.importorskip("ai_edge_litert", reason="the builder needs LiteRT's schema classes")
    builder = importlib.import_module("tests.agent.engine.make_tiny_models")
    for file_name, model in builder.build_all().items():
        assert (tiny_models.FOLDER / file_name).read_bytes() == model, file_name
