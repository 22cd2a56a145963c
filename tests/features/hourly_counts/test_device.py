"""Who sees the hourly counts of a whole device, and when they go."""

import asyncio

import msgspec
import pytest

from flockmq.device import Device
from flockmq.features.history.part import HistoryPart
from flockmq.features.http.page.readings import ReadingsQuery, find_readings
from flockmq_agent.core.config.device_config import (
    BrokerConfig,
    Config,
    HistoryConfig,
    HomeAssistantConfig,
)
from flockmq_agent.core.optional_names.hourly import HourlyConfig
from tests.features.home_assistant.home_assistant import HomeAssistant
from tests.support.program import output_of
from tests.support.waiting import until

TOPIC = "flock/v1/home/hourly/shop/visitors"
PATH = "hourly/shop/visitors/count"


@pytest.fixture(autouse=True)
def quick(monkeypatch):
    monkeypatch.setattr("flockmq.features.hourly_counts.part.HOUR_MS", 1_000)
    monkeypatch.setattr("flockmq_agent.fleet.telemetry.part.SLOW_S", 0.1)
    monkeypatch.setattr("flockmq.features.home_assistant.part.INTERVAL_S", 0.02)


@pytest.mark.slow
async def test_counts_are_shown_until_device_toml_no_longer_names_them(tmp_path):
    config = Config(
        device="shop",
        state=str(tmp_path / "state"),
        broker=BrokerConfig(port=0),
        history=HistoryConfig(),
        home_assistant=HomeAssistantConfig(),
        hourly=(HourlyConfig(name="visitors", count="sensor/+/door/passed"),),
    )

    shown = HomeAssistant()
    async with Device(config) as device, shown.connected(device.node.port):
        entity = "flockmq_home_shop_hourly_visitors"
        await until(lambda: shown.state(entity) not in {None, "unknown"}, "the count")
        world = device.world.snapshot()
        rows = (await find_readings(world, ReadingsQuery(find=PATH), 0))["rows"]
        assert [path for path, *_ in rows] == [PATH]
        text = await asyncio.to_thread(output_of, "status", "--world", "-p", device.node.port)
        assert "hourly visitors of shop: " in text
        text = await asyncio.to_thread(output_of, "status", "-p", device.node.port)
        assert "hourly visitors: there is no value at sensor/+/door/passed yet" in text
        recorder = device._parts.require(HistoryPart).recorder
    assert PATH in recorder._paths
    async with Device(msgspec.structs.replace(config, hourly=())) as device:
        await until(lambda: not device.node.retained_value(TOPIC), "the deletion")
        await until(lambda: not device.world.snapshot().hourly, "the same in the world")
