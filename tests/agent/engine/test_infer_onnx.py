"""The ONNX backend: results against numpy, rejected files, no telemetry, and workers that run both kinds of file."""

import os
import random
import subprocess
import sys

import numpy as np
import pytest

from bench.models.onnx_file import constant, dense, model, node, value
from flockmq_agent.core.interfaces.backend import (
    InvokeFailed,
    ModelRejected,
    NoRoom,
    RuntimeUnavailable,
    TensorInfo,
)
from flockmq_agent.engine.failover_client import FailoverClient
from flockmq_agent.engine.inference_client import InferenceClient
from flockmq_agent.engine.model_kinds import Kind
from flockmq_agent.engine.runtimes.onnx import find_runtime
from flockmq_agent.engine.versions import ModelFile
from tests.agent.engine import tiny_models, tiny_onnx

# Not importorskip: importing ONNX Runtime is what starts its telemetry.
pytestmark = pytest.mark.skipif(
    not Kind.ONNX.is_installed, reason="no ONNX Runtime; 32-bit systems have no wheel of it"
)

DENSE = dense(tiny_models.WEIGHTS, tiny_models.BIAS)
X = tiny_models.features(1.0, -2.0, 3.0, 0.5)


def load(model, num_threads=1):
    return find_runtime().load(model, num_threads)


@pytest.mark.parametrize("rows", [1, "batch"])
def test_results_equal_those_of_numpy(rows):
    backend = load(dense(tiny_models.WEIGHTS, tiny_models.BIAS, rows))
    free = () if rows == 1 else (0,)
    assert backend.input == TensorInfo((1, 4), "float32", name="x", open=free)
    assert backend.output == TensorInfo((1, 3), "float32", name="y", open=free)
    assert backend.plain
    np.testing.assert_allclose(backend.invoke(X), tiny_models.dense(X), rtol=1e-6)


def test_result_is_not_overwritten_by_the_next_inference():
    backend = load(DENSE)
    first = backend.invoke(X)
    before = first.copy()
    backend.invoke(-X)
    np.testing.assert_array_equal(first, before)


@pytest.mark.parametrize(
    ("model", "reason"),
    [
        (b"", "does not load"),
        (DENSE[:100], "does not load"),
        (tiny_models.read("dense"), "does not load"),
        (tiny_onnx.other_numbers(), r"input x is tensor\(bfloat16\), which is not supported"),
        (tiny_onnx.many(65), "has 65 inputs; the limit is 64"),
        (tiny_onnx.empty(), "empty shape"),
        (tiny_onnx.of_another_format(99), "^does not load: Unsupported model IR version: 99"),
    ],
    ids=["nothing", "cut off", "a TFLite file", "other numbers", "too many", "empty", "too new"],
)
def test_unsupported_model_is_rejected(model, reason):
    with pytest.raises(ModelRejected, match=reason):
        load(model)


@pytest.mark.slow
def test_damaged_files_are_rejected_or_run():
    rng = random.Random(5)
    rejected = 0
    for _ in range(300):
        damaged = bytearray(DENSE)
        for _ in range(8):
            damaged[rng.randrange(len(damaged))] ^= 1 << rng.randrange(8)
        try:
            backend = load(bytes(damaged))
            if backend.input.shape == (1, 4):
                backend.invoke(X)
        except ModelRejected:
            rejected += 1
    assert rejected > 50


def test_failed_inference_reports_the_reason():
    weights = constant("w", tiny_models.WEIGHTS.T)
    x, y = value("x", (1, "n")), value("y", (1, 3))
    backend = load(model([node("MatMul", "xw", "y")], [weights], [x], [y]))
    with pytest.raises(InvokeFailed, match=r"MatMul dimension mismatch$"):
        backend.invoke(np.zeros((1, 1), np.float32))


WITHOUT_NETWORK = ["unshare", "--map-root-user", "--net"]


@pytest.mark.slow
def test_no_usage_data_is_collected(tmp_path):
    """With telemetry, ONNX Runtime stores a device id and a database of events in the home folder."""
    if subprocess.run([*WITHOUT_NETWORK, "true"], check=False, capture_output=True).returncode:
        pytest.skip("no network namespace can be made here")
    environment = {k: v for k, v in os.environ.items() if k != "ORT_DISABLE_TELEMETRY"}
    folders = dict.fromkeys(("HOME", "TMPDIR", "XDG_CACHE_HOME"), str(tmp_path))
    code = "from flockmq_agent.engine.runtimes.onnx import find_runtime; print(find_runtime().name)"
    command = [*WITHOUT_NETWORK, sys.executable, "-c", code]
    done = subprocess.run(
        command, check=False, env=environment | folders, capture_output=True, text=True
    )
    assert done.stdout == "onnxruntime\n", done.stderr
    assert not list(tmp_path.rglob("*"))


def test_broken_runtime_is_reported(monkeypatch):
    monkeypatch.setitem(__import__("sys").modules, "onnxruntime", None)
    with pytest.raises(RuntimeUnavailable, match="ONNX Runtime does not work here"):
        find_runtime()


async def test_one_worker_runs_both_kinds():
    async with InferenceClient() as client:
        info = await client.load(DENSE, tiny_models.sha256(DENSE), Kind.ONNX)
        assert (info.kind, info.runtime) == (Kind.ONNX, "onnxruntime")
        np.testing.assert_allclose((await client.infer(X)).output, tiny_models.dense(X), rtol=1e-6)
        other = tiny_models.read("dense_other")
        await client.load(other, tiny_models.sha256(other))
        np.testing.assert_allclose(
            (await client.infer(X)).output, tiny_models.dense_other(X), rtol=1e-6
        )


async def test_missing_memory_for_the_first_file_does_not_select_the_second(monkeypatch):
    def full(*_):
        raise OSError(12, "Cannot allocate memory")

    async with FailoverClient() as client:
        tflite = tiny_models.read("dense")
        files = {
            Kind.TFLITE: ModelFile(tflite, tiny_models.sha256(tflite)),
            Kind.ONNX: ModelFile(b"damaged", tiny_models.sha256(b"damaged")),
        }
        monkeypatch.setattr("flockmq_agent.engine.worker.protocol.map_tensors", full)
        with pytest.raises(NoRoom):
            await client.prepare(files)


async def test_version_whose_tflite_file_does_not_load_runs_as_onnx():
    broken = tiny_models.read("unknown_operator")

    async with FailoverClient() as client:
        files = {
            Kind.TFLITE: ModelFile(broken, tiny_models.sha256(broken)),
            Kind.ONNX: ModelFile(DENSE, tiny_models.sha256(DENSE)),
        }
        version = await client.prepare(files)
        assert client.in_use is None
        client.use(version)
        assert version.info.kind is Kind.ONNX
        assert client.in_use == version.info
        assert client.reason == "edge_tpu is off"
