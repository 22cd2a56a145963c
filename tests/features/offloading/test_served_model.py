"""One served model with a worker that is played by the test: callers that give up, versions that change, slow times."""

import asyncio
import time
from types import SimpleNamespace

import numpy as np
import pytest

from flockmq.features.offloading.serving.served_model import JobRefusedError, ServedModel
from flockmq.features.offloading.wire.tensors import PackedTensor, WireTensorInfo, unpack
from flockmq_agent.core.interfaces.backend import OutputNotFinite, TensorInfo
from flockmq_agent.engine.model_kinds import Kind
from flockmq_agent.engine.model_options import AS_DECLARED
from flockmq_agent.engine.results import InferenceResult, ModelInfo, WorkerLost
from tests.support.waiting import DEADLINE_S, until

LATER_S = 3600.0
INT8 = WireTensorInfo((1, 2), "int8", 1.0)


class Worker:
    """Adds the number of its version to the input, once it may."""

    def __init__(self):
        self.may_run = asyncio.Event()
        self.may_run.set()
        self.began = asyncio.Event()
        self.cancelled = 0
        self.use(1)

    def use(self, version, shape=(1, 2)):
        self.version = version
        tensor = TensorInfo(shape, "float32", 0.0, 0)
        self.in_use = ModelInfo(str(version) * 64, 1, tensor, tensor, Kind.TFLITE, "test")

    async def infer_filled(self, fill):
        into, info, version = (
            np.empty(self.in_use.input.shape, np.float32),
            self.in_use,
            self.version,
        )
        filled = fill(into)
        self.began.set()
        try:
            await self.may_run.wait()
        except asyncio.CancelledError:
            self.cancelled += 1
            raise
        return filled, InferenceResult(into + version, 1, info)

    def accepted(self):
        tensor = SimpleNamespace(shape=(1, 2), dtype="float32", scale=0.0, zero_point=0)
        variant = SimpleNamespace(content=SimpleNamespace(sha256=self.in_use.sha256))
        manifest = SimpleNamespace(
            is_single_tensor=True,
            options=AS_DECLARED,
            inputs=[tensor],
            outputs=[tensor],
            variants=[variant],
            version=str(self.version),
            stages=(),
        )
        return SimpleNamespace(manifest=manifest)


async def run(story):
    worker = Worker()
    await story(ServedModel("a", "m", "", worker, worker.accepted, 4, shared=True), worker)


def ask(served, value=0, form=INT8, left_s=LATER_S, *, own=False):
    packed = PackedTensor(form, np.full(form.shape, value, form.dtype).tobytes())
    return served.run(packed, time.monotonic() + left_s, own=own)


def first(answer):
    packed, _, _ = answer
    return float(unpack(packed.data, packed.form)[0, 0])


async def test_caller_that_gives_up_does_not_stop_the_worker():
    async def story(served, worker):
        worker.may_run.clear()
        gone = asyncio.ensure_future(ask(served))
        await worker.began.wait()
        gone.cancel()
        await asyncio.gather(gone, return_exceptions=True)
        assert worker.cancelled == 0
        other = asyncio.ensure_future(ask(served, 5))
        await asyncio.sleep(0)
        assert served.waiting == 2  # the first inference still runs
        worker.may_run.set()
        assert first(await other) == 6.0
        assert served.waiting == 0

    await run(story)


@pytest.mark.parametrize("own", [False, True])
async def test_caller_is_told_at_its_deadline_and_the_worker_goes_on(own):
    async def story(served, worker):
        worker.may_run.clear()
        with pytest.raises(JobRefusedError) as refused:
            async with asyncio.timeout(DEADLINE_S):
                await ask(served, left_s=0.1, own=own)
        assert refused.value.failure == "late"
        assert worker.cancelled == 0
        worker.may_run.set()
        assert first(await ask(served, 5, own=own)) == 6.0

    await run(story)


async def test_answer_of_the_version_before_is_not_kept_for_the_new_one():
    async def story(served, worker):
        worker.may_run.clear()
        old = asyncio.ensure_future(ask(served))
        await worker.began.wait()
        worker.use(2)
        new = asyncio.ensure_future(ask(served, 9))
        await asyncio.sleep(0)
        worker.may_run.set()
        assert first(await old) == 1.0
        assert first(await new) == 11.0
        assert first(await ask(served)) == 2.0

    await run(story)


async def test_same_integers_with_another_scale_are_another_input():
    async def story(served, worker):
        assert first(await ask(served, 3)) == 4.0
        assert first(await ask(served, 3, WireTensorInfo((1, 2), "int8", 0.5))) == 2.5
        assert first(await ask(served, 3, WireTensorInfo((1, 2), "int8", 1.0, 1))) == 3.0

    await run(story)


@pytest.mark.parametrize("shape", [(1, 2), (3, 2), (1, 5)])
async def test_request_during_a_change_of_versions_is_to_be_sent_again(shape):
    async def story(served, worker):
        worker.may_run.clear()
        before = asyncio.ensure_future(ask(served))
        await worker.began.wait()
        waiting = asyncio.ensure_future(ask(served, 1))
        await asyncio.sleep(0)
        worker.use(2, shape)
        worker.may_run.set()
        await before
        with pytest.raises(JobRefusedError, match="version") as refused:
            await waiting
        assert refused.value.failure == "busy"

    await run(story)


@pytest.mark.parametrize("quick", [1, 0], ids=["later", "from the start"])
async def test_model_that_was_slow_for_a_while_is_used_again(monkeypatch, quick):
    clock = SimpleNamespace(now_s=1_000.0, monotonic=lambda: clock.now_s)
    monkeypatch.setattr("flockmq.features.offloading.serving.served_model.time", clock)
    monkeypatch.setattr("flockmq.features.offloading.serving.worker_queue.time", clock)

    async def story(served, worker):
        infer = served._infer

        async def slowly(packed):
            clock.now_s += 5.0
            return await infer(packed)

        def ask_by(value, left_s):
            packed = PackedTensor(INT8, np.full((1, 2), value, np.int8).tobytes())
            return served.run(packed, clock.now_s + left_s, own=False)

        for _ in range(quick):
            await ask_by(0, 0.1)
        served._infer = slowly
        for value in range(1, 9):
            await ask_by(value, 99)
        served._infer = infer
        with pytest.raises(JobRefusedError, match="deadline"):
            await ask_by(9, 0.1)
        clock.now_s += 120.0
        assert first(await ask_by(10, 0.1)) == 11.0

    await run(story)


async def test_caller_learns_that_the_worker_was_lost():
    async def story(served, worker):
        async def infer_filled(fill):
            raise WorkerLost("was killed by SIGKILL")

        worker.infer_filled = infer_filled
        with pytest.raises(JobRefusedError, match="failed: the worker of m was killed by SIGKILL"):
            await ask(served)

    await run(story)


async def test_input_that_makes_the_output_infinite_is_at_fault_itself():
    """Otherwise its sender would leave this device alone, and other programs with it."""

    async def story(served, worker):
        async def infer_filled(fill):
            raise OutputNotFinite("the output contains NaN or infinity")

        worker.infer_filled = infer_filled
        with pytest.raises(JobRefusedError) as refused:
            await ask(served)
        assert refused.value.failure == "invalid"

    await run(story)


async def test_expected_latency_grows_with_the_requests_that_wait():
    async def story(served, worker):
        await ask(served)
        alone_ms = served.expected_ms
        assert alone_ms > 0
        worker.may_run.clear()
        asked = [asyncio.ensure_future(ask(served, value)) for value in (1, 2, 3)]
        await until(lambda: served.waiting >= 2, "a queue")
        assert served.expected_ms == pytest.approx((served.waiting + 1) * alone_ms, rel=0.1)
        worker.may_run.set()
        await asyncio.gather(*asked)

    await run(story)
