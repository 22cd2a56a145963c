"""A failed measurement never enters a model, and no signal is joined across it."""

import pytest
from msgspec.structs import replace

from tests.agent.inference.local.rig import Rig, fields, model

pytestmark = pytest.mark.virtual_time


@pytest.mark.parametrize("failure", [b'{"x": NaN}', b'{"x": NaN, "stamp": 1}'])
@pytest.mark.parametrize(
    ("source", "width", "results"),
    [("sensor/pi/s/x", 1, [10, 100]), ({"samples": 2, "of": "sensor/pi/s/x"}, 2, [110])],
)
async def test_model_continues_with_the_next_good_readings(source, width, results, failure):
    async with Rig(fields(source), model((1, width))) as rig:
        await rig.send(1)
        rig.deliver(replace(rig.reading(0), payload=failure))
        assert await rig.results() == []
        assert await rig.send(10) + await rig.send(100) == results
