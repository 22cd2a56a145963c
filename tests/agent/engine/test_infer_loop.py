"""The inference loop with a scripted client, and one test with a real worker."""

import asyncio
import logging

import numpy as np
import pytest

from flockmq_agent.contract.limits import DEADLINE_MS, STATE_AGE_MAX_MS
from flockmq_agent.core.interfaces.backend import InvokeFailed, TensorInfo
from flockmq_agent.engine.inference_client import InferenceClient
from flockmq_agent.engine.input_age import InputAge
from flockmq_agent.engine.limits import LoopLimits
from flockmq_agent.engine.results import (
    InferenceResult,
    InputIncomplete,
    InputRefused,
    ModelInfo,
    NoModel,
    WorkerLost,
)
from flockmq_agent.inference.loop import InferenceLoop
from flockmq_agent.inference.loop_counters import DropCause
from tests.agent.engine import tiny_models
from tests.support.waiting import DEADLINE_S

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


class Finished(Exception):
    """Raised by `on_decision` to end the loop."""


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
        raise Finished

    @property
    def values(self):
        return [decision.output.item() for decision in self.decisions]


async def run(bench):
    with pytest.raises(Finished):
        await asyncio.wait_for(bench.loop.run(), DEADLINE_S)


async def run_until_idle(loop):
    """Run a loop whose client never waits, until it has no reading left."""
    running = asyncio.create_task(loop.run())
    for _ in range(5):
        await asyncio.sleep(0)
    running.cancel()
    with pytest.raises(asyncio.CancelledError):
        await running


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
            raise Finished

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
    with caplog.at_level(logging.WARNING, "flockmq.agent.inference.loop_counters"):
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
    with caplog.at_level(logging.WARNING, "flockmq.agent.inference.loop_counters"):
        await run(bench)
    assert bench.values == decided
    statistics = bench.loop.statistics()
    assert (statistics.stale, statistics.failed) == (stale, 0)
    assert len(caplog.records) == (1 if stale else 0)  # once while it lasts


@pytest.mark.parametrize(
    ("now_ns", "state_age_ns", "late_and_stale"),
    [(DEADLINE_MS * MS + 1, 0, (2, 0)), (0, STATE_AGE_MAX_MS * MS + 1, (0, 2))],
)
async def test_default_limits_are_those_of_the_configuration(now_ns, state_age_ns, late_and_stale):
    bench = Bench(ScriptedClient())
    bench.now_ns, bench.state_age_ns = now_ns, state_age_ns
    for _ in range(2):
        bench.loop.submit_nowait((0, 1))
        await run_until_idle(bench.loop)
    statistics = bench.loop.statistics()
    assert (statistics.late, statistics.stale) == late_and_stale
    assert bench.values == []


class QueueingBench(Bench):
    """A loop that takes its readings from a queue, and goes on after a decision."""

    def __init__(self, client, *values):
        super().__init__(client)
        self.queued = [(0, value) for value in values]
        self.loop = InferenceLoop(
            client,
            self.fill,
            self.decisions.append,
            clock=lambda: self.now_ns,
            take_queued=lambda: self.queued.pop(0) if self.queued else None,
        )
        for _ in values:
            self.loop.wake_nowait()


async def test_queued_readings_are_used_in_order_and_only_they_have_no_deadline():
    bench = QueueingBench(ScriptedClient(), 1, 2, 3)
    bench.now_ns = DEADLINE_MS * MS + 1
    await run_until_idle(bench.loop)
    bench.loop.submit_nowait((0, 4))
    await run_until_idle(bench.loop)
    assert bench.values == [2.0, 4.0, 6.0]
    statistics = bench.loop.statistics()
    assert (statistics.submitted, statistics.decided, statistics.late) == (4, 3, 1)
    assert (statistics.superseded, statistics.failed) == (0, 0)


async def test_queued_reading_gets_no_second_attempt():
    """Its failure has restarted the model's state, which must not begin with the reading that it was said to skip."""
    client = ScriptedClient()
    bench = QueueingBench(client, 1, 2)

    async def refuse_once():
        client.before = client.nothing
        raise NoModel("none yet")

    client.before = refuse_once
    await run_until_idle(bench.loop)
    assert bench.values == [4.0]
    assert bench.loop.statistics().failed == 1


async def test_reading_that_is_submitted_during_a_queued_one_is_used_next():
    client = ScriptedClient()
    bench = QueueingBench(client, 1, 2)

    async def another_comes():
        client.after = client.nothing
        bench.loop.submit_nowait((0, 9))

    client.after = another_comes
    await run_until_idle(bench.loop)
    assert bench.values == [2.0, 18.0, 4.0]


def test_readings_that_never_reached_the_loop_are_counted_by_cause():
    loop = Bench(ScriptedClient()).loop
    for _ in range(2):
        loop.counters.count_superseded(2)
        loop.counters.count_dropped(DropCause.NO_VERSION, 3)
    loop.counters.count_dropped(DropCause.DELAYED, 5, "it was late")
    assert not loop.problem
    loop.counters.count_dropped(DropCause.INVALID, 1, "it was invalid")
    statistics = loop.statistics()
    assert (statistics.submitted, statistics.superseded, statistics.failed) == (4, 4, 0)
    assert statistics.dropped == {"no_version": 6, "delayed": 5, "invalid": 1}
    assert loop.problem == "it was invalid"


FILLING, BROKEN, OTHER = InputIncomplete("1 of 8"), InputRefused("NaN"), InputRefused("null")


@pytest.mark.parametrize(
    ("attempts", "failed", "last_failure", "problem", "warnings"),
    [
        ([FILLING, FILLING], 0, "1 of 8", "", 0),
        ([FILLING, None], 0, "", "", 0),
        ([FILLING, BROKEN], 1, "NaN", "", 1),
        ([FILLING, "refused", None], 1, "refused", "", 0),
        ([FILLING, "dropped", None], 0, "dropped", "", 0),
        (["refused", "refused", "refused"], 3, "refused", "refused", 0),
        ([BROKEN], 1, "NaN", "", 1),
        ([BROKEN, BROKEN], 2, "NaN", "NaN", 1),
        ([BROKEN, OTHER], 2, "null", "null", 2),
        ([BROKEN, BROKEN, FILLING], 2, "1 of 8", "", 1),
        ([BROKEN, None], 1, "NaN", "", 1),
        ([BROKEN, None, BROKEN], 2, "NaN", "", 2),
    ],
)
async def test_failures_in_a_row_are_a_problem_but_a_window_that_fills_is_none(
    attempts, failed, last_failure, problem, warnings, caplog
):
    def fill(error, _):
        if error is not None:
            raise error
        return InputAge(0, 0)

    reasons = []
    loop = InferenceLoop(
        ScriptedClient(), fill, lambda _: None, on_failure=reasons.append, clock=lambda: 0
    )
    for attempt in attempts:
        if attempt == "refused":
            loop.refuse_nowait(attempt)
        elif attempt == "dropped":
            loop.counters.count_dropped(DropCause.INVALID, 1, attempt)
        else:
            loop.submit_nowait(attempt)
            await run_until_idle(loop)
    statistics = loop.statistics()
    assert (statistics.failed, statistics.last_failure) == (failed, last_failure)
    assert loop.problem == problem
    assert sum(each.levelno == logging.WARNING for each in caplog.records) == warnings
    assert len(reasons) == sum(each not in {None, "dropped"} for each in attempts)


@pytest.mark.parametrize(
    ("age", "reason", "failed_and_stale"),
    [
        # Before the first decision, a missing input is no failure.
        (InputAge(0, 0, lacks="no scan", runs_anyway=True), "no scan", (0, 0)),
        (InputAge(0, 10 * MS, "the door", runs_anyway=True), "the door is older than 9 ms", (0, 1)),
    ],
)
async def test_output_for_an_incomplete_input_is_passed_on_but_is_no_decision(
    age, reason, failed_and_stale
):
    incomplete, decisions = [], []
    loop = InferenceLoop(
        ScriptedClient(),
        lambda *_: age,
        decisions.append,
        on_usable=decisions.append,
        on_incomplete=lambda _, why: incomplete.append(why.partition(";")[0]),
        limits=LoopLimits(state_age_max_ms=9),
        clock=lambda: 0,
    )
    loop.submit_nowait(1)
    await run_until_idle(loop)
    assert (incomplete, decisions) == ([reason], [])
    assert (loop.statistics().failed, loop.statistics().stale) == failed_and_stale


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
            raise Finished

        loop = InferenceLoop(client, fill, decide)
        loop.submit_nowait(loop._clock())
        with pytest.raises(Finished):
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
            0, 0, runs_anyway=True, deferred=survey, deferred_max_ns=bound_ms * 1_000_000
        ),
        lambda decision: steps.append(decision.state_age_ns // 1_000_000),
        on_usable=on_usable,
        on_incomplete=lambda *_: steps.append("incomplete"),
        limits=LoopLimits(state_age_max_ms=1_000),
        clock=lambda: 0,
    )
    loop.submit_nowait(1)
    await run_until_idle(loop)
    assert steps == expected
