"""The examples of sensors.md and hourly-counts.md in docs/features work."""

import asyncio
import json
import re
import sys
from types import ModuleType

import aiomqtt
import msgspec
import pytest

from flockmq.device import Device
from flockmq_agent.core.config.device_config import BrokerConfig, load
from flockmq_broker.optional.bridge.election import announcements
from tests.broker.optional.bridge.brokers import foreign, needs_mosquitto
from tests.project.docs.pages import blocks
from tests.support.paths import ROOT
from tests.support.waiting import DEADLINE_S, until

PAGE = (ROOT / "docs/features/sensors.md").read_text()
MQTT, OWN = re.findall(r"```toml\n(.*?)```", PAGE, re.DOTALL)
HOURLY = blocks("docs/features/hourly-counts.md")[0].text
CODE = re.compile(r"`([^`]+)`")


async def published_and_read(path, published):
    """Publish payloads at the device of a device.toml; return its readings by name."""

    config = msgspec.structs.replace(load(path), broker=BrokerConfig(port=0))
    async with (
        Device(config) as device,
        aiomqtt.Client("127.0.0.1", device.node.port, timeout=DEADLINE_S) as client,
    ):
        for topic, payload in published:
            await client.publish(topic, payload)
        world = device.world.snapshot
        await until(lambda: len(world().all_readings) == len(published), "all readings")
        return {name: dict(heard.message) for (_, name), heard in world().all_readings.items()}


async def test_sensor_of_the_page_gives_its_reading(tmp_path, monkeypatch):
    (code,) = re.findall(r"```python\n(.*?)```", PAGE, re.DOTALL)
    module = ModuleType("my_sensor")
    exec(code, module.__dict__)
    monkeypatch.setitem(sys.modules, "my_sensor", module)
    path = tmp_path / "device.toml"
    path.write_text(OWN + "[broker]\nport = 0\n")
    async with Device(load(path)) as device:
        await until(lambda: ("gateway", "load") in device.readings, "the reading")
        assert device.readings["gateway", "load"]["last_minute"] >= 0


async def test_each_payload_of_the_page_gives_its_reading(tmp_path):
    path = tmp_path / "device.toml"
    path.write_text(MQTT)
    table = PAGE.partition("| from | published |")[2].partition("\n\n")[0]
    rows = [CODE.findall(line) for line in table.splitlines()[2:]]
    assert len(rows) == 4
    found = await published_and_read(path, [(topic, payload) for topic, payload, *_ in rows])
    assert found == {name: json.loads(values) for *_, name, values in rows}


@pytest.mark.slow
@needs_mosquitto
async def test_hourly_counts_cross_the_bridge_and_readings_stay_inside(tmp_path, monkeypatch):
    monkeypatch.setattr(announcements, "LISTEN_MS", 300)
    monkeypatch.setattr("flockmq.features.hourly_counts.part.HOUR_MS", 1_000)

    async with foreign("mosquitto", tmp_path) as broker:
        path = tmp_path / "device.toml"
        text, found = re.subn('host = ".*"', f'host = "127.0.0.1"\nport = {broker.port}', HOURLY)
        assert found == 1
        path.write_text(text + "[broker]\nport = 0\n")
        async with (
            Device(load(path)) as device,
            aiomqtt.Client("127.0.0.1", broker.port, timeout=DEADLINE_S) as outside,
            aiomqtt.Client("127.0.0.1", device.node.port, timeout=DEADLINE_S) as inside,
        ):
            await outside.subscribe("#")
            messages = []
            async with asyncio.timeout(DEADLINE_S):
                async for message in outside.messages:
                    messages.append(str(message.topic))
                    if json.loads(message.payload)["count"] > 500:
                        break
                    crossed = 1_000 * len(messages)
                    await inside.publish(
                        "flock/v1/home/sensor/shop/door",
                        json.dumps({"lines": {"entry": {"in": crossed, "out": 0}}}),
                    )
    assert set(messages) == {"flock/v1/home/hourly/shop/visitors"}
