"""Windows and their outages, as the model and the status see them."""

import asyncio

import numpy as np
import pytest
from msgspec.structs import replace

from flockmq_agent.core.interfaces.backend import TensorInfo
from flockmq_agent.inference.local.outages import Outages
from flockmq_agent.inference.local.windows import reshape_window
from tests.agent.inference.local.rig import PATH, Rig, fields, model
from tests.agent.world.world_inputs import S, measurement

PAIR = model((1, 2))


@pytest.mark.parametrize(
    ("seconds", "found"),
    [
        ([0, 1, 2, 12, 13], {}),
        ([0, 1, 2, 13, 14, 15], {13: 1}),
        ([0, 60, 61, 62], {61: 2}),
        ([0, 60, 120, 240, 421], {421: 1}),
        ([0, 20, 80, 140], {}),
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
async def test_signal_begins_anew_after_what_is_no_flat_array(wrong):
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
        assert "1 of 2 readings are there; the model waits" in rig.status.last_failure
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
