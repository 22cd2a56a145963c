"""Streaming models, the queue of readings, and windows with steps and outages."""

import json
import os
import signal
from types import SimpleNamespace

import msgspec
import numpy as np
import pytest

from flockmq_agent.contract.errors import ConfigError, NoAnswer
from flockmq_agent.engine.results import InputRefused
from flockmq_agent.inference.local.field_inputs import make
from flockmq_agent.models.rollout.trial import sample_features
from tests.agent.inference import model_kinds as kinds
from tests.agent.inference.workbench import MODEL
from tests.features.offloading.fleet import offered
from tests.support.waiting import until

PATH = "sensor/pi/s/x"
TABLE = f'{MODEL}state_age_max_ms = 600000\ninputs.x = "{PATH}"\n'
SECOND = 10**9


async def totals(pi, *values, results=None):
    pi.send(*({"x": each} for each in values))
    found = await pi.results(results or len(values))
    return [np.ravel([*each["outputs"].values()])[0] for each in found]


@pytest.mark.slow
async def test_state_lasts_through_a_burst_and_a_measurement_but_not_through_a_gap(workbench):
    async with workbench.device(TABLE) as pi:
        await pi.publish(workbench.version(kinds.accumulator()))
        assert await totals(pi, 1, 2, 3) == [1, 3, 6]
        running = pi.device._inference.own_model.client._serving
        await running.client.infer(np.float32([[100]]))
        assert await totals(pi, 4) == [10]
        assert not pi.problems
        assert await totals(pi, 1, None, 5, np.nan, 7, results=3) == [11, 5, 7]
        assert pi.worker["failed"] == 2
        assert "keeps skipping readings" in pi.problems


@pytest.mark.slow
async def test_state_begins_anew_in_a_new_worker_and_after_a_rollback(workbench):
    first, second = workbench.version(kinds.accumulator()), workbench.version(kinds.linear([[1]]))
    async with workbench.device(TABLE) as pi:
        await pi.publish(first)
        assert await totals(pi, 1, 2) == [1, 3]
        os.kill(pid := pi.worker["pid"], signal.SIGKILL)
        await until(lambda: pi.worker["pid"] not in {None, pid}, "a new worker")
        assert await totals(pi, 1, 2) == [1, 3]
        for draft in (second, first):
            assert not await pi.publish(draft, latency_factor_max=0)
        assert await totals(pi, 1, 2) == [1, 3]


@pytest.mark.slow
async def test_overflow_is_counted_and_reported_and_is_a_gap(workbench):
    async with workbench.device(f"{TABLE}queue = 2") as pi:
        await pi.publish(workbench.version(kinds.accumulator()))
        assert await totals(pi, 100) == [100]
        assert await totals(pi, 1, 2, 3, 4, 5, results=2) == [4, 9]
        assert pi.worker["superseded"] == 3
        assert "has lost 3 readings: its queue has overflowed" in pi.problems


@pytest.mark.slow
async def test_without_a_queue_the_rest_of_a_burst_is_counted(workbench):
    async with workbench.device(TABLE) as pi:
        await pi.publish(workbench.version(kinds.linear([[1]])))
        assert await totals(pi, 1, 2, 3, 4, results=1) == [4]
        assert pi.worker["superseded"] == 3


@pytest.mark.slow
async def test_lstm_in_a_package_of_an_earlier_release_passes_its_trial_and_is_cleared(workbench):
    """Those releases declared no state, and computed the sample after an inference on zeros."""
    draft, run = workbench.version(kinds.lstm()), kinds.bare(kinds.lstm())
    x = sample_features(draft.sample, (1, 4, 2))
    run({"x": 0 * x})
    assert draft.sample.expected == pytest.approx(run({"x": x})["y"].ravel())
    async with workbench.device(TABLE) as pi:
        assert not await pi.publish(msgspec.structs.replace(draft, declared=msgspec.UNSET))
        for _ in range(2):
            outputs = (await pi.ask({"x": x}))["outputs"]
            assert np.array(outputs["y"]) == pytest.approx(kinds.bare(kinds.lstm())({"x": x})["y"])


@pytest.mark.slow
async def test_program_continues_its_own_state_on_one_helper_or_is_told(workbench):
    """The package declares no state, like those up to release 0.7.0."""
    draft = msgspec.structs.replace(workbench.version(kinds.accumulator()), declared=msgspec.UNSET)
    shares = '[share]\nmodels = ["m"]'

    async def add_one(running):
        return (await running.device.infer("m", [[1]], timeout=60)).output.item()

    async with (
        workbench.device(f"{TABLE}[ask]") as pi,
        workbench.device(f"{TABLE}[ask]", "other", pi) as other,
    ):
        await pi.publish(draft)
        async with workbench.device(shares, "a", pi):
            for each in (pi, other):
                await offered(each.device, "m", "a")
            assert [await add_one(each) for each in (pi, pi, pi, other, other)] == [1, 2, 3, 1, 2]
            with pytest.raises(NoAnswer, match="one caller at a time"):
                await add_one(pi)
            assert await add_one(pi) == 1
            async with workbench.device(shares, "b", pi):
                await offered(pi.device, "m", "a", "b")
                assert [await add_one(pi) for _ in range(20)] == list(range(2, 22))
        assert await totals(pi, 5) == [5]


def windows(table, readings):
    """Return the windows for readings by second, and the last reason why there was none."""
    fields, found, reason = make("pi", {"inputs": {"x": {"of": PATH, **table}}}), [], ""
    for at_s, value in readings.items():
        message = SimpleNamespace(
            topic="flock/v1/home/sensor/pi/s", payload=json.dumps({"x": value}).encode()
        )
        runs = fields.hear([message], None, at_s * SECOND)
        while runs:
            try:
                found.append(fields.inputs()["x"].tolist())
            except InputRefused as refused:
                reason = refused.reason
            runs = fields.advance()
    return found, reason


@pytest.mark.parametrize("key", ["last", "samples"])
@pytest.mark.parametrize(
    ("step", "seconds", "expected"),
    [
        (2, range(8), [[0, 1, 2], [2, 3, 4], [4, 5, 6]]),
        (4, range(8), [[0, 1, 2], [4, 5, 6]]),
        (1, [0, 1, 2, 20, 21, 22], [[0, 1, 2], [20, 21, 22]]),
        (5, [0, 1, 2, 20, 21, 22], [[0, 1, 2], [20, 21, 22]]),
        (1, [0, 20, 21, 22], [[20, 21, 22]]),
        (1, [0, 60, 120, 240, 900, 960], [[0, 60, 120], [60, 120, 240]]),
    ],
)
def test_windows_follow_their_step_and_span_no_outage(key, step, seconds, expected):
    assert windows({key: 3, "step": step}, {each: each for each in seconds})[0] == expected


@pytest.mark.parametrize("step", [3, 5, 8])
@pytest.mark.parametrize("chunk", [1, 4, 30])
def test_windows_of_samples_do_not_depend_on_the_arrays_that_carry_them(step, chunk):
    readings = dict(enumerate(np.arange(60).reshape(-1, chunk).tolist()))
    found, _ = windows({"samples": 5, "step": step}, readings)
    assert found == [list(range(at, at + 5)) for at in range(0, 56, step)]


def test_window_that_never_fills_names_the_pauses():
    found, reason = windows({"last": 4}, dict.fromkeys([0, 1, 2, 60, 61, 62, 120], 1))
    assert not found
    assert "raise state_age_max_ms" in reason


@pytest.mark.parametrize("step", [0, -1, 1.5, "2", True, float("nan")])
def test_step_is_a_whole_number(step):
    with pytest.raises(ConfigError, match=r"step is .*; write a whole number"):
        windows({"last": 4, "step": step}, {})
