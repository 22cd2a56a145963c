"""A reading such as `Temp_1` has that name wherever one such as `temp` would."""

import asyncio
import json
import time

import pytest

from flockmq.features.history.part import HistoryPart
from flockmq_agent.core.interfaces.sensor import Observation
from flockmq_agent.sensors.part import SensorsPart
from tests.agent.operations.swarm import merged, swarm

pytestmark = pytest.mark.virtual_time

TOPIC = "flock/v1/home/sensor/a/Tür_1"


@pytest.mark.slow
@pytest.mark.parametrize("retain", [False, True])
@pytest.mark.parametrize("payload", [b'{"open": true}', b"{}"])
async def test_new_subscriber_gets_the_newest_reading_once(payload, retain):
    async with swarm("a", "b") as fleet:
        await fleet.device("a").publish(TOPIC, payload, retain=retain)
        await asyncio.sleep(1)
        assert [each[:2] for each in fleet.device("b").node.ingress.retained_matching(TOPIC)] == [
            (TOPIC, payload)
        ]
        await fleet.device("a").publish(TOPIC, b"", retain=retain)
        await asyncio.sleep(1)
        assert not list(fleet.device("b").node.ingress.retained_matching(TOPIC))


@pytest.mark.slow
@pytest.mark.parametrize("when", ["sensor/a/Tür_1/n", "max(sensor/+/+/n)"])
async def test_deletion_ends_the_alert_of_a_reading_that_a_power_cut_has_lost(when):
    publish = [{"topic": "fan", "on": "ON", "off": "OFF", "retain": True}]
    async with swarm(
        "a", rule=[{"name": "r", "when": when, "above": 1, "publish": publish}]
    ) as fleet:
        for _ in range(30):
            await fleet.device("a").publish(TOPIC, {"n": 5})
            await asyncio.sleep(1)
        await fleet.restart("a")
        await asyncio.sleep(15)
        device = fleet.device("a")
        assert (device.node.retained_value("fan"), dict(device.readings)) == (b"ON", {})
        await device.publish(TOPIC, b"")
        await asyncio.sleep(1)
        assert device.node.retained_value("fan") == b"OFF"


async def test_history_and_hourly_counts_take_the_reading():
    hourly = [{"name": "cows", "count": "sensor/{device}/Tür_1/passed"}]
    async with swarm("a", history={}, hourly=hourly) as fleet:
        device = fleet.device("a")
        await device.publish(TOPIC, {"passed": 3})
        await asyncio.sleep(1)
        assert device.report()["hourly"]["values"] == {"cows": ""}
        assert "sensor/a/Tür_1/passed" in device._parts.require(HistoryPart).recorder.paths()


class Door:
    ttl_ms = 1_000

    async def observations(self):
        yield Observation(
            time.monotonic_ns(), {"open": True}, name="Tu\u0308r_1", counts=(("Kühe", 2),)
        )
        await asyncio.Event().wait()


def door(*_):
    return Door()


@pytest.mark.slow
async def test_python_sensor_may_type_the_names_of_readings_and_counters():
    async with swarm("a", sensor={"factory": f"{__name__}:door"}) as fleet:
        other = await fleet.add_device({"device": "b"})
        await asyncio.sleep(10)
        assert not list(fleet.device("a")._parts.require(SensorsPart).problems())
        assert other.readings["a", "Tür_1"] == {"open": True}
        assert await merged(fleet, "b", "count/Kühe") == 2


@pytest.mark.slow_cases
@pytest.mark.parametrize(
    ("when", "name"),
    [("sensor/+/Tür_1/n", "Tür_1"), ("count/Kühe", "Kühe"), ("set/Vet_1/size", "Vet_1")],
)
async def test_alert_has_the_name_in_its_commands_and_in_the_status(when, name):
    publish = [{"topic": "lamp", "on": "{name}", "retain": True}]
    async with swarm(
        "a", rule=[{"name": "r", "when": when, "below": 1, "publish": publish}]
    ) as fleet:
        device = fleet.device("a")
        await asyncio.sleep(5)
        await device.publish(TOPIC, {"n": 0})
        await asyncio.sleep(10)
        assert device.node.retained_value("lamp") == name.encode()
        (alert,) = [each for each in device.report()["problems"] if each["kind"] == "alert"]
        assert alert["what"].startswith(f"r: {name} ")


@pytest.mark.slow
async def test_command_may_require_the_reading():
    command = {
        "topic": "motor", "input": "floor/map/zones.z.at_least", "curve": [[0, 1], [1, 0.5]], "fallback": 0,
        "requires": ["{device}/Tür_1"],
    }  # fmt: skip
    floor = {"zones": {"z": [[0, 0], [1, 0], [1, 1]]}}
    async with swarm("a", command=[command], floor=floor) as fleet:
        device = fleet.device("a")
        await asyncio.sleep(20)
        assert "from a/Tür_1" in json.dumps(device.report(), ensure_ascii=False)
        for _ in range(200):
            await device.publish(TOPIC, {"open": True})
            await asyncio.sleep(0.1)
        assert "from a/Tür_1" not in json.dumps(device.report()["problems"], ensure_ascii=False)
