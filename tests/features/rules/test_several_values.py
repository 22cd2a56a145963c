"""Rules that watch several values, some of which come and go."""

import pytest
from msgspec.structs import replace

from flockmq_agent.contract.limits import READINGS_PER_DEVICE_MAX
from flockmq_agent.core.config.tables.rules import CommandConfig
from tests.agent.world.world_inputs import measurement, status
from tests.features.rules.fleets import RuleFleet, gas

SILENT = {"above": None, "until": None, "silent_s": 30}


def pass_by(fleet, **fields):
    """Let as many phones pass as a device has readings."""
    fleet.now_ns += 1
    for number in range(READINGS_PER_DEVICE_MAX):
        fleet.tell(measurement("pump", f"phone-{fleet.now_ns}-{number}", **fields))
    fleet.run(1)


def test_fan_of_two_rooms_runs_until_both_are_fine():
    lamp = CommandConfig(topic="lamp/{name}", on="ON", off="OFF")
    note = CommandConfig(topic="note", off="{name} is fine")
    fleet = RuleFleet("a", rules=[gas(publish=(*gas().publish, lamp, note))])
    for value, name in ((20_000, "hall"), (20_000, "cellar"), (0, "hall")):
        fleet.commands.clear()
        fleet.measure(value, name=name)
        fleet.run(1)
    assert fleet.commands == [("a", "lamp/hall", "OFF"), ("a", "note", "hall is fine")]
    fleet.measure(0, name="cellar")
    fleet.run(1)
    assert fleet.commands[2] == ("a", "home/fan/set", "OFF")


def test_fan_stops_if_both_are_fine_at_once():
    fleet = RuleFleet("a")
    for value in (20_000, 0):
        fleet.measure(value, name="hall")
        fleet.measure(value, name="cellar")
        fleet.run(1)
    assert fleet.payloads() == ["ON", "ON", "OFF", "OFF"]


@pytest.mark.parametrize("condition", [SILENT, {"for_s": 30}])
def test_value_is_watched_although_phones_take_its_place(condition):
    fleet = RuleFleet("a", rules=[gas(**condition)])
    fleet.measure(20_000)
    fleet.run(1)
    pass_by(fleet, rssi=-70)
    assert fleet.worlds["a"].reading("pump", "air") is None
    fleet.run(30)
    assert fleet.payloads() == ["ON"]
    fleet.measure(1)
    fleet.run(1)
    assert fleet.payloads() == ["ON", "OFF"]


def test_value_without_a_place_goes_with_its_device():
    fleet = RuleFleet("a", rules=[gas(**SILENT)])
    up = fleet.tell(status("pump"))
    fleet.measure(1)
    fleet.run(1)
    pass_by(fleet, rssi=-70)
    fleet.tell(replace(up, payload=b"", rank=up.rank + 1))
    fleet.run(40)
    assert not fleet.commands


@pytest.mark.slow
def test_alerts_about_passing_phones_do_not_pile_up(monkeypatch):
    monkeypatch.setattr("flockmq.features.rules.value_feed.DISPLACED_MAX", 10)
    fleet = RuleFleet("a", rules=[gas(publish=())])
    for value in (20_000, 0):
        fleet.measure(value)
        fleet.run(1)
    for _ in range(3):
        pass_by(fleet, ppm=20_000)
    alerts = fleet.worlds["a"].snapshot().alerts
    assert len(alerts) == READINGS_PER_DEVICE_MAX + 10
    assert ("gas", "pump", "air") not in alerts


@pytest.mark.long
def test_more_alerts_than_the_world_has_room_for_are_published_once():
    fleet = RuleFleet("a", rules=[gas(pause_s=1)])
    for value, payload in ((20_000, "ON"), (20_000, None), (0, "OFF")):
        fleet.commands.clear()
        for number in range(1_000):
            fleet.measure(value, f"d-{number // 100}", f"n-{number % 100}")
        fleet.run(2)
        assert fleet.payloads() == ([payload] * 1_000 if payload else [])
