"""A lasting difference between devices is a problem that names its topics."""

import asyncio
import time

import pytest

from flockmq.testing import LocalFleet
from flockmq_agent.fleet.settings.part import SettingsPart
from flockmq_agent.world.summaries.agreement import AgreementCheck
from flockmq_broker.mesh.retained_map.retained_map import RetainedMap

pytestmark = [pytest.mark.virtual_time, pytest.mark.slow]

ZONES = {"zones": {"press": [[0, 0], [1, 0], [1, 1]]}}


def reasons(device):
    return {each["why"] for each in device.report()["problems"] if each["kind"] == "agreement"}


@pytest.mark.long
async def test_missing_zones_are_named_until_they_are_back():
    async with LocalFleet() as fleet:
        a = await fleet.add_device({"device": "a"})
        b = await fleet.add_device({"device": "b", "floor": ZONES})
        await asyncio.sleep(5)
        a.world.revocation.hide_influence({"b"})
        await asyncio.sleep(20)
        assert not reasons(b)
        await asyncio.sleep(100)
        assert reasons(a) == reasons(b) == {"they differ on flock/v1/home/floor/b/map"}
        await fleet.restart("a")
        await asyncio.sleep(20)
        assert not reasons(b)


async def test_retained_value_that_a_neighbour_does_not_take_is_named(monkeypatch):
    async with LocalFleet() as fleet:
        a, b = [await fleet.add_device({"device": name}) for name in "ab"]
        merge, refused = RetainedMap.merge, (b.node._mesh.retained, "orders/7")
        monkeypatch.setattr(
            RetainedMap, "merge", lambda *call: call[:2] != refused and merge(*call)
        )
        await a.publish("orders/7", "open", qos=1, retain=True)
        await asyncio.sleep(120)
        assert reasons(a) == reasons(b) == {"they differ on orders/7"}


@pytest.mark.long
async def test_devices_with_other_settings_in_force_do_not_agree():
    async with LocalFleet() as fleet:
        a, b = [await fleet.add_device({"device": name}) for name in "ab"]
        a._parts.require(SettingsPart).in_force = lambda: {"flock/v1/home/setting/speed": "1"}
        await asyncio.sleep(150)
        assert reasons(a) == reasons(b) == {"they differ on flock/v1/home/setting/speed"}
        for each, other in ((a, "b"), (b, "a")):
            assert AgreementCheck().update(each.world.snapshot(), time.monotonic_ns()) == {
                other: "differs"
            }
