"""The device works while its worker computes, and blocks only briefly for a result that a command waits for."""

import asyncio
import os
import signal

import numpy as np
import pytest

from flockmq_agent.engine.inference_client import InferenceClient
from flockmq_agent.engine.limits import InferenceLimits
from flockmq_agent.engine.urgency import Urgency
from flockmq_agent.engine.worker import process
from tests.agent.engine import tiny_models
from tests.agent.engine.dense_client import DENSE, X, load
from tests.support.waiting import DEADLINE_S


async def steps_of_inference(*, is_stopped=False, is_of_step=False):
    """Return the order of the work beside an urgent inference, another callback of the loop, and the result."""
    async with InferenceClient(InferenceLimits()) as client:
        await load(client, DENSE)
        await client.infer(X)
        steps, loop, pid = [], asyncio.get_running_loop(), client.statistics().worker_pid

        def fill(into):
            into[into.tensors[0].name] = X
            into.urgency = Urgency(lambda: steps.append("meanwhile"), is_of_step)
            loop.call_soon(steps.append, "other")
            if is_stopped:
                os.kill(pid, signal.SIGSTOP)
                loop.call_soon(os.kill, pid, signal.SIGCONT)

        _, result = await client.infer_named(fill)
        steps.append("result")
    np.testing.assert_allclose(result.output, tiny_models.dense(X), rtol=1e-5)
    return steps


@pytest.mark.parametrize(("quick_ns", "first"), [(10**12, "result"), (0, "other")])
async def test_only_a_quick_result_goes_before_other_callbacks(monkeypatch, quick_ns, first):
    monkeypatch.setattr(process, "QUICK_NS", quick_ns)
    monkeypatch.setattr(process, "BLOCK_MS", DEADLINE_S * 1_000)
    assert (await steps_of_inference())[:2] == ["meanwhile", first]


@pytest.mark.parametrize(("is_of_step", "first"), [(True, "result"), (False, "other")])
async def test_only_a_step_waits_for_a_slower_model(monkeypatch, is_of_step, first):
    monkeypatch.setattr(process, "QUICK_NS", 1)
    monkeypatch.setattr(process, "STEP_FACTOR", 10**9)
    assert (await steps_of_inference(is_of_step=is_of_step))[:2] == ["meanwhile", first]


async def test_quick_worker_that_hangs_does_not_hold_up_the_event_loop(monkeypatch):
    monkeypatch.setattr(process, "QUICK_NS", 10**12)
    assert await steps_of_inference(is_stopped=True) == ["meanwhile", "other", "result"]
