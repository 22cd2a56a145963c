"""What a device passes on to its history."""

import pytest

from flockmq.device import Device
from flockmq.features.history.part import HistoryPart
from flockmq_agent.core.config.device_config import BrokerConfig, Config, HistoryConfig


@pytest.mark.virtual_time
async def test_peak_among_readings_that_arrive_together_is_recorded(tmp_path):
    config = Config(
        device="a", state=str(tmp_path), broker=BrokerConfig(port=0), history=HistoryConfig()
    )

    async def story():
        async with Device(config) as device:
            topic = f"flock/v1/{config.site}/sensor/a/gas"
            for ppm in (10, 9_000, 10):
                device.node.publish_nowait(topic, b'{"ppm": %d}' % ppm)
            await device.node.committed()
            recorder = device._parts.require(HistoryPart).recorder
            recorder._end_minute()
            [minute] = recorder._unwritten
            return minute.values["sensor/a/gas/ppm"]

    assert tuple(await story()) == (10, 9_020 / 3, 9_000)
