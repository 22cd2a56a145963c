"""Requests of programs, before any model runs: what is refused, and what is asked for."""

import asyncio
import time
from types import SimpleNamespace

import msgspec
import numpy as np
import pytest

from flockmq.features.inference_server.errors import InferenceErrorCode, InferenceRefusedError
from flockmq.features.inference_server.limits import (
    DEADLINE_S,
    DEADLINE_S_MAX,
    NUMBERS_MAX,
    TEXT_MAX,
)
from flockmq.features.inference_server.service import OpenInference
from flockmq.features.inference_server.tensors import RequestTensor
from flockmq.features.offloading.fleet_models import SharedModels
from flockmq.features.offloading.runner import JobResult
from flockmq.features.offloading.serving.served_model import JobRefusedError
from flockmq.features.offloading.wire.messages import StageReport
from flockmq.features.offloading.wire.tensors import PackedTensor, WireTensorInfo
from flockmq_agent.contract.errors import NoAnswer
from flockmq_agent.engine.model_options import AS_DECLARED
from flockmq_agent.models.manifest import Tensor

TENSOR = Tensor(name="x", shape=(1, 2), dtype="float32", scale=0.0, zero_point=0)
MANIFEST = SimpleNamespace(
    name="m",
    version="2",
    is_single_tensor=True,
    options=AS_DECLARED,
    why_not_shared="",
    tensors=None,
    inputs=[TENSOR],
    outputs=[TENSOR],
    tensor_names=(),
    variants=[SimpleNamespace(content=SimpleNamespace(sha256="5" * 64))],
)


class Runner:
    """Returns the input."""

    def __init__(self):
        self.jobs = []

    def served(self, name, *, own=True):
        return SimpleNamespace(manifest=MANIFEST, stage="", id="5" * 64)

    async def run(self, job):
        self.jobs.append(job)
        return JobResult(job.packed, (StageReport("b", "m", "1", 0.0, 0.0),), "full")


class Unreachable(Runner):
    """Knows no device that runs the model now."""

    async def run(self, job):
        raise JobRefusedError("unknown", "no device answers for m")


def infer(*inputs, version="", timeout_us=None, runner=None):
    """Return the request that a program's request becomes."""
    runner = runner or Runner()
    publisher = SimpleNamespace(node=None, site="site")
    service = OpenInference(publisher, runner)
    asyncio.run(service.infer("m", version, inputs, [], timeout_us))
    (job,) = runner.jobs
    return job


def given(data, shape=(1, 2), datatype="FP32"):
    return RequestTensor("x", datatype, shape, data)


FINE = given(np.float32([1, 2]).tobytes())


def test_published_model_that_no_device_runs_now_is_not_unknown():
    """Clients try again later, instead of giving up."""
    with pytest.raises(InferenceRefusedError) as refused:
        infer(FINE, runner=Unreachable())
    assert refused.value.reason is InferenceErrorCode.BUSY


class Nonsense(Runner):
    """Gets answers of another shape."""

    async def run(self, job):
        packed = PackedTensor(WireTensorInfo((1, 3)), bytes(12))
        return JobResult(packed, (StageReport("b", "m", "1", 0.0, 0.0),), "full")


def test_answer_of_another_shape_than_described_is_an_error():
    with pytest.raises(InferenceRefusedError, match="shape") as refused:
        infer(FINE, runner=Nonsense())
    assert refused.value.reason is InferenceErrorCode.FAILED
    published = SimpleNamespace(manifest=lambda _: MANIFEST)
    with pytest.raises(NoAnswer, match="shape"):
        asyncio.run(
            SharedModels(published, Nonsense(), None).infer("m", [[1, 2]], deadline_ms=1_000)
        )


def test_any_version_answers_unless_the_program_names_one():
    """Devices change versions one after the other, so the newest may run nowhere yet."""
    assert infer(FINE).target == "m"
    assert infer(FINE, version="2").target == "5" * 64


@pytest.mark.parametrize(
    ("timeout_us", "left_s"),
    [
        (2_000_000, 2.0),
        (10**400, DEADLINE_S_MAX),
        (float("nan"), DEADLINE_S),
        (-1, DEADLINE_S),
        ("soon", DEADLINE_S),
        (None, DEADLINE_S),
    ],
)
def test_odd_deadlines_are_the_usual_one(timeout_us, left_s):
    before_s = time.monotonic()
    due_s = infer(FINE, timeout_us=timeout_us).due_s
    assert before_s + left_s <= due_s <= time.monotonic() + left_s


@pytest.mark.parametrize(
    "data", [[1, 2], [True, 2.0], msgspec.Raw(b"[1, 2]"), msgspec.Raw(b"[[1,\n  2]]")]
)
def test_numbers_are_read_flat_or_nested(data):
    assert infer(given(data)).packed.data == np.float32([1, 2]).tobytes()


def test_nested_numbers_have_the_shape_of_the_tensor():
    rows = msgspec.Raw(b"[[1, 2], [3, 4], [5, 6]]")
    assert given(rows, (3, 2)).array().tolist() == [[1, 2], [3, 4], [5, 6]]
    with pytest.raises(InferenceRefusedError, match=r"data of shape \[3, 2\], not \[2, 3\]"):
        given(rows, (2, 3)).array()


def test_only_small_tensors_are_read_as_numbers():
    """The device does nothing else meanwhile."""
    count = NUMBERS_MAX + 1
    for data in ([0] * count, msgspec.Raw(b"[" + b"0," * NUMBERS_MAX + b"0]")):
        with pytest.raises(InferenceRefusedError, match="binary_data_size"):
            given(data, (1, count)).array()
    assert given(bytes(4 * count), (1, count)).array().size == count
    assert given([0] * NUMBERS_MAX, (1, NUMBERS_MAX)).array().size == NUMBERS_MAX


@pytest.mark.parametrize(
    "tensor",
    [
        given(msgspec.Raw(b"[" + b"[]," * 100_000 + b"[]]")),
        given(msgspec.Raw(b"null")),
        given([1, 2], datatype="x" * 10_000),
        given(b"", shape=(2,) * 100_000),
        given([10**400, 1], datatype="INT64"),
        given([1.5, 2], datatype="INT8"),
        given([1, 300], datatype="UINT8"),
        given(["1", "2"]),
    ],
)
def test_refusals_are_short_and_read_nothing_large(tensor):
    with pytest.raises(InferenceRefusedError) as refused:
        infer(tensor)
    assert refused.value.reason is InferenceErrorCode.INVALID
    assert len(str(refused.value)) <= TEXT_MAX


def test_input_without_data_is_named():
    with pytest.raises(
        InferenceRefusedError, match="input x is not an array of FP32: it has no data"
    ):
        infer(given(msgspec.Raw(b"null")))


class Starting(Runner):
    """Hears late that another device runs the model."""

    heard_after = 3

    def served(self, name):
        return None

    def ranked(self, wanted, size_bytes):
        self.heard_after -= 1
        return ["b"] if self.heard_after < 0 else []


async def test_device_that_has_just_started_waits_until_it_knows_who_runs_a_model():
    published = SimpleNamespace(manifest=lambda _: MANIFEST)
    models = SharedModels(published, Starting(), None)
    assert (await models.infer("m", [[1, 2]], deadline_ms=60_000)).device == "b"
    for joining, why in (
        (True, "has just started, and knows no device yet"),
        (False, "no version of m"),
    ):
        nothing = SimpleNamespace(manifest=lambda _: None, joining=joining)
        with pytest.raises(NoAnswer, match=why):
            await SharedModels(nothing, Starting(), None).infer("m", [[1, 2]], deadline_ms=1)
