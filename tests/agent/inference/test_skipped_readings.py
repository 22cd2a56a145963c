"""Each reading that a model's inputs name is used, or counted as skipped with its cause."""

import asyncio
import json
import time
from types import SimpleNamespace

import numpy as np
import pytest

from flockmq_agent.contract.errors import ConfigError
from flockmq_agent.core.interfaces.sensor import Observation
from flockmq_agent.engine.results import InputRefused
from flockmq_agent.inference.local.field_inputs import make
from flockmq_broker.api.topics import Delivered
from tests.agent.inference import model_kinds as kinds
from tests.agent.inference.workbench import MODEL
from tests.support.waiting import until

SECOND = 10**9
PATH = "sensor/pi/s/x"


def deliver(pi, values, age_s=0, origin="pi"):
    """Pass readings to the device as its node does after they have waited."""
    published_ns, topic = time.monotonic_ns() - age_s * SECOND, f"flock/v1/home/sensor/{origin}/s"
    payloads = [json.dumps({"x": each}).encode() for each in values]
    pi.device._parts.deliver(
        [
            Delivered(
                origin,
                1,
                time.time_ns() + at,
                0,
                topic,
                each,
                False,
                False,
                published_ns=published_ns,
            )
            for at, each in enumerate(payloads)
        ]
    )


async def outputs(pi, number):
    return [np.ravel([*each["outputs"].values()])[0] for each in await pi.results(number)]


@pytest.mark.slow
@pytest.mark.parametrize("source", [f'"{PATH}"', f'{{ samples = 1, of = "{PATH}" }}'])
async def test_own_readings_wait_through_a_stall(workbench, source):
    async with workbench.device(f"{MODEL}state_age_max_ms = 600000\ninputs.x = {source}") as pi:
        await pi.publish(workbench.version(kinds.accumulator()))
        deliver(pi, [1])
        deliver(pi, [2, 3], age_s=5)
        deliver(pi, [4])
        assert await outputs(pi, 4) == [1, 3, 6, 10]
        assert not pi.problems and not pi.worker["dropped"]


@pytest.mark.slow
async def test_late_readings_of_another_device_are_a_counted_gap(workbench):
    table = f'{MODEL}state_age_max_ms = 600000\ninputs.x = "sensor/far/s/x"'
    async with workbench.device(table) as pi:
        await pi.publish(workbench.version(kinds.accumulator()))
        for values, age_s in (([1, 2], 0), ([3, 4], 5), ([5], 0)):
            deliver(pi, values, age_s, "far")
        assert await outputs(pi, 3) == [1, 3, 5]
        assert pi.worker["dropped"] == {"delayed": 2}
        assert "has lost 2 readings of other devices" in pi.problems


@pytest.mark.slow
async def test_backlog_of_an_outage_is_fine_but_lasting_delay_is_a_problem(workbench, monkeypatch):
    async with workbench.device(f'{MODEL}inputs.x = "sensor/far/s/x"') as pi:
        await pi.publish(workbench.version(kinds.linear([[1]])))
        deliver(pi, [1], origin="far")
        await pi.results(1)
        deliver(pi, [2, 3, 4], 60, "far")
        assert (pi.worker["dropped"], pi.worker["problem"]) == ({"delayed": 3}, "")
        monkeypatch.setattr("flockmq_agent.inference.local.reading_intake.READING_MS", 0)
        deliver(pi, [5], 60, "far")
        assert "when it arrived" in pi.worker["problem"]


@pytest.mark.slow
async def test_reading_that_its_sensor_cannot_publish_is_a_counted_gap(workbench):
    sensor = '[sensor]\nreadings = [{ topic = "mic", name = "s" }]'
    async with workbench.device(f'{MODEL}inputs.x = "{PATH}"\n{sensor}') as pi:
        await pi.publish(workbench.version(kinds.accumulator()))
        (mapped,) = pi.device._context.sensors.values()
        for value in (1, [0] * 40_000, 2):
            mapped._waiting.append(Observation(time.monotonic_ns(), {"x": value}, name="s"))
            mapped._arrived.set()
            if isinstance(value, int):
                assert await outputs(pi, 1) == [value]
        assert pi.worker["failed"] == 1


@pytest.mark.slow
async def test_overflow_of_a_sensor_is_a_counted_gap(workbench, monkeypatch):
    monkeypatch.setattr("flockmq.features.mqtt_sensors.sensor.WAITING_MAX", 2)
    sensor = '[sensor]\nreadings = [{ topic = "mic", name = "s" }]'
    async with workbench.device(
        f'{MODEL}state_age_max_ms = 600000\ninputs.x = "{PATH}"\n{sensor}'
    ) as pi:
        await pi.publish(workbench.version(kinds.accumulator()))
        for burst, expected in (([100], [100]), ([1, 2, 3, 4], [3, 7])):
            for each in burst:
                pi.device.node.publish_nowait("mic", json.dumps({"x": each}).encode())
            assert await outputs(pi, len(expected)) == expected
        assert pi.worker["dropped"] == {"sensor_overflow": 2}
        assert "has lost 2 readings" in pi.problems


@pytest.mark.slow
async def test_model_without_a_queue_counts_each_cause(workbench):
    async with workbench.device(f'{MODEL}inputs.x = "{PATH}"') as pi:
        deliver(pi, [1])
        await pi.publish(workbench.version(kinds.linear([[1]])))
        deliver(pi, [2, 3], age_s=5)
        pi.device.node.publish_nowait("flock/v1/home/sensor/pi/s", b"{")
        await until(lambda: len(pi.worker["dropped"]) == 3, "the invalid reading")
        assert pi.worker["dropped"] == {"no_version": 1, "delayed": 2, "invalid": 1}
        assert "is invalid" in pi.worker["problem"]
        deliver(pi, [4])
        assert await outputs(pi, 1) == [4]
        assert not pi.worker["problem"]


@pytest.mark.slow
@pytest.mark.parametrize("more", ["", ", step = 2"])
async def test_window_that_bursts_never_fill_is_a_problem_that_names_the_key(
    workbench, monkeypatch, more
):
    monkeypatch.setattr("flockmq_agent.core.problems.own_problems.NO_RESULT_S", 0)
    # The window's clock stands still during a burst, which a busy machine would otherwise split.
    now_ns = time.monotonic_ns()
    clock = SimpleNamespace(monotonic_ns=lambda: now_ns)
    monkeypatch.setattr("flockmq_agent.inference.local.field_inputs.time", clock)
    table = f'{MODEL}state_age_max_ms = 20\ninputs.x = {{ last = 8, of = "{PATH}"{more} }}'
    async with workbench.device(table) as pi:
        await pi.publish(workbench.version(kinds.linear(np.ones((8, 1)))))

        def found():
            return [
                each for each in pi.device.report()["problems"] if each.get("about") == "results"
            ]

        async with asyncio.timeout(60):
            while all(each.get("level") == "note" for each in found()):  # before any reading
                now_ns = time.monotonic_ns()
                deliver(pi, [1, 2, 3, 4])
                await asyncio.sleep(0.05)
        assert "raise state_age_max_ms" in found()[0]["why"]
        assert found()[0].get("level", "bad") == "bad"
        assert pi.worker["dropped"]["window_emptied"] >= 8


def hear(fields, at_s, value, topic="flock/v1/home/sensor/pi/s"):
    """Return the input after a reading, why there is none, or None if the model does not run."""
    message = SimpleNamespace(topic=topic, payload=json.dumps({"x": value}).encode())
    if not fields.hear([message], None, at_s * SECOND):
        return None
    try:
        return fields.inputs()["x"].tolist()
    except InputRefused as refused:
        return refused.reason


@pytest.mark.parametrize("key", ["last", "samples"])
def test_window_spans_no_lost_reading(key):
    fields = make("pi", {"inputs": {"x": {key: 2, "of": PATH}}})
    hear(fields, 1, 1)
    fields.note_lost("flock/v1/home/sensor/pi/s")
    assert "1 of 2" in hear(fields, 3, 3)
    assert (hear(fields, 4, 4), fields.discarded) == ([3, 4], 1)


def test_one_late_reading_of_a_slow_sensor_keeps_its_window():
    fields = make("pi", {"inputs": {"x": {"last": 3, "of": PATH}}})
    for minute in (1, 2, 3):
        hear(fields, 60 * minute, minute)
    fields.note_lost("flock/v1/home/sensor/pi/s", leaves_pause=True)
    assert hear(fields, 300, 5) == [2, 3, 5]


@pytest.mark.parametrize("key", ["last", "samples"])
def test_window_refills_without_a_complaint_after_one_outage(key):
    fields = make("pi", {"inputs": {"x": {key: 8, "of": PATH}}})
    for at_s in range(1, 5):
        hear(fields, at_s, 0)
    for _ in range(5):
        fields.note_lost("flock/v1/home/sensor/pi/s")
    assert "is waiting for the rest" in hear(fields, 60, 0)


def test_window_whose_sensor_stops_before_it_is_full_fails_other_readings():
    inputs = {"x": {"last": 8, "of": PATH}, "y": {"last": 1, "of": "sensor/pi/t/x"}}
    fields, other = make("pi", {"inputs": inputs}), "flock/v1/home/sensor/pi/t"
    for at_s in (1, 2):
        hear(fields, at_s, 0)
    assert "is waiting for the rest" in hear(fields, 3, 0, other)
    assert f"{PATH} has stopped" in hear(fields, 20, 0, other)
    assert "is waiting for the rest" in hear(fields, 21, 0)


def test_arrays_of_changing_length_are_named():
    fields = make("pi", {"inputs": {"x": {"last": 2, "of": PATH}}})
    reasons = [hear(fields, at, [0] * (1 + at % 2)) for at in range(4)]
    assert "emptied by arrays of different lengths" in reasons[-1]


def test_other_readings_reveal_that_the_sensor_of_a_stepping_window_is_out():
    inputs = {"x": {"last": 1, "step": 1, "of": PATH}, "y": {"last": 1, "of": "sensor/pi/t/x"}}
    fields, other = make("pi", {"inputs": inputs}), "flock/v1/home/sensor/pi/t"
    for at_s in (1, 2):
        hear(fields, at_s, 0)
    assert hear(fields, 3, 0, other) is None
    assert hear(fields, 20, 0, other) is not None


def test_samples_below_local_take_the_last_level_as_the_field():
    fields = make("pi", {"inputs": {"x": {"samples": 2, "of": "local/a/b/c/mic/x"}}})
    assert hear(fields, 1, [1, 2], "local/a/b/c/mic") == [1, 2]
    assert "local/a/b/c/mic/x is not a flat array" in hear(fields, 2, "loud", "local/a/b/c/mic")


@pytest.mark.parametrize(
    ("source", "remedy"),
    [
        ({"samples": 2, "of": "local/mic"}, "write local/TOPIC/FIELD"),
        ({"samples": 2, "of": "local/+/pcm"}, "write local/TOPIC/FIELD"),
        ("local/mic/level", "only an input with `samples` can read"),
    ],
)
def test_local_path_that_cannot_work_is_refused(source, remedy):
    with pytest.raises(ConfigError, match=remedy):
        make("pi", {"inputs": {"x": source}})
