"""The parts of the plans that decide without other devices: majorities, and where a small model is least sure."""

import asyncio
import time
from random import Random
from types import SimpleNamespace

import numpy as np
import pytest

from flockmq.features.offloading.client import OffloadingClient
from flockmq.features.offloading.strategies.base import answer_with_fallback
from flockmq.features.offloading.strategies.experts import ExpertsPlan
from flockmq.features.offloading.strategies.student_first import (
    StudentFirstPlan,
    UncertaintySampler,
    margin_uncertainty,
)
from flockmq.features.offloading.strategies.voting import VotingPlan, majority
from flockmq_agent.core.interfaces.backend import InferenceError, TensorInfo
from flockmq_agent.engine.results import (
    InferenceResult,
    InputRefused,
    ModelInfo,
    Provenance,
)


def answers(*values):
    return [np.full((1, 2), value, np.float32) for value in values]


@pytest.mark.parametrize(
    ("values", "voters", "agreeing"),
    [
        ((1.0,), 3, []),
        ((1.0, 1.05), 3, [0, 1]),
        ((9.0, 1.0), 3, []),
        ((9.0, 1.0, 1.0), 3, [1, 2]),
        ((1.0, 2.0, 3.0), 3, []),
        ((1.0, 1.0), 4, []),
        ((1.0, 1.0, 9.0, 1.0), 5, [0, 1, 3]),
        ((1.0, 1.18, 1.09), 5, [2, 0, 1]),  # the answer that the others agree with comes first
    ],
)
def test_more_than_half_of_the_voters_must_agree(values, voters, agreeing):
    assert majority(answers(*values), 0.1, voters) == agreeing


def test_nan_agrees_with_nothing():
    assert majority(answers(np.nan, np.nan, np.nan), 0.1, 3) == []


@pytest.mark.parametrize("share", [0.05, 0.2, 0.5])
def test_teacher_is_asked_for_the_share_with_the_most_uncertainty(share):
    random, unsure = Random(1), UncertaintySampler(share)
    uncertainties = [random.random() for _ in range(5_000)]
    picked = [uncertainty for uncertainty in uncertainties if unsure.picks(uncertainty)]
    assert share * 0.85 < len(picked) / len(uncertainties) <= share + 0.001
    assert sum(picked) / len(picked) > 1 - share / 2 - 0.1


def test_share_holds_if_all_answers_are_equally_unsure_or_ever_less_sure():
    for uncertainties in ([0.5] * 2_000, range(2_000)):
        unsure = UncertaintySampler(0.2)
        assert (
            sum(unsure.picks(float(uncertainty)) for uncertainty in uncertainties)
            <= 0.2 * 2_000 + 13
        )


def test_uncertainty_about_classes_is_how_close_the_best_two_are():
    assert margin_uncertainty(np.float32([[0.1, 0.8, 0.1]])) == pytest.approx(0.3)
    assert margin_uncertainty(np.float32([[0.45, 0.1, 0.45]])) == pytest.approx(1.0)
    assert margin_uncertainty(np.float32([3.0])) == 0.0


async def answer_soon(result, after=3):
    for _ in range(after):
        await asyncio.sleep(0)
    if isinstance(result, Exception):
        raise result
    return result


@pytest.mark.parametrize(
    ("own", "others", "answer"),
    [
        (InferenceError("worker lost"), answer_soon("others", 30), "others"),
        ("own", answer_soon(ValueError("a defect")), "own"),
        ("own", answer_soon(InferenceError("refused")), "own"),
    ],
)
async def test_whoever_can_answer_does(own, others, answer):
    task = asyncio.ensure_future(answer_soon(own, 10))
    question = SimpleNamespace(due_s=time.monotonic(), own_ms=1.0, own=lambda: task)
    assert await answer_with_fallback(question, others) == answer


@pytest.mark.parametrize(("own_ms", "runs"), [(0.0, 1), (1.0, 0)])
async def test_own_model_runs_at_once_until_its_time_is_known(own_ms, runs):
    """Otherwise it would begin too late if others do not answer."""

    ran = []
    question = SimpleNamespace(due_s=time.monotonic() + 9, own_ms=own_ms, own=lambda: ran.append(1))
    assert await answer_with_fallback(question, answer_soon("others")) == "others"
    assert len(ran) == runs


async def test_own_model_that_is_too_slow_for_the_deadline_runs_only_if_nobody_answers():
    ran = []
    question = SimpleNamespace(
        due_s=time.monotonic() + 60, own_ms=90_000.0, own=lambda: ran.append(1)
    )
    assert await answer_with_fallback(question, answer_soon("others")) == "others"
    assert not ran


async def test_slow_own_model_runs_once_a_minute_to_show_whether_it_is_quick_again(monkeypatch):
    clock = SimpleNamespace(now_s=1_000.0, monotonic=lambda: clock.now_s)
    monkeypatch.setattr("flockmq.features.offloading.client.time", clock)
    ran = []

    class Own:
        in_use = ModelInfo("a", 1, TensorInfo((1, 2), "float32"), None)

        async def infer_filled(self, fill):
            ran.append(clock.now_s)
            clock.now_s += 0.5
            await answer_soon(None, 20)  # several decisions are made meanwhile
            return fill(np.empty((1, 2), np.float32)), "own"

    class Others:
        async def answer(self, question):
            if not question.own_ms:
                return await question.own()
            await answer_soon(None)
            return "others"

    def fill(into):
        into[...] = 0

    origin = SimpleNamespace(captured_ns=0)
    client = OffloadingClient(Own(), lambda: "a manifest", Others(), 100, lambda _: origin)
    for _ in range(150):
        await client.infer_filled(fill)
        clock.now_s += 1
    assert len(ran) == 3


async def test_inputs_by_name_are_asked_of_others_one_row_at_a_time():
    row = TensorInfo((1, 2), "float32", name="x", open=(0,))

    class Own:
        in_use = ModelInfo("a", 1, row, row, inputs=(row,), outputs=(row,))

        async def infer_named(self, fill):
            return fill({}), "own"

    class Others:
        async def answer(self, question):
            return question.values.tolist()

    origin = SimpleNamespace(captured_ns=0)
    client = OffloadingClient(Own(), lambda: "a manifest", Others(), 100, lambda _: origin)
    assert await client.infer_named(lambda into: into.update(x=[1, 2])) == (None, [[1, 2]])
    with pytest.raises(InputRefused, match="other devices take one row at a time"):
        await client.infer_named(lambda into: into.update(x=[[1, 2], [3, 4]]))
    alone = OffloadingClient(Own(), lambda: None, Others(), 100, lambda _: origin)
    assert await alone.infer_named(lambda into: into.update(x=[1, 2])) == (None, "own")


async def test_experts_are_heard_although_the_own_model_is_slow():
    async def ask_expert(query, name):
        result = InferenceResult(np.float32([[7.0]]), 0, None, Provenance("b", "1", "full"))
        return await answer_soon(SimpleNamespace(result=result))

    consultant = SimpleNamespace(ask_gate=lambda *_: answer_soon(np.ones(1)), ask_expert=ask_expert)
    question = SimpleNamespace(due_s=time.monotonic() + 60, own_ms=60_000.0)
    experts = ExpertsPlan(consultant, "gate", ["east"], 1)
    assert (await experts._ask(question)).output == 7.0


@pytest.mark.parametrize(
    ("answer", "machine", "is_blamed"),
    [
        (0.15, "aarch64", False),  # two devices may each be off by the tolerance
        (37.0, "aarch64", True),
        (37.0, "riscv64", False),
        (37.0, "", True),
    ],
)
async def test_outvoted_device_is_blamed_unless_it_may_be_right(answer, machine, is_blamed):
    outputs = dict(zip("abc", answers(0.0, 0.02, answer), strict=True))
    blamed = []

    async def ask(helper, job):
        for _ in range(10 if helper.device == "c" else 1):
            await asyncio.sleep(0)
        return helper.device

    def result(device):
        return SimpleNamespace(output=outputs[device], _replace=SimpleNamespace)

    own = asyncio.ensure_future(answer_soon(result("a"), 0))
    question = SimpleNamespace(
        manifest=SimpleNamespace(sample=SimpleNamespace(tolerance=0.1)),
        own=lambda: own,
        job=lambda _: None,
        result=result,
    )
    helpers = SimpleNamespace(on_wrong_answer=lambda device, _: blamed.append(device))
    voting = VotingPlan(SimpleNamespace(ask=ask), helpers, 3, "vote")
    others = [
        SimpleNamespace(device=device, offer=SimpleNamespace(machine=its_machine))
        for device, its_machine in (("b", "aarch64"), ("c", machine))
    ]
    assert (await voting._vote(question, "m", others)).output.max() < 0.1
    while voting._votes:
        await asyncio.sleep(0)
    await asyncio.sleep(0)
    assert blamed == ["c"] * is_blamed


async def test_model_with_another_shape_meanwhile_costs_one_decision():
    async def infer_filled(fill):
        return fill(np.empty((1, 3), np.float32)), None

    own = SimpleNamespace(infer_filled=infer_filled)
    client = OffloadingClient(own, None, None, 100, None)
    with pytest.raises(InputRefused):
        await client._run(np.zeros((1, 2), np.float32))


@pytest.mark.parametrize("uncertainty", [lambda _: 1 / 0, lambda _: float("nan"), lambda _: None])
async def test_features_that_cannot_tell_their_uncertainty_cost_no_decision(uncertainty):
    class Student:
        output = np.float32([1])

        def _replace(self, *, provenance):
            return provenance.kind

    own = asyncio.ensure_future(answer_soon(Student(), 0))
    question = SimpleNamespace(manifest=SimpleNamespace(version="1"), own=lambda: own)
    plan = StudentFirstPlan("a", None, "teacher", 1.0, uncertainty)
    assert await plan.answer(question) == "student"
