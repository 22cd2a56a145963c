"""The status reports a value that a model's input cannot hold."""

import pytest

from tests.agent.inference.local.rig import PATH, Rig, fields, model

pytestmark = pytest.mark.virtual_time


@pytest.mark.parametrize("source", [PATH, {"last": 1, "of": PATH}])
async def test_utm_coordinate_in_a_float32_input_is_reported(source):
    async with Rig(fields(source)) as rig:
        await rig.send(3948996.08)
        assert "3948996.08 as 3948996.0" in rig.problems["precision of inputs.x"].why


@pytest.mark.parametrize(
    ("value", "dtype"), [(101325.12, "float32"), (1.7e9 + 1, "float32"), (3948996.08, "float64")]
)
async def test_pressure_counters_and_float64_inputs_are_not(value, dtype):
    async with Rig(running=model(dtype=dtype)) as rig:
        await rig.send(value)
        assert "precision of inputs.x" not in rig.problems
