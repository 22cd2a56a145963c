"""The status says when a function leaves out a reading, and its remedies work."""

import asyncio

import pytest

from flockmq.testing import LocalFleet

pytestmark = [pytest.mark.virtual_time, pytest.mark.slow]

RULE = {"name": "load", "when": "sum(sensor/+/+/watts)", "above": 1_000}


def meter(name, every_s):
    async def program(device):
        while True:
            await device.publish(f"flock/v1/home/sensor/b/{name}", {"watts": 60})
            await asyncio.sleep(every_s)

    return program


def warnings(device):
    found = (each for each in device.report()["problems"] if "left out" in each["what"])
    return [f"{each['why']}; {each['do']}" for each in found]


@pytest.mark.long_cases
@pytest.mark.parametrize("age_ms", [10_000, 20_000])
async def test_slow_meter_is_named_without_a_break_until_the_limit_is_raised(age_ms):
    async with LocalFleet() as fleet:
        a = await fleet.add_device({"device": "a", "rule": [RULE | {"state_age_max_ms": age_ms}]})
        await fleet.add_device({"device": "b"})
        fleet.run("b", meter("Oven", 16))
        fleet.run("b", meter("boiler", 2))
        await asyncio.sleep(15)
        for _ in range(10):
            await asyncio.sleep(3)
            named = [
                "ms: b/Oven; raise state_age_max_ms in the rule load" in each
                for each in warnings(a)
            ]
            assert named == ([True] if age_ms < 16_000 else [])


@pytest.mark.long_cases
@pytest.mark.parametrize("end", ["deleted", "lost", "fresh"])
async def test_warning_ends(end):
    async with LocalFleet() as fleet:
        a = await fleet.add_device({"device": "a", "rule": [RULE]})
        b = await fleet.add_device({"device": "b"})
        fleet.run("b", meter("Oven", 1_000))
        await asyncio.sleep(15)
        assert warnings(a)
        if end == "deleted":
            await b.publish("flock/v1/home/sensor/b/Oven", b"")
        elif end == "lost":
            await fleet.kill("b")
        else:
            fleet.run("b", meter("Oven", 2))
        await asyncio.sleep(32 if end == "fresh" else 6)
        assert not warnings(a)
