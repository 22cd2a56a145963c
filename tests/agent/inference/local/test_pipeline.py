"""The way from a reading to a published result: what is used, what is counted as skipped, and what the status says."""

import asyncio
import time
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from flockmq_agent.core.interfaces.backend import TensorInfo
from flockmq_agent.core.interfaces.features import InputOrigin
from flockmq_agent.core.parts.events import (
    DecisionEvent,
    ForecastScoredEvent,
    LateReadingsEvent,
    NoResultEvent,
    ReadingsDroppedEvent,
    ResultEvent,
)
from flockmq_agent.core.reports.fields import ModelState, WorkerStatus
from flockmq_agent.engine.edge_tpu.ownership import TpuPriority
from flockmq_agent.engine.edge_tpu.runner import EdgeTpuPreference
from flockmq_agent.engine.runtimes.edgetpu import LIBRARY
from flockmq_agent.inference.local.pipeline import PUBLISHED_WITHIN_S
from flockmq_agent.inference.local.reading_intake import BACKLOG_MIN
from flockmq_agent.inference.local.reading_queue import STREAM_QUEUE
from flockmq_agent.inference.local.saturation import SaturationCheck
from flockmq_broker.api.topics import READING_MS
from tests.agent.inference.local.rig import (
    MS,
    OUTPUT,
    PATH,
    TOPIC,
    Features,
    Rig,
    SummingWorker,
    fields,
    model,
    settle,
)

pytestmark = pytest.mark.virtual_time

STREAMING, PAIR = model(streams=True), model((1, 2))
WINDOW = {"last": 2, "of": PATH}
JOINED = model(inputs=(model().input, TensorInfo((1,), "float32", name="far")), joined=("far",))
"""The last stage of this model has an input that another device fills."""
FAR = "sensor/far/s/x"


async def test_result_is_emitted_and_published_with_its_times():
    async with Rig() as rig:
        rig.own.inputs.drives_commands = True
        rig.worker.takes_s, heard_ns = 0.02, time.monotonic_ns()
        rig.deliver(replace(rig.reading(4), published_ns=heard_ns - 30 * MS))
        await asyncio.sleep(0.1)
    result, decision = rig.emitted((ResultEvent, DecisionEvent))
    assert (type(result), result.model, result.lacks) == (ResultEvent, "m version 1", "")
    assert (result.tensors, result.flat.item(), list(result.inputs["x"])) == ((OUTPUT,), 4, [4])
    assert (result.captured_ns, result.filled_ns) == (heard_ns - 30 * MS, heard_ns)
    assert decision == DecisionEvent(pytest.approx(20 * MS, abs=MS))
    assert rig.published == [
        {
            "name": "m", "version": "1", "forecast": [4], "outputs": {"y": [[4]]}, "at_ms": 5,
            "tick_s": heard_ns / 1e9, "horizon_s": 0, "state_age_ms": 30,
            "latency_ms": decision.latency_ns / MS,
        }
    ]  # fmt: skip


async def test_report_names_version_worker_and_last_result():
    rig = Rig(running=None, deadline_ms=7, state_age_max_ms=900)
    report = rig.own.report()
    assert (report["models"], report["forecast"], report["runtime"]) == ({}, None, "idle")
    assert f"there is no value at {PATH}" in report["worker"].problem
    assert report["worker"].last_failure == report["worker"].problem
    rig.activate(model())
    async with rig:
        await rig.send(4)
    assert rig.own.decided == 1
    assert rig.own.report() == {
        "follows": "m",
        "model_inputs": ["x"],
        "models": {
            "m": ModelState(
                version="1", sha256="file 1", state="active", about="1", processor="CPU"
            )
        },
        "forecast": [4],
        "runtime": "sums",
        "edge_tpu": "",
        "worker": WorkerStatus(pid=7, inferences=1, deadline_ms=7, state_age_max_ms=900),
    }


async def test_report_names_a_refused_manifest_while_no_version_runs():
    rig = Rig(running=None)
    rig.follower.refused, rig.follower.last_refused = {"unsigned": 1}, "it is unsigned"
    state = rig.own.report()["models"]["m"]
    assert (state.version, state.state, state.reason) == (None, "refused", "it is unsigned")
    rig.follower.status = SimpleNamespace(state="failed", version="2", reason="it is slow")
    state = rig.own.report()["models"]["m"]
    assert (state.reason, state.last_refused) == ("it is slow", "it is unsigned")


async def test_without_a_queue_only_the_newest_reading_of_a_burst_is_used():
    async with Rig() as rig:
        assert (rig.own.readings.queue_length, rig.own.readings.needs_each(TOPIC)) == (0, False)
        assert await rig.send(1, 2) == [2]
        rig.deliver(*map(rig.reading, (3, 4, 5)))
        assert rig.status.unanswered == 1
        assert await rig.results() == [5]
        assert (rig.status.superseded, rig.status.unanswered, rig.status.dropped) == (3, 0, {})


async def test_readings_are_counted_while_no_version_runs():
    async with Rig(running=None, queue=2) as rig:
        assert await rig.send(1, 2) == []
        assert (rig.status.dropped, rig.status.unanswered) == ({"no_version": 2}, 2)
        assert not rig.problems


async def test_result_of_a_version_that_is_no_longer_known_is_not_passed_on():
    async with Rig() as rig:
        rig.worker.in_use = model()
        assert await rig.send(1) == []
    assert (rig.emitted(ResultEvent), rig.own.report()["forecast"]) == ([], [1])


@pytest.mark.parametrize(
    ("source", "running", "keys", "length"),
    [
        (PATH, model(), {"queue": 3}, 3),
        (PATH, STREAMING, {}, STREAM_QUEUE),
        (PATH, STREAMING, {"queue": 3}, 3),
        ({**WINDOW, "step": 1}, PAIR, {}, STREAM_QUEUE),
        (WINDOW, PAIR, {}, 0),
        ({"objects": "door"}, model(), {}, STREAM_QUEUE),
        ({"pictures": "door"}, model(), {}, 0),
    ],
)
async def test_models_that_need_every_reading_have_a_queue(source, running, keys, length):
    assert Rig(fields(source), running, **keys).own.readings.queue_length == length


async def test_queue_keeps_each_input_as_it_was():
    async with Rig(queue=20) as rig:
        assert rig.own.readings.needs_each(TOPIC) and not rig.own.readings.needs_each(f"{TOPIC}2")
        for value in range(BACKLOG_MIN):
            assert not rig.own.readings.has_backlog
            rig.deliver(rig.reading(value))
        assert rig.own.readings.has_backlog
        assert await rig.results() == list(range(BACKLOG_MIN))
        assert (rig.status.superseded, rig.problems) == (0, {})


async def test_overflow_of_the_queue_is_counted_and_restarts_the_state():
    async with Rig(running=STREAMING, queue=2) as rig:
        assert await rig.send(100, 100) == [100, 200]
        assert await rig.send(1, 2, 3, 4, 5) == [4, 9]
        assert (rig.status.superseded, rig.problems["queue"].times) == (3, 3)
        rig.deliver(rig.reading(6), rig.reading(7))
        assert (await rig.results(), rig.status.superseded) == ([7], 4)


async def test_pause_restarts_the_state():
    async with Rig(running=STREAMING, state_age_max_ms=500) as rig:
        assert await rig.send(1, 2) == [1, 3]
        for _ in range(2):
            await asyncio.sleep(0.6)
            assert await rig.send(4) == [4]
        assert list(rig.problems) == ["state"]


async def test_queue_is_given_up_for_a_version_that_takes_only_the_newest_reading():
    async with Rig(running=STREAMING) as rig:
        rig.deliver(rig.reading(1))
        rig.deliver(rig.reading(2))
        rig.activate(model(), "2")
        assert (await rig.send(3), rig.status.superseded) == ([3], 2)


async def test_unusable_or_invalid_reading_restarts_the_state_behind_the_waiting_ones():
    async with Rig(running=STREAMING) as rig:
        assert await rig.send(1, 2, None, 3) == [1, 3, 3]
        rig.deliver(rig.reading(4))
        rig.deliver(replace(rig.reading(0), payload=b"{"))
        assert rig.status.unanswered == 2
        assert await rig.send(5) == [7, 5]
        unusable, invalid = (each.reason for each in rig.emitted(NoResultEvent))
        assert "there is no value" in unusable and f"{TOPIC} is invalid" in invalid
        assert (rig.status.failed, list(rig.problems)) == (2, ["skipped"])


async def test_without_a_queue_the_last_valid_value_holds():
    async with Rig() as rig:
        await rig.send(1)
        rig.deliver(replace(rig.reading(0), payload=b"{"))
        rig.deliver(replace(rig.reading(0, name="other"), payload=b"{"))
        rig.own.readings.hear_dropped(ReadingsDroppedEvent(TOPIC, 1, was_rejected=True))
        assert (rig.status.dropped, rig.status.unanswered) == ({"invalid": 2}, 2)
        assert "is invalid" in rig.status.problem and "is invalid" in rig.status.last_failure
        assert not rig.emitted(NoResultEvent)


@pytest.mark.parametrize(
    ("source", "running", "expected"), [(PATH, STREAMING, [3, 6]), (WINDOW, PAIR, [5])]
)
async def test_own_late_readings_are_used_if_the_model_needs_each(source, running, expected):
    async with Rig(fields(source), running) as rig:
        await rig.send(1)
        rig.own.readings.hear_late(LateReadingsEvent([rig.reading(2), rig.reading(3)]))
        assert (await rig.results(), rig.status.dropped) == (expected, {})


async def test_late_readings_of_another_device_are_a_counted_gap():
    async with Rig(fields(FAR), STREAMING) as rig:
        rig.deliver(rig.reading(1, "far"))
        late = rig.reading(2, "far")
        no_news = replace(late, rebuild=True), replace(late, payload=b""), rig.reading(2, "other")
        rig.own.readings.hear_late(LateReadingsEvent([*no_news, late, late]))
        assert (rig.status.dropped, rig.status.unanswered) == ({"delayed": 2}, 3)
        rig.deliver(rig.reading(5, "far"))
        assert (await rig.results(), rig.problems["delayed"].times) == ([1, 5], 2)


async def test_backlog_of_an_outage_is_fine_but_lasting_delay_is_a_problem():
    async with Rig() as rig:
        await rig.send(1)
        for pause_ms in (0, READING_MS - 10, 20):
            assert not rig.status.problem
            await asyncio.sleep(pause_ms / 1000)
            rig.own.readings.hear_late(LateReadingsEvent([rig.reading(2), rig.reading(3)]))
        assert "when it arrived" in rig.status.problem
        assert (await rig.results(), rig.status.dropped) == ([], {"delayed": 6})


async def test_overflow_of_a_sensor_empties_a_window_but_one_late_reading_does_not():
    async with Rig(fields({**WINDOW, "of": FAR}), PAIR) as rig:
        first = rig.reading(1, "far")
        rig.deliver(first)
        rig.own.readings.hear_late(LateReadingsEvent([rig.reading(2, "far")]))
        rig.own.readings.hear_dropped(ReadingsDroppedEvent(TOPIC, 9))
        rig.deliver(rig.reading(3, "far"))
        assert await rig.results() == [4]
        rig.own.readings.hear_dropped(ReadingsDroppedEvent(first.topic, 3))
        rig.deliver(rig.reading(5, "far"))
        assert await rig.results() == []
        assert rig.status.dropped == {"delayed": 1, "sensor_overflow": 3}


async def test_window_spans_no_pause_beyond_the_age_limit_of_its_model():
    async with Rig(fields({"last": 3, "of": PATH}), model((1, 3)), state_age_max_ms=500) as rig:
        await rig.send(1, 2)
        await asyncio.sleep(0.6)
        assert (await rig.send(3), rig.status.dropped) == ([], {"window_emptied": 2})


@pytest.mark.parametrize(("key", "expected"), [("last", [3, 5]), ("samples", [5])])
async def test_invalid_reading_is_a_pause_for_a_window_and_a_gap_for_a_signal(key, expected):
    async with Rig(fields({key: 2, "of": PATH, "step": 1}), PAIR) as rig:
        await rig.send(1)
        rig.deliver(replace(rig.reading(0), payload=b"{"))
        assert await rig.send(2, 3) == expected


async def test_saturated_input_of_a_quantised_model_is_a_problem_while_it_lasts():
    quantised = model(dtype="int8", tensor={"scale": 1 / 128})
    async with Rig(running=quantised) as rig:
        await rig.send(200)
        assert list(rig.problems) == ["range"]
        await rig.send(0.5)
        assert not rig.problems


@pytest.mark.parametrize("learns", [False, True])
async def test_output_that_is_too_large_to_publish_is_a_problem_unless_it_is_for_learning(
    learns, monkeypatch
):
    monkeypatch.setattr("flockmq_agent.engine.tensors.outputs.PUBLISHED_VALUES_MAX", 0)
    async with Rig() as rig:
        if learns:
            rig.own.publisher.label_with(None)
        await rig.send(1)
        assert list(rig.problems) == ([] if learns else ["m/outputs"])


async def test_bug_ends_the_inference_and_is_reported_until_the_next_start():
    async def fail():
        raise RuntimeError("a bug")

    rig = Rig()
    rig.follower.run = fail
    with pytest.raises(ExceptionGroup):
        await rig.own.run()
    reason = "inference has stopped because of a bug: RuntimeError: a bug"
    assert (rig.events, rig.follower.stopped_by) == ([NoResultEvent(reason)], reason)
    assert (rig.status.ended, rig.worker.is_running) == ("RuntimeError: a bug", False)
    assert rig.own.report()["models"]["m"].version is None
    del rig.follower.run
    async with rig:
        assert (rig.status.ended, rig.worker.is_running) == ("", True)
    await rig.own.stop()
    assert not rig.worker.is_running


@pytest.mark.parametrize("lacking", [(), ("status",), ("active",), ("status", "active")])
async def test_warning_comes_only_if_no_version_is_known(lacking, caplog):
    async with Rig() as rig:
        for name in lacking:
            setattr(rig.follower, name, None)
        assert not caplog.text
        await asyncio.sleep(PUBLISHED_WITHIN_S)
    assert ("no version of m is published" in caplog.text) == (len(lacking) == 2)


@pytest.mark.parametrize(
    ("keys", "wish"),
    [
        ({"edge_tpu": "off"}, None),
        ({}, EdgeTpuPreference("[model]", TpuPriority.MODEL, "", LIBRARY)),
        (
            {"edge_tpu": "usb", "edge_tpu_library": "own.so"},
            EdgeTpuPreference("[model]", TpuPriority.NAMED, "usb", "own.so"),
        ),
    ],
)
async def test_worker_gets_the_configured_threads_and_edge_tpu(keys, wish):
    rig = Rig(threads=3, **keys)
    assert (rig.threads, rig.edge_tpu) == (3, wish)


async def test_whole_model_needs_all_its_inputs_from_this_device():
    assert "far" in Rig().follower.describe_mismatch(JOINED)


async def test_version_must_keep_the_outputs_that_commands_and_inputs_read():
    rig = Rig(fields("inference/far/m/outputs.y.0.0"))
    describe, renamed = rig.follower.describe_silenced, OUTPUT._replace(name="z")
    assert describe(model(), model()) == describe(model(outputs=(renamed,)), None) == ""
    for info in (model(outputs=(renamed,)), model(output=renamed, outputs=())):
        assert "an input of [model] reads outputs.y" in describe(info, model())
    assert describe(model(output=renamed), model()) == ""
    rig.own.versions.describe_output_mismatch = lambda outputs: (
        f"no command takes {outputs[0].name}"
    )
    assert describe(model(), model()) == describe(model(), None) == "no command takes y"


class Measuring(Features):
    topics_of_other_sites = ("flock/v1/north/sensor/a/b",)

    def outcome(self, observation):
        return observation.reading or None


async def test_forecasts_are_scored_against_what_is_measured_later():
    async with Rig(Measuring(), PAIR) as rig:
        assert rig.own.elsewhere == Measuring.topics_of_other_sites
        await rig.observe(4)
        await asyncio.sleep(Measuring.horizon_s)
        await rig.observe(0)
        assert not rig.emitted(ForecastScoredEvent)
        await rig.observe(7)
        assert rig.emitted(ForecastScoredEvent) == [ForecastScoredEvent(3, 3, 1)]
        assert rig.own.report()["models"]["m"].errors == rig.follower.errors() == {"1": 3}


async def test_previous_version_runs_on_the_same_input_while_it_is_compared():
    async with Rig(Measuring(), PAIR) as rig:
        previous = SummingWorker()
        previous.in_use = PAIR
        clients = {"0": previous, "1": rig.worker}
        rig.follower.compared = SimpleNamespace(version="1", previous="0", clients=clients)
        await rig.observe(4)
    assert previous.inferences == rig.worker.inferences == 1


async def test_outcome_that_does_not_match_the_output_is_reported(caplog):
    features = Measuring()
    features.outcome = lambda _: [1, 2]
    async with Rig(features, PAIR) as rig:
        await rig.observe(4)
    assert rig.status.last_failure == "outcome() gives 2 values, but the model gives 1"
    assert rig.status.last_failure in caplog.text


@pytest.mark.parametrize("may_publish", [True, False])
async def test_learner_gets_each_input_and_labels_the_result(may_publish):
    inputs, started = [], asyncio.Event()

    async def run():
        started.set()

    learner = SimpleNamespace(
        run=run,
        save_input=inputs.append,
        recognise=lambda _: "cat",
        may_publish=lambda _: may_publish,
    )
    rig = Rig()
    rig.own.observers.append(learner)
    rig.own.publisher.label_with(learner)
    async with rig:
        await rig.send(4)
    assert started.is_set() and inputs == [{"x": [4]}]
    assert rig.published[0].get("label") == ("cat" if may_publish else None)
    assert rig.world.store.handlers.withheld_labels == ({} if may_publish else {"m": (5, "cat")})


@pytest.mark.parametrize("stages", [(), ("first", "second")])
async def test_offloading_gets_the_inputs_that_this_device_fills_and_their_origin(stages):
    rig, origins = Rig(running=JOINED), []
    remote = SummingWorker()
    remote.in_use = model(sha256="1")

    def client(_local, describe, _features, picture):
        async def infer_named(fill):
            assert picture() is None
            filled, result = await remote.infer_named(fill)
            origins.append(describe(filled))
            return filled, result

        return SimpleNamespace(infer_named=infer_named)

    rig.own.run_through(client, is_split=bool(stages))
    assert [each.name for each in rig.own.versions.in_use.inputs] == (
        ["x"] if stages else ["x", "far"]
    )
    async with rig:
        now_ns = time.monotonic_ns()
        rig.deliver(replace(rig.reading(4), published_ns=now_ns - MS))
        await settle()
    assert origins == [InputOrigin(now_ns, MS, now_ns / 1e9, 0)]
    assert (remote.inferences, rig.worker.inferences) == (1, 0)
    assert rig.follower.describe_mismatch(JOINED) == ""


def test_saturation_is_found_in_any_quantised_input_that_is_given():
    base = model()
    quantised = [base.input._replace(name=each, dtype="int8", scale=1 / 128) for each in "yz"]
    check = SaturationCheck("m")
    check.examine({"x": [[200]], "z": [[200]]}, base._replace(inputs=(base.input, *quantised)), {})
    (problem,) = check.problems()
    assert "inputs.z " in str(problem)
