"""The inference loop with a scripted client, and one test with a real worker."""

import asyncio
import logging

import numpy as np
import pytest

from flockmq_agent.contract.limits import DEADLINE_MS, STATE_AGE_MAX_MS
from flockmq_agent.core.interfaces.backend import InvokeFailed, TensorInfo
from flockmq_agent.inference.engine.inference_client import InferenceClient
from flockmq_agent.inference.engine.limits import LoopLimits
from flockmq_agent.inference.engine.results import (
    InferenceResult,
    InputRefused,
    ModelInfo,
    NoModel,
    WorkerLost,
)
from flockmq_agent.inference.loop import InferenceLoop, InputAge
from tests.agent.inference.engine import tiny_models
from tests.support.waiting import DEADLINE_S, until

MODEL = ModelInfo("00", 1, TensorInfo((1, 1), "float32"), TensorInfo((1, 1), "float32"))


class ScriptedClient:
    """Doubles its input, and calls `before` and `after` around `fill`."""

    def __init__(self):
        self.before = self.after = self.nothing

    async def nothing(self):
        pass

    async def infer_filled(self, fill):
        await self.before()
        into = np.zeros((1, 1), np.float32)
        filled = fill(into)
        await self.after()
        return filled, InferenceResult(into * 2, 7, MODEL)


class Bench:
    """A loop with readings (captured_ns, value) and a clock that tests set."""

    def __init__(self, client, limits=None):
        self.now_ns = 0
        self.state_age_ns = 5
        self.decisions = []
        self.loop = InferenceLoop(
            client, self.fill, self.decide, limits=limits, clock=lambda: self.now_ns
        )

    def fill(self, reading, into):
        captured_ns, value = reading
        into[...] = value
        return InputAge(captured_ns, self.state_age_ns)

    def decide(self, decision):
        self.decisions.append(decision)
        self.loop.stop_nowait()

    @property
    def values(self):
        return [decision.output.item() for decision in self.decisions]


async def run(bench):
    async with asyncio.timeout(DEADLINE_S):
        await bench.loop.run()


async def test_newest_reading_is_used():
    bench = Bench(ScriptedClient())
    for value in (1, 2, 3):
        bench.loop.submit_nowait((0, value))
    await run(bench)
    assert bench.values == [6.0]
    statistics = bench.loop.statistics()
    assert (statistics.submitted, statistics.superseded, statistics.decided) == (3, 2, 1)


async def test_problem_lasts_from_the_second_failure_until_the_next_decision():
    bench = Bench(ScriptedClient())
    bench.loop.refuse_nowait("KeyError: 'rms'")
    assert not bench.loop.problem, "a model that is seldom asked would have it for hours"
    bench.loop.refuse_nowait("KeyError: 'rms'")
    assert bench.loop.problem == "KeyError: 'rms'"
    bench.loop.submit_nowait((0, 1))
    await run(bench)
    assert not bench.loop.problem


async def test_reading_that_arrives_while_waiting_for_the_worker_is_used():
    client = ScriptedClient()
    bench = Bench(client)

    async def another_comes():
        bench.loop.submit_nowait((0, 9))

    client.before = another_comes
    bench.loop.submit_nowait((0, 1))
    await run(bench)
    assert bench.values == [18.0]
    assert bench.loop.statistics().superseded == 1


async def test_reading_that_arrives_during_an_inference_is_used_next():
    client = ScriptedClient()
    bench = Bench(client)

    async def another_comes():
        client.after = client.nothing
        bench.loop.submit_nowait((0, 9))

    def decide(decision):
        bench.decisions.append(decision)
        if len(bench.decisions) == 2:
            bench.loop.stop_nowait()

    bench.loop = InferenceLoop(client, bench.fill, decide, clock=lambda: 0)
    client.after = another_comes
    bench.loop.submit_nowait((0, 1))
    await run(bench)
    assert bench.values == [2.0, 18.0]
    assert bench.loop.statistics().superseded == 0


async def test_decision_has_its_latency_and_the_age_of_the_state():
    client = ScriptedClient()
    bench = Bench(client)

    async def time_passes():
        bench.now_ns = 1_250

    client.after = time_passes
    bench.loop.submit_nowait((1_000, 1))
    await run(bench)
    (decision,) = bench.decisions
    assert decision.captured_ns == 1_000
    assert decision.latency_ns == 250
    assert decision.state_age_ns == 5
    assert decision.invoke_ns == 7
    assert decision.model is MODEL


@pytest.mark.parametrize(
    ("error", "shown"),
    [
        (WorkerLost("died"), "the worker process died"),
        (InvokeFailed("an operator gave up"), "the inference failed: an operator gave up"),
        (InputRefused("the input contains NaN"), "the input contains NaN"),
        (NoModel("no model is loaded"), "no model is loaded"),
    ],
)
async def test_failed_inference_costs_one_decision_and_is_logged_once(error, shown, caplog):
    client = ScriptedClient()
    bench = Bench(client)
    attempts = []

    async def fail_twice():
        attempts.append(None)
        if len(attempts) < 3:
            bench.loop.submit_nowait((0, len(attempts) * 10))
            raise error

    client.after = fail_twice
    bench.loop.submit_nowait((0, 1))
    with caplog.at_level(logging.WARNING, "flockmq.agent.inference.loop"):
        await run(bench)
    assert bench.values == [40.0]
    assert bench.loop.statistics().failed == 2
    assert bench.loop.statistics().last_failure == shown
    assert caplog.messages == [f"the model gives no result: {shown}"]


async def test_unused_reading_is_superseded_by_the_next():
    client = ScriptedClient()
    bench = Bench(client)

    async def refuse_once():
        client.before = client.nothing
        asyncio.get_running_loop().call_soon(bench.loop.submit_nowait, (0, 2))
        raise NoModel("none yet")

    client.before = refuse_once
    bench.loop.submit_nowait((0, 1))
    await run(bench)
    assert bench.values == [4.0]
    statistics = bench.loop.statistics()
    assert (statistics.submitted, statistics.superseded, statistics.failed) == (2, 1, 1)


MS = 1_000_000


@pytest.mark.parametrize(
    ("age_ns", "decided", "late"), [(7 * MS, [2.0], 0), (7 * MS + 1, [4.0], 1)]
)
async def test_reading_older_than_its_deadline_is_dropped(age_ns, decided, late):
    client = ScriptedClient()
    bench = Bench(client, LoopLimits(deadline_ms=7))

    async def time_passes():
        client.before = client.nothing
        bench.now_ns = age_ns
        asyncio.get_running_loop().call_soon(bench.loop.submit_nowait, (age_ns, 2))

    client.before = time_passes  # another has its turn first
    bench.loop.submit_nowait((0, 1))
    await run(bench)
    assert bench.values == decided
    statistics = bench.loop.statistics()
    assert (statistics.late, statistics.failed) == (late, 0)
    assert ("older than 7 ms" in statistics.last_failure) == (late == 1)


@pytest.mark.parametrize(
    ("age_ns", "decided", "stale"), [(9 * MS, [2.0], 0), (9 * MS + 1, [4.0], 2)]
)
async def test_no_decision_is_made_on_state_that_is_too_old(age_ns, decided, stale, caplog):
    client = ScriptedClient()
    bench = Bench(client, LoopLimits(state_age_max_ms=9))
    bench.state_age_ns = age_ns

    async def news_come_later():
        if bench.loop.statistics().stale == 2:
            bench.state_age_ns = 0
        asyncio.get_running_loop().call_soon(bench.loop.submit_nowait, (0, 2))

    client.before = news_come_later
    bench.loop.submit_nowait((0, 1))
    with caplog.at_level(logging.WARNING, "flockmq.agent.inference.loop"):
        await run(bench)
    assert bench.values == decided
    statistics = bench.loop.statistics()
    assert (statistics.stale, statistics.failed) == (stale, 0)
    assert len(caplog.records) == (1 if stale else 0)  # once while it lasts


def test_default_limits_are_those_of_the_configuration():
    for client_age, field in ((DEADLINE_MS, "late"), (STATE_AGE_MAX_MS, "stale")):
        bench = Bench(ScriptedClient())
        if field == "late":
            bench.now_ns = client_age * MS + 1
        else:
            bench.state_age_ns = client_age * MS + 1
        bench.loop.submit_nowait((0, 1))

        async def one_attempt(bench=bench, field=field):
            running = asyncio.create_task(bench.loop.run())
            async with asyncio.timeout(DEADLINE_S):
                while not getattr(bench.loop.statistics(), field):
                    await asyncio.sleep(0)
            bench.loop.stop_nowait()
            await running

        asyncio.run(one_attempt())
        assert bench.values == []


class FailingOver(ScriptedClient):
    """Fails after the first `fill`, and repeats the call with another worker."""

    async def infer_filled(self, fill):
        fill(np.zeros((1, 1), np.float32))
        await self.after()
        return await super().infer_filled(fill)


async def test_fallback_worker_gets_the_same_reading():
    bench = Bench(FailingOver())
    bench.loop.submit_nowait((0, 3))
    await run(bench)
    assert bench.values == [6.0]
    assert bench.loop.statistics().superseded == 0


async def test_fallback_worker_gets_a_newer_reading_if_there_is_one():
    client = FailingOver()
    bench = Bench(client)

    async def another_comes():
        client.after = client.nothing
        bench.loop.submit_nowait((0, 4))

    client.after = another_comes
    bench.loop.submit_nowait((0, 3))
    await run(bench)
    assert bench.values == [8.0]
    statistics = bench.loop.statistics()
    assert (statistics.submitted, statistics.superseded, statistics.decided) == (2, 1, 1)


async def test_stop_waits_for_the_current_inference():
    client = ScriptedClient()
    bench = Bench(client)

    async def stopped_meanwhile():
        bench.loop.stop_nowait()
        bench.loop.submit_nowait((0, 2))

    client.after = stopped_meanwhile
    bench.loop.submit_nowait((0, 1))
    await run(bench)
    assert bench.values == [2.0]


async def test_exception_in_fill_ends_the_loop():
    bench = Bench(ScriptedClient())
    bench.loop.submit_nowait("not a pair of numbers")
    with pytest.raises(ValueError, match="unpack"):
        await run(bench)


async def test_loop_with_a_real_worker_makes_a_decision():
    model = tiny_models.read("dense")
    x = tiny_models.features(1.0, 2.0, 3.0, 4.0)
    decisions = []

    async with InferenceClient() as client, asyncio.timeout(DEADLINE_S):
        await client.load(model, tiny_models.sha256(model))

        def fill(reading, into):
            into[...] = x
            return InputAge(reading, state_age_ns=0)

        def decide(decision):
            decisions.append(decision)
            loop.stop_nowait()

        loop = InferenceLoop(client, fill, decide)
        loop.submit_nowait(loop._clock())
        await loop.run()
    (decision,) = decisions
    np.testing.assert_allclose(decision.output, tiny_models.dense(x), rtol=1e-6)
    assert decision.latency_ns > decision.invoke_ns > 0


@pytest.mark.parametrize(
    ("bound_ms", "scan_ms", "expected"),
    [
        (50, 40, ["usable", "next pass", "survey", 40]),
        (9_000, 40, ["survey", "usable", 40, "next pass"]),
        (9_000, 8_000, ["survey", "incomplete"]),
    ],
)
async def test_scans_are_surveyed_after_the_command_unless_they_may_be_too_old(
    bound_ms, scan_ms, expected
):
    steps = []

    def survey():
        steps.append("survey")
        return scan_ms * 1_000_000, "a scan"

    def on_usable(_):
        steps.append("usable")
        asyncio.get_running_loop().call_soon(steps.append, "next pass")

    loop = InferenceLoop(
        ScriptedClient(),
        lambda *_: InputAge(
            0, 0, runs_anyway=True, oldest_scan=survey, scan_age_max_ns=bound_ms * 1_000_000
        ),
        lambda decision: steps.append(decision.state_age_ns // 1_000_000),
        on_usable=on_usable,
        on_incomplete=lambda *_: steps.append("incomplete"),
        limits=LoopLimits(state_age_max_ms=1_000),
        clock=lambda: 0,
    )
    running = asyncio.create_task(loop.run())
    loop.submit_nowait(1)
    await until(lambda: len(steps) == len(expected), "the steps")
    loop.stop_nowait()
    await running
    assert steps == expected
