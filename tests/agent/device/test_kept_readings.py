"""Readings of a sensor with `keep` get through an outage, and are no news afterwards."""

import asyncio

import pytest

from flockmq.testing import LocalFleet, until
from flockmq_agent.contract.errors import ConfigError
from flockmq_agent.core.config.device_config import load
from flockmq_broker.storage.delivery_log.losses import CursorKind
from tests.broker.node.fleet import Listener

FACTORY = "tests.agent.device.several_sensors:Meter"
TOPIC = "flock/v1/home/sensor/barn/meter"


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize("keep", [None, "7d"])
@pytest.mark.virtual_time
async def test_only_kept_readings_arrive_after_a_cut_and_the_world_takes_no_old_one(keep):
    async with LocalFleet() as fleet:
        gateway = await fleet.add_device({"device": "gateway", "site": "home"})
        at_gateway = Listener(gateway.node)
        sensor = {"factory": FACTORY, "name": "meter", "keep": keep}
        barn = await fleet.add_device({"device": "barn", "site": "home", "sensor": [sensor]})
        made = Listener(barn.node)
        await until(lambda: at_gateway.payloads(TOPIC), "a first reading")
        fleet.cut("barn")
        known = gateway.world.snapshot().all_readings["barn", "meter"]
        await asyncio.sleep(30)
        barn.stop_sensors()
        await asyncio.sleep(10)
        await fleet.heal()
        missing = set(made.payloads(TOPIC)) - set(at_gateway.payloads(TOPIC))
        assert len(missing) == 0 if keep else len(missing) >= 29
        assert gateway.world.snapshot().all_readings["barn", "meter"] == known
        for_gateways = barn.node.clients.log.cursors.get((CursorKind.PAST, "gateways"))
        assert for_gateways.waiting >= len(made.payloads(TOPIC)) if keep else not for_gateways


def test_keep_that_is_no_duration_is_refused():
    with pytest.raises(ConfigError, match="`keep` of the sensor meter: 'long' is not a duration"):
        load({"device": "a", "sensor": [{"factory": FACTORY, "name": "meter", "keep": "long"}]})
