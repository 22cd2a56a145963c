"""What rules do with readings that return after a restart, and with deleted ones."""

import asyncio
import json

import pytest

from flockmq.features.rules.state_file import FILE
from flockmq.features.rules.state_file import PAUSE_S as SAVED_S
from flockmq.testing import LocalFleet
from tests.agent.fleet.disks import quiet

pytestmark = [pytest.mark.virtual_time, pytest.mark.slow]

READING = "flock/v1/home/sensor/{}/air"
ALERT = "flock/v1/home/alert/gas/{}/air"
HIGH, SILENT = {"above": 10_000}, {"silent_s": 30}
ALARM_S = 35
"""By then, either rule has acted on a high reading."""


class Site:
    """A gateway with a rule, the sensor's device, and a node that records the fan's commands."""

    def __init__(self, fleet, origin):
        self.fleet, self.origin, self.fan = fleet, origin, []
        self.alert_topic = ALERT.format(origin)

    async def add_rule(self, condition, device="gateway"):
        fan = {"topic": "fan", "on": "ON", "off": "OFF"}
        rule = {"name": "gas", "when": "sensor/+/+/ppm", "publish": [fan], **condition}
        await self.fleet.add_device({"device": device, "rule": [rule]})

    async def record(self, node):
        async for message in node.messages("fan"):
            self.fan.append(message.payload.decode())

    async def sense(self, ppm, wait_s=15):
        payload = b"" if ppm is None else {"ppm": ppm}
        await self.fleet.device(self.origin).publish(READING.format(self.origin), payload)
        await asyncio.sleep(wait_s)

    async def delete_alert(self):
        await self.fleet["desk"].publish(self.alert_topic, b"", retain=True)

    async def restart(self, device="gateway"):
        await self.fleet.restart(device)
        await quiet()

    @property
    def alert(self):
        payload = self.fleet["desk"].retained_value(self.alert_topic)
        return json.loads(payload)["state"] if payload else None


@pytest.fixture
async def site(request):
    async with LocalFleet("desk") as fleet:
        made = Site(fleet, getattr(request, "param", "gateway"))
        if made.origin != "gateway":
            await fleet.add_device({"device": made.origin})
        fleet.run("desk", made.record)
        yield made


@pytest.mark.long
@pytest.mark.parametrize(
    ("site", "condition"),
    [("gateway", HIGH), ("gateway", SILENT), ("cellar", HIGH)],
    indirect=["site"],
)
async def test_restored_reading_does_not_raise_a_deleted_alert_again(site, condition):
    await site.add_rule(condition)
    await site.sense(12_000, wait_s=ALARM_S)
    await site.sense(12_001, wait_s=ALARM_S)  # with a limit, no reason to write rules.json
    await site.restart()
    before = list(site.fan)
    await site.delete_alert()
    await asyncio.sleep(ALARM_S)
    assert (before[-1], site.fan, site.alert) == ("ON", before, None)
    await site.sense(12_002, wait_s=ALARM_S)
    assert site.fan == [*before, "ON"], "a new reading counts"


async def test_dismissed_reading_stays_so_when_the_deletion_is_forgotten(site, monkeypatch):
    await site.add_rule(HIGH)
    await site.sense(12_000)
    await site.restart()
    await site.delete_alert()
    await asyncio.sleep(2 * SAVED_S)
    monkeypatch.setattr("flockmq_agent.world.reducer.World.deleted_clock", lambda *_: None)
    await site.restart()
    assert (site.fan, site.alert) == (["ON"], None)


async def test_alert_that_was_deleted_while_the_rule_was_away_stays_deleted(site):
    await site.add_rule(HIGH)
    await site.sense(12_000)
    await site.fleet.kill("gateway")
    (site.fleet._state("gateway") / FILE).unlink()
    await site.delete_alert()
    await site.restart()
    assert (site.fan, site.alert) == (["ON"], None)


async def test_restored_reading_is_not_silent_for_the_time_that_the_rule_was_off(site):
    await site.add_rule(SILENT)
    await site.sense(400)
    await site.fleet.kill("gateway")
    await asyncio.sleep(65)
    await site.restart()
    assert site.fan == []
    await asyncio.sleep(30)
    assert site.fan == ["ON"]


@pytest.mark.long
@pytest.mark.parametrize("site", ["cellar"], indirect=True)
async def test_restored_reading_does_not_end_the_silence_that_a_standby_has_reported(site):
    await site.add_rule(SILENT)
    await site.add_rule(SILENT, "standby")
    await site.sense(400)
    await site.fleet.kill("gateway")
    await asyncio.sleep(ALARM_S)
    await site.restart()
    assert site.fan == ["ON"]


@pytest.mark.long_cases
@pytest.mark.parametrize(("condition", "restarts"), [(HIGH, False), (HIGH, True), (SILENT, False)])
async def test_deleted_reading_ends_its_alert(site, condition, restarts):
    await site.add_rule(condition)
    await site.sense(12_000, wait_s=ALARM_S)
    if restarts:
        await site.restart()
    await site.sense(None, wait_s=2)
    assert (site.fan, site.alert) == (["ON", "OFF"], None)
    await site.restart()
    await asyncio.sleep(ALARM_S)
    assert (site.fan, site.alert) == (["ON", "OFF"], None)
    assert site.fleet.device("gateway").report()["rules"]["gas"]["values"] == 0


async def test_deleted_reading_does_not_fall_silent(site):
    await site.add_rule(SILENT)
    await site.fleet.device(site.origin).publish(f"{READING.format(site.origin)}-2", {"lux": 1})
    await site.sense(400)
    await site.sense(None, wait_s=ALARM_S)
    assert (site.fan, site.alert) == ([], None)


@pytest.mark.parametrize("site", ["cellar"], indirect=True)
async def test_reading_that_was_deleted_while_the_rule_was_away_ends_its_alert(site):
    await site.add_rule(HIGH)
    await site.sense(12_000)
    await site.fleet.kill("gateway")
    await site.sense(None)
    await site.restart()
    assert (site.fan, site.alert) == (["ON", "OFF"], None)
