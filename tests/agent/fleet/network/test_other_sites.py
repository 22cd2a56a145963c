"""Messages for another site are reported, and nothing of a device's former site counts at its new one."""

import asyncio

import pytest

from flockmq import Device
from flockmq.testing import LocalFleet, until
from flockmq_agent.core.problems.problem_list import RECENT_S

pytestmark = pytest.mark.virtual_time
IGNORED = "messages for the site swarm are ignored, since this device's site is home"


def site_problems(device):
    found = device.report()["problems"]
    return [(each["device"], each["what"], each["why"]) for each in found if "site" in each["kind"]]


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize("has_gateway", [False, True])
@pytest.mark.parametrize("topic", ["sensor/r1/pose", "sensor/r1/cpu_temp", "table/cells/a"])
async def test_status_names_both_sites_of_a_clients_message(topic, has_gateway):
    async with LocalFleet("gate") as fleet:
        r1, r2 = [await fleet.add_device({"device": name}) for name in ("r1", "r2")]
        if has_gateway:
            await fleet["gate"].publish("flock/v1/home/wanted/gate", '{"joins":true}', retain=True)
            await until(lambda: r1.node.site_filter.gateways, "the site filter")
        await asyncio.sleep(3)
        await r1.publish(f"flock/v1/swarm/{topic}", {"x_m": 1})
        await asyncio.sleep(7)
        expected = [("r1", IGNORED, f"a client has published on flock/v1/swarm/{topic}")]
        assert site_problems(r1) == site_problems(r2) == expected


@pytest.mark.long
async def test_status_names_a_linked_device_of_another_site_until_it_is_gone():
    async with LocalFleet() as fleet:
        r1 = await fleet.add_device({"device": "r1"})
        await fleet.add_device({"device": "r2", "site": "swarm"})
        await asyncio.sleep(3)
        assert site_problems(r1) == [("r1", IGNORED, "they come from r2")]
        await fleet.kill("r2")
        await asyncio.sleep(RECENT_S + 2)
        assert site_problems(r1) == []


async def test_nothing_of_the_former_site_counts(tmp_path):
    def at(site):
        rule = {"name": "hot", "when": "sensor/r1/motor/temp", "above": 50}
        config = {"device": "r1", "state": str(tmp_path), "broker": {"port": 0}, "rule": [rule]}
        return Device(config | {"site": site})

    addition = "local/flockmq/count/rocks/add", {"amount": 1, "id": "first"}
    async with at("home") as r1:
        await r1.publish(*addition, qos=1)
        await r1.add_to_count("rocks", 5)
        await r1.add_to_set("tasks", "survey")
        await r1.put_record("cells", "a")
        await r1.report_obstacle("granite", "rock", 1, 2)
        await r1.publish("flock/v1/home/sensor/r1/motor", {"temp": 80})
        await until(lambda: r1.world.snapshot().alerts, "the alert")
    for _ in range(2):
        async with at("swarm") as r1:
            await r1.publish(*addition, qos=1)
            await asyncio.sleep(5)
            world = r1.world.snapshot()
            assert world.counts == {"rocks": 1}
            left = world.sets, world.tables, world.obstacles, world.all_readings, world.alerts
            assert not any(left)
            assert site_problems(r1) == []
