"""What rules know after a restart of their device."""

import asyncio
import json

import pytest
from msgspec.structs import replace

from flockmq.features.rules.state_file import FILE, VALUES_MAX, RuleStateFile, SavedRuleValue
from tests.agent.world.world_inputs import S, status
from tests.features.rules.fleets import RuleFleet, gas

SILENT = {"above": None, "until": None, "silent_s": 30}
OPEN = {"above": None, "until": None, "equals": "open"}


def test_sensor_that_died_while_the_device_was_off_is_silent():
    fleet = RuleFleet("a", rules=[gas(**SILENT)])
    fleet.measure(1, device="a")
    fleet.run(5)
    fleet.restart("a", off_s=3_600)
    fleet.run(29)
    assert not fleet.commands, "it may have sent a value while the device was off"
    fleet.run(2)
    assert fleet.payloads() == ["ON"]
    fleet.restart("a", off_s=5)
    fleet.run(60)
    assert fleet.payloads() == ["ON"], "its silence neither ends nor begins again"
    fleet.measure(1, device="a")
    fleet.run(1)
    assert fleet.payloads() == ["ON", "OFF"]


def test_silence_is_noticed_although_the_device_restarts_more_often():
    fleet = RuleFleet("a", rules=[gas(**SILENT)])
    fleet.measure(1, device="a")
    for _ in range(4):
        fleet.run(20)
        fleet.restart("a", off_s=5)
    fleet.run(11)
    assert fleet.payloads() == ["ON"]


@pytest.mark.slow
def test_sensor_that_reports_seldom_is_not_silent_because_of_a_restart():
    """Its value came while the device was off."""
    fleet = RuleFleet("a", rules=[gas(**SILENT)])
    for _ in range(5):
        fleet.measure(1, device="a")
        fleet.run(27)
        fleet.restart("a", off_s=4)
        fleet.run(23)
    assert not fleet.commands


@pytest.mark.slow
def test_door_that_stays_open_over_a_restart():
    fleet = RuleFleet("a", rules=[gas(**OPEN, for_s=3_600)])
    fleet.measure("open", device="a")
    fleet.run(600)
    fleet.measure("shut", device="a")
    fleet.run(1)
    fleet.measure("open", device="a")
    fleet.run(600)
    fleet.restart("a", off_s=2_400)
    fleet.run(590)
    assert not fleet.commands
    fleet.run(20)
    assert fleet.payloads() == ["ON"], "an hour after it was opened"


def test_door_that_was_opened_after_the_last_alert():
    fleet = RuleFleet("a", rules=[gas(**OPEN, for_s=60)])
    for state, seconds in (("open", 70), ("shut", 1), ("open", 30)):
        fleet.measure(state, device="a")
        fleet.run(seconds)
    assert fleet.payloads() == ["ON", "OFF"]
    fleet.restart("a", off_s=5)
    fleet.run(40)
    assert fleet.payloads() == ["ON", "OFF", "ON"]


@pytest.mark.slow
def test_alert_without_a_value_is_named():
    fleet = RuleFleet("a")
    fleet.measure(20_000, device="a")
    fleet.run(100)
    assert not fleet.decisions["a"].problem("gas")
    fleet.boot("a")  # without its memory, as after an upgrade
    fleet.run(65)
    problem = "the alert for a/air is on, but no value has arrived since the device started"
    assert fleet.decisions["a"].problem("gas") == problem
    fleet.measure(20_000, device="a")
    fleet.run(1)
    assert not fleet.decisions["a"].problem("gas")


def test_sensor_that_was_taken_away_is_forgotten_with_its_alert():
    fleet = RuleFleet("a", rules=[gas(**SILENT)])
    fleet.measure(1, device="a")
    fleet.run(35)
    fleet.restart("a", off_s=5)
    fleet.run(1)
    fleet.tell(replace(fleet.alerts[0], payload=b""))
    fleet.run(70)
    assert fleet.payloads() == ["ON"]
    assert fleet.decisions["a"].counted("gas") == (0, 0)


def test_pause_lasts_over_a_restart():
    fleet = RuleFleet("a", rules=[gas(pause_s=100)])
    for value in (20_000, 0):
        fleet.measure(value, device="a")
        fleet.run(1)
    del fleet.alerts[0]  # only the newest is retained
    fleet.restart("a", off_s=50)
    fleet.run(1)
    fleet.measure(20_000, device="a")
    fleet.run(45)
    assert fleet.payloads() == ["ON", "OFF"]
    fleet.run(5)
    assert fleet.payloads() == ["ON", "OFF", "ON"]


def test_values_of_removed_devices_and_changed_rules_are_forgotten():
    fleet = RuleFleet("a", rules=[gas(**SILENT)])
    fleet.tell(status("pump"))
    fleet.measure(1)
    fleet.measure(1, device="a")
    fleet.run(1)
    fleet.restart("a", off_s=5)  # pump was removed meanwhile
    fleet.run(40)
    assert [device for _, device, *_ in fleet.states()] == ["a"]
    fleet.rules = [gas(**SILENT, when="sensor/+/+/celsius")]
    fleet.restart("a", off_s=5)
    fleet.run(1)
    assert fleet.decisions["a"].counted("gas") == (0, 1)


def known(**changes):
    return SavedRuleValue(
        **{"rule": "gas", "when": "x", "device": "a", "name": "air", "value": 1, "holds": None}
        | {"since_s": 1, "heard_s": 2, "deaf_s": 0}
        | changes
    )


@pytest.mark.virtual_time
async def test_file_is_limited_and_keeps_what_came_last(tmp_path, monkeypatch):
    monkeypatch.setattr("flockmq_agent.core.downtime.machine_boot", str)  # as after each reboot
    values = [known(heard_s=number) for number in range(VALUES_MAX + 5)]
    memory = RuleStateFile(tmp_path)
    assert memory.is_due(0, has_changed=True)
    await memory.write(values[::-1], 1_000 << 16)
    assert not memory.is_due(0, has_changed=True)
    found, off_ns = RuleStateFile(tmp_path).restore(3_000 << 16)
    assert found == values[:VALUES_MAX]
    assert off_ns == 2 * S
    _, off_ns = RuleStateFile(tmp_path).restore(500 << 16)
    assert off_ns == 0, "the clock was set back"


@pytest.mark.virtual_time
async def test_step_of_the_clock_is_no_time_that_has_passed(tmp_path):
    memory = RuleStateFile(tmp_path)
    await memory.write([known()], 1_000 << 16)
    await asyncio.sleep(20)
    assert not memory.is_due(21_000 << 16, has_changed=False)
    assert memory.is_due(3_600_000 << 16, has_changed=False), "for the next boot"
    assert RuleStateFile(tmp_path).restore(3_600_000 << 16)[1] == 20 * S


@pytest.mark.parametrize("content", [b"", b"{", b"[]", json.dumps({"at_ms": 1}).encode()])
def test_damaged_file_is_kept(content, tmp_path):
    (tmp_path / FILE).write_bytes(content)
    assert RuleStateFile(tmp_path).restore(0)[0] == []
    assert (tmp_path / f"{FILE}.damaged-1").read_bytes() == content
