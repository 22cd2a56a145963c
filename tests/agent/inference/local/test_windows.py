"""Windows and their outages, as the model and the status see them."""

import asyncio
import json

import numpy as np
import pytest
from msgspec.structs import replace

from flockmq_agent.core.interfaces.backend import TensorInfo
from flockmq_agent.engine.results import InputRefused
from flockmq_agent.inference.local.outages import Outages
from flockmq_agent.inference.local.windows import (
    LastReadings,
    ResampledReadings,
    SampleWindow,
    reshape_window,
)
from flockmq_agent.world.reducer import World
from flockmq_agent.world.values.paths import parse_path
from tests.agent.inference.local.rig import PATH, Rig, fields, model
from tests.agent.world.world_inputs import SITE, S, measurement

PAIR = model((1, 2))


@pytest.mark.parametrize(
    ("seconds", "found"),
    [
        ([0, 1, 2, 12, 13], {}),
        ([0, 1, 2, 13, 14, 15], {13: 1}),
        ([0, 60, 61, 62], {61: 2}),
        ([0, 60, 120, 240, 421], {421: 1}),
        ([0, 20, 80, 140], {}),
        ([0, 1, 2, 22, 42, 62], {22: 1, 42: 1}),
    ],
)
def test_outage_is_found_once_with_the_number_of_readings_behind_it(seconds, found):
    outages = Outages()
    assert {at_s: after for at_s in seconds if (after := outages.note(at_s * S))} == found


@pytest.mark.parametrize("shape", [(1, 3, 2, 1), (1, 1, 3, 2), (1, 1, 2, 3), (1, 2, 1, 3)])
def test_window_takes_the_order_of_the_axes_from_the_model(shape):
    rows = np.arange(6).reshape(3, 2)
    given = reshape_window("inputs.x", rows, TensorInfo(shape, "float32"))
    assert np.array_equal(given.squeeze(), rows if shape.index(3) < shape.index(2) else rows.T)


@pytest.mark.virtual_time
@pytest.mark.parametrize("wrong", [[], [[1], [2]], "loud"])
async def test_signal_begins_anew_after_a_value_that_is_not_a_flat_array(wrong):
    async with Rig(fields({"samples": 2, "of": PATH}), PAIR) as rig:
        assert (await rig.send([1], wrong, [2, 3]), rig.status.failed) == ([5], 1)


@pytest.mark.virtual_time
async def test_signal_below_local_takes_only_live_messages():
    async with Rig(fields({"samples": 2, "of": "local/mic/x"}), PAIR) as rig:
        live = replace(rig.reading([1, 2]), topic="local/mic")
        rig.deliver(replace(live, rebuild=True), replace(live, payload=b""))
        assert await rig.results() == [] and "there is no value" in rig.status.problem
        rig.deliver(live)
        assert (await rig.results(), rig.status.problem, rig.status.failed) == ([3], "", 0)


@pytest.mark.virtual_time
async def test_window_with_a_step_says_at_once_that_it_fills_or_why_a_reading_is_unusable():
    async with Rig(fields({"last": 2, "step": 2, "of": PATH}), PAIR) as rig:
        await rig.send(1)
        assert "1 of 2 readings have arrived; the model is waiting" in rig.status.last_failure
        assert (await rig.send(2, None), rig.status.failed) == ([3], 1)


@pytest.mark.virtual_time
async def test_unusable_text_in_a_window_is_named_by_its_path():
    async with Rig(fields({"last": 1, "of": [PATH, "sensor/pi/s/y"]}), PAIR) as rig:
        rig.deliver(measurement("pi", "s", x=1, y="loud"))
        assert await rig.results() == [] and "sensor/pi/s/y" in rig.status.last_failure


@pytest.mark.virtual_time
async def test_missed_time_steps_repeat_the_last_value_that_came():
    async with Rig(fields({"last": 3, "every_s": 1, "of": PATH}), model((1, 3))) as rig:
        await rig.send(1, 20)
        await asyncio.sleep(2)
        assert await rig.send(300) == [1 + 20 + 300]


@pytest.mark.virtual_time
async def test_row_has_the_values_of_all_paths_also_behind_an_array():
    async with Rig(fields({"last": 1, "of": [PATH, "sensor/pi/s/y"]}), model((1, 3))) as rig:
        rig.deliver(measurement("pi", "s", x=[1, 20], y=300))
        assert await rig.results() == [321]


def add(window, value, at_s=1, name="sensor/pi/s"):
    """Give a window a reading, and return whether the model is to run."""
    return window.add_message(name, json.dumps({"x": value}).encode(), at_s * S)


def test_window_runs_the_model_only_for_readings_of_its_own_kind_and_topic():
    path = parse_path(PATH)
    last, signal = LastReadings("x", [path], 1), SampleWindow("x", path, 1, 1)
    for window in last, signal:
        assert (add(window, 1, name="sensor/pi/other"), window.sample(None, S)) == (False, False)
        assert add(window, 1)
    assert not add(ResampledReadings("x", [path], 1, every_ns=S), 1)


def test_full_window_runs_the_model_once_for_each_step():
    window = LastReadings("x", [parse_path(PATH)], 2, step=3)
    assert [number for number in range(1, 10) if add(window, number)] == [1, 2, 5, 8]


def test_resampled_window_says_at_once_why_it_takes_no_value():
    window = ResampledReadings("x", [parse_path(PATH)], 1, step=5, every_ns=S)
    world = World(SITE, "pi")
    runs = []
    for at_s, value in enumerate([1, 2, None], 1):
        world.apply(measurement("pi", "s", at_s, x=value), at_s * S)
        runs.append(window.sample(world.snapshot(), at_s * S))
    assert runs == [True, False, True]


@pytest.mark.parametrize(
    ("values", "names", "texts"),
    [(["a", "b"], (), ["a", "b"]), ([[True], [False]], ("off", "on"), ["on", "off"])],
)
def test_window_of_texts_holds_python_strings_also_for_named_booleans(values, names, texts):
    window = LastReadings("x", [parse_path(PATH)], 2, names=names)
    for value in values:
        add(window, value)
    given = window.values(TensorInfo((1, 2), "str"), alone=True)
    assert (given.dtype, given.tolist()) == (object, [texts])


def test_window_repeatedly_emptied_by_pauses_reports_the_pause_limit():
    window = LastReadings("x", [parse_path(PATH)], 5)
    for at_s in 1, 2, 3, 101, 102, 103, 201:
        add(window, 1, at_s)
    with pytest.raises(InputRefused, match=r"never fills.* pauses of more than 10000 ms"):
        window.values(None, alone=True)
