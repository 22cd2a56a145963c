"""The inference client with a real worker: results, replaced models and rejected ones."""

import asyncio
import random
import threading
from contextlib import asynccontextmanager, nullcontext
from io import BytesIO

import numpy as np
import pytest

from flockmq_agent.core.interfaces.backend import ModelRejected, NoRoom
from flockmq_agent.engine import inference_client
from flockmq_agent.engine.inference_client import InferenceClient
from flockmq_agent.engine.limits import InferenceLimits
from flockmq_agent.engine.results import Busy, InputRefused, NoModel
from tests.agent.engine import tiny_models
from tests.agent.engine.dense_client import DENSE, OTHER, X, load
from tests.agent.engine.processes import on_every_start
from tests.support.waiting import DEADLINE_S, until

WIDE = tiny_models.read("dense_wide")
COMPUTES = {
    tiny_models.sha256(DENSE): tiny_models.dense,
    tiny_models.sha256(OTHER): tiny_models.dense_other,
    tiny_models.sha256(WIDE): tiny_models.dense_wide,
}


def assert_computes(inference, x):
    expected = COMPUTES[inference.model.sha256](x)
    np.testing.assert_allclose(inference.output, expected, rtol=1e-5)


@asynccontextmanager
async def client_with_dense(**limits):
    async with InferenceClient(InferenceLimits(**limits)) as client, asyncio.timeout(DEADLINE_S):
        await load(client, DENSE)
        yield client


async def test_results_equal_those_of_numpy():
    async with client_with_dense() as client:
        model = client.model
        assert model.sha256 == tiny_models.sha256(DENSE)
        assert model.model_bytes == len(DENSE)
        assert (model.input.shape, model.output.shape) == ((1, 4), (1, 3))
        first = await client.infer(X)
        second = await client.infer(X * 2)
        assert_computes(first, X)
        assert_computes(second, X * 2)
        assert first.invoke_ns > 0
        statistics = client.statistics()
        assert statistics.inferences == 2
        assert statistics.models_loaded == statistics.workers_started == 1
        assert statistics.runtime in {"ai_edge_litert", "tflite_runtime"}
    assert client.statistics().worker_pid is None


@pytest.mark.event_loop("uvloop")
async def test_client_runs_on_uvloop():

    async with client_with_dense() as client:
        assert_computes(await client.infer(X), X)


@pytest.mark.parametrize("name", ["dense_int8", "dense_uint8"])
async def test_quantised_model_takes_and_returns_float32(name):
    async with InferenceClient() as client:
        info = await load(client, tiny_models.read(name))
        assert info.input.scale == tiny_models.X_SCALE
        output = (await client.infer(X)).output
        assert output.dtype == np.float32
        np.testing.assert_allclose(output, tiny_models.dense(X), atol=tiny_models.Y_SCALE)


@pytest.mark.slow
async def test_no_inference_is_lost_while_models_are_replaced():
    """Each model has other shapes, so a result must belong to the model that it reports."""

    async def stream(client, seen, swapped):
        rng = np.random.default_rng(3)
        after = 0
        while after < 50:
            x = None

            def fill(into):
                nonlocal x
                into[...] = rng.uniform(-2, 2, into.shape)
                x = into.copy()

            _, inference = await client.infer_filled(fill)
            assert_computes(inference, x)
            seen.append(inference.model.sha256)
            after += swapped.is_set()

    async def scenario():
        async with client_with_dense() as client, asyncio.TaskGroup() as group:
            seen, swapped = [], asyncio.Event()
            group.create_task(stream(client, seen, swapped))
            for model in (OTHER, WIDE, DENSE, WIDE, OTHER):
                await load(client, model)
            swapped.set()
        # Turns are fair: between two swaps at least one of the stream's inferences ran.
        assert list(dict.fromkeys(seen)) == list(COMPUTES)
        statistics = client.statistics()
        assert statistics.inferences == len(seen)
        assert statistics.inferences_failed == statistics.workers_lost == 0
        assert statistics.models_loaded == 6

    await scenario()


def bad_models():
    rng = random.Random(11)
    yield "empty", b""
    yield "text", b"this is not a model\n" * 40
    yield "other_format", b"\x89PNG\r\n\x1a\n" + rng.randbytes(500)
    yield "random", rng.randbytes(4) + b"TFL3" + rng.randbytes(500)
    yield "random_head", DENSE[:8] + rng.randbytes(120) + DENSE[128:]
    for length in (6, 20, 60, 108, 240):
        yield f"truncated_{length}", DENSE[:length]
    yield "unknown_operator", tiny_models.read("unknown_operator")


@pytest.mark.slow_cases
@pytest.mark.parametrize("bad", [pytest.param(m, id=name) for name, m in bad_models()])
async def test_model_that_does_not_load_is_rejected_and_the_previous_one_stays(bad):
    """With tflite-runtime some of these crash the worker, with the same result."""

    async with client_with_dense() as client:
        with pytest.raises(ModelRejected):
            await load(client, bad)
        assert_computes(await client.infer(X), X)
        assert client.model.sha256 == tiny_models.sha256(DENSE)
        statistics = client.statistics()
        assert (statistics.models_loaded, statistics.models_rejected) == (1, 1)
        assert_computes(await client.infer(X), X)
        await load(client, OTHER)
        assert_computes(await client.infer(X), X)


async def test_file_that_is_rejected_again_and_again_is_logged_once(caplog):
    async with client_with_dense() as client:
        for _ in range(3):
            with pytest.raises(ModelRejected):
                await load(client, b"")
        assert client.statistics().models_rejected == 3
    assert [each.levelname for each in caplog.records].count("WARNING") == 1


@pytest.mark.parametrize(
    ("limit", "reason"),
    [({"model_bytes_max": len(DENSE) - 1}, "516 bytes"), ({"tensor_bytes_max": 15}, "16 bytes")],
)
async def test_model_over_a_limit_is_rejected(limit, reason):
    async with InferenceClient(InferenceLimits(**limit)) as client:
        with pytest.raises(ModelRejected, match=reason):
            await load(client, DENSE)
        with pytest.raises(NoModel):
            await client.infer(X)


async def test_missing_shared_memory_for_the_model_raises_no_room(monkeypatch):
    def full():
        raise OSError(28, "No space left on device")

    class Half(nullcontext):
        def write(self, data):
            return self.enter_result.write(data[: len(data) // 2])

        def __enter__(self):
            return self

    async with client_with_dense() as client:
        monkeypatch.setattr("flockmq_agent.engine.worker.protocol.nameless_file", full)
        with pytest.raises(NoRoom, match="No space left"):
            await load(client, OTHER)
        monkeypatch.setattr(
            "flockmq_agent.engine.worker.protocol.nameless_file",
            lambda: Half(BytesIO()),
        )
        with pytest.raises(NoRoom, match="No space left"):
            await load(client, OTHER)
        assert_computes(await client.infer(X), X)


async def test_missing_memory_for_the_tensors_raises_no_room(monkeypatch, tmp_path):
    full = tmp_path / "full"
    code = f"""
import os
from flockmq_agent.engine.worker import protocol as wire
reserve = wire.reserve
def reserved(*arguments):
    if os.path.exists({str(full)!r}):
        raise OSError(28, "No space left on device")
    reserve(*arguments)
wire.reserve = reserved
"""
    on_every_start(monkeypatch, tmp_path, code)

    async with client_with_dense() as client:
        full.touch()
        with pytest.raises(NoRoom, match="No space left"):
            await load(client, OTHER)
        assert_computes(await client.infer(X), X)
        full.unlink()
        await load(client, OTHER)


async def test_missing_memory_to_map_the_tensors_keeps_the_previous_model(monkeypatch):
    def full(*_):
        raise OSError(12, "Cannot allocate memory")

    async with client_with_dense() as client:
        with monkeypatch.context() as patch:
            patch.setattr("flockmq_agent.engine.worker.protocol.map_tensors", full)
            with pytest.raises(NoRoom, match="Cannot allocate memory"):
                await load(client, OTHER)
        assert_computes(await client.infer(X), X)


@pytest.mark.parametrize(
    "x",
    [
        tiny_models.features(1.0, 2.0),
        tiny_models.features(1.0, 2.0, 3.0, np.nan),
        tiny_models.features(1.0, 2.0, 3.0, -np.inf),
        tiny_models.features(1.0, 2.0, np.inf, -np.inf),
    ],
)
async def test_invalid_features_are_refused_before_an_inference(x):
    async with client_with_dense() as client:
        with pytest.raises(InputRefused):
            await client.infer(x)
        assert_computes(await client.infer(X), X)
        assert client.statistics().inferences == 1
        assert client.statistics().inferences_failed == 0


async def test_finite_values_with_an_infinite_sum_are_accepted():
    x = tiny_models.features(2e38, 2e38, 0.0, 0.0)

    async with client_with_dense() as client:
        assert_computes(await client.infer(x), x)


async def test_fill_runs_just_before_the_inference_and_its_exception_is_raised():
    async with client_with_dense() as client:

        def fill(into):
            into[...] = X
            return "made of this"

        filled, inference = await client.infer_filled(fill)
        assert filled == "made of this"
        assert_computes(inference, X)

        def fail(into):
            raise KeyError(into.shape)

        with pytest.raises(KeyError):
            await client.infer_filled(fail)
        assert_computes(await client.infer(X), X)


async def test_concurrent_callers_take_turns_and_their_number_is_limited():
    async with client_with_dense(callers_waiting_max=3) as client:
        inputs = [X * factor for factor in range(5)]
        results = await asyncio.gather(*map(client.infer, inputs), return_exceptions=True)
        assert isinstance(results[4], Busy)
        for x, inference in zip(inputs[:4], results[:4], strict=True):
            assert_computes(inference, x)


@pytest.mark.parametrize("name", ["invoke_timeout_s", "model_bytes_max"])
def test_limit_of_zero_is_rejected(name):
    with pytest.raises(ValueError, match=name):
        InferenceLimits(**{name: 0})


async def test_model_gives_results_while_the_next_is_copied(monkeypatch):
    write, has_begun, may_end = inference_client._write, threading.Event(), threading.Event()

    def slow_write(file, data):
        has_begun.set()
        assert may_end.wait(DEADLINE_S)
        write(file, data)

    async with client_with_dense() as client:
        monkeypatch.setattr(inference_client, "_write", slow_write)
        loading = asyncio.ensure_future(load(client, OTHER))
        await until(has_begun.is_set, "the copy")
        assert_computes(await client.infer(X), X)
        may_end.set()
        await loading
