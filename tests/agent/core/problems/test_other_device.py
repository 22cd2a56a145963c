"""What is wrong at one device is known at the others, with its reason."""

import pytest

from flockmq.device import Device
from flockmq_agent.core.config.device_config import (
    BrokerConfig,
    Config,
    NeighbourConfig,
    SensorConfig,
)
from tests.support.waiting import until

EYE = "tests.agent.device.several_sensors:Eye"


@pytest.mark.slow
async def test_reason_travels_to_other_devices(tmp_path, monkeypatch):
    monkeypatch.setattr("flockmq_agent.fleet.telemetry.part.SLOW_S", 0)

    def config(name, **more):
        return Config(device=name, state=str(tmp_path / name), broker=BrokerConfig(port=0), **more)

    blind = SensorConfig(factory=EYE, name="door", options={"fails": True})
    async with Device(config("b", sensor=(blind,))) as b:
        to_b = NeighbourConfig(name="b", host="127.0.0.1", port=b.node.port)
        async with Device(config("a", neighbour=(to_b,))) as a:
            await until(
                lambda: (
                    [
                        each["device"]
                        for each in a.report()["problems"]
                        if each["why"] == "the lens is dirty; clean it"
                    ]
                    == ["b"]
                ),
                "the reason of b",
            )
