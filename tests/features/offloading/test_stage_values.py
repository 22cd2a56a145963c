"""The values that a device adds to a model's last stage. Whole devices are in `test_stage_inputs.py`."""

import time

import pytest

from flockmq.features.offloading.serving.stage_inputs import StageInputs
from flockmq_agent.core.interfaces.backend import TensorInfo
from flockmq_agent.core.optional_names.offloading import ShareConfig
from flockmq_agent.world.reducer import World
from tests.agent.world.world_inputs import SITE, measurement

SHARE = ShareConfig(inputs={"queues": ["sensor/light/north/cars", "sensor/light/south/cars"]})
QUEUES = TensorInfo((1, 2), "float32", name="queues")


def test_stage_reads_the_topic_of_each_value_and_no_other():
    inputs = StageInputs(SHARE, World(SITE, "light"))
    topics = [f"flock/v1/{SITE}/sensor/light/{name}" for name in ("north", "south", "east")]
    assert [inputs.reads(topic) for topic in topics] == [True, True, False]


@pytest.mark.virtual_time
async def test_each_request_gets_the_present_values():
    world = World(SITE, "light")
    inputs = StageInputs(SHARE, world)
    for at, (north, south) in enumerate([(1, 2), (9, 3)]):
        readings = [
            measurement("light", "north", at, cars=north),
            measurement("light", "south", at, cars=south),
        ]
        world.apply_batch(readings, time.monotonic_ns())
        assert inputs.values([QUEUES])["queues"].tolist() == [[north, south]]
