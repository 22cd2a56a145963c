"""What becomes of an alert that is on while its rule is edited, renamed or removed."""

import pytest

from flockmq_agent.core.config.tables.rules import CommandConfig
from tests.agent.world.world_inputs import measurement, status
from tests.features.rules.fleets import RuleFleet, gas

NO_LIMIT = {"above": None, "until": None}
MAXIMUM = {"when": "max(sensor/+/+/ppm)"}
SILENCE = NO_LIMIT | {"silent_s": 2}


def alarmed(*rules, devices=("a",), about="a"):
    fleet = RuleFleet(*devices, rules=list(rules))
    fleet.tell(status("a"))
    fleet.measure(12_000, about)
    fleet.run(3)
    assert fleet.payloads() == ["ON"]
    return fleet


def edit(fleet, *rules, device="a", **reading):
    """Restart a device with other rules. The sensor stays silent unless a reading is given."""
    fleet.rules = list(rules)
    fleet.restart(device, 1)
    for _ in range(13):
        if reading:
            fleet.tell(measurement("a", "air", **reading))
        fleet.run(1)


def alerts_on(fleet):
    alerts = fleet.worlds["a"].snapshot().alerts
    return ["/".join(key) for key, heard in alerts.items() if heard.message.state == "on"]


@pytest.mark.parametrize("name", ["gas", "renamed"])
@pytest.mark.parametrize(
    ("before", "after"),
    [
        ({}, {"when": "sensor/+/cellar/ppm"}),
        ({}, {"when": "sensor/b/+/ppm"}),
        ({}, {"when": "sensor/+/+/co2"}),
        ({}, {"when": "inference/+/+/ppm"}),
        ({}, {"when": "table/rooms/cellar/ppm"}),
        ({}, {"when": "floor/map/zones.press.person"}),
        ({}, {"when": "count/+"}),
        ({}, MAXIMUM),
        ({}, {"above": 20_000, "until": None}),
        ({}, NO_LIMIT | {"below": 100, "until": 20_000}),
        ({}, NO_LIMIT | {"equals": True}),
        ({}, NO_LIMIT | {"silent_s": 3_600}),
        (NO_LIMIT | {"equals": 12_000}, NO_LIMIT | {"equals": 1}),
        (SILENCE, NO_LIMIT | {"silent_s": 3_600}),
        (SILENCE, {"above": 20_000}),
        (MAXIMUM, {}),
        (MAXIMUM, {"when": "min(sensor/+/+/ppm)"}),
        (MAXIMUM, {"when": "max(sensor/+/cellar/ppm)"}),
        (MAXIMUM, {"when": "max(sensor/{device}/+/ppm)"}),
        (MAXIMUM, MAXIMUM | {"above": 20_000, "until": None}),
    ],
    ids=str,
)
def test_alert_ends_if_the_edited_rule_does_not_support_it(before, after, name):
    fleet = alarmed(gas(**before))
    edit(fleet, gas(name=name, **after))
    assert (fleet.payloads(), alerts_on(fleet)) == (["ON", "OFF"], [])


@pytest.mark.parametrize("name", ["gas", "renamed"])
@pytest.mark.parametrize(
    ("before", "after"),
    [
        ({}, {}),
        ({}, {"when": "sensor/{device}/air/ppm"}),
        ({}, {"above": 11_000}),
        ({}, {"above": 20_000}),  # the value has not passed `until`
        (SILENCE, NO_LIMIT | {"silent_s": 3}),
        (MAXIMUM, MAXIMUM),
        (MAXIMUM, {"when": "max(sensor/+/air/ppm)"}),
    ],
    ids=str,
)
def test_supported_alert_stays_on_until_its_condition_ends(before, after, name):
    fleet = alarmed(gas(**before))
    for _ in range(2):
        edit(fleet, gas(name=name, **after))
    assert fleet.payloads() == ["ON"]
    assert [alert.partition("/")[0] for alert in alerts_on(fleet)] == [name]
    fleet.measure(0, "a")
    fleet.run(1)
    assert (fleet.payloads(), alerts_on(fleet)) == (["ON", "OFF"], [])


def test_alert_that_another_field_supports_is_updated_and_keeps_its_hysteresis():
    fleet = alarmed(gas())
    for co2 in (11_000, 9_000):
        edit(fleet, gas(when="sensor/+/+/co2"), co2=co2)
    alert = fleet.worlds["a"].snapshot().alerts["gas", "a", "air"].message
    assert (fleet.payloads(), alert.field, alert.value, alert.again) == (
        ["ON"],
        "co2",
        11_000,
        True,
    )


@pytest.mark.parametrize("topic", ["fan", "fan/{device}"])
def test_fan_stays_on_if_the_edited_rule_raises_another_alert_for_it(topic):
    publish = (CommandConfig(topic=topic, on="ON", off="OFF"),)
    fleet = alarmed(gas(publish=publish))
    edit(fleet, gas(when="max(sensor/{device}/+/ppm)", publish=publish), ppm=12_000)
    assert (fleet.payloads(), alerts_on(fleet)) == (["ON", "ON"], ["gas/a/max"])


def test_rule_that_is_narrowed_to_its_device_ends_its_alerts_about_others_with_one_off():
    fleet = alarmed(gas(), about="pump")
    fleet.measure(12_000, "shop")
    fleet.run(1)
    edit(fleet, gas(when="sensor/{device}/+/ppm"))
    assert (fleet.payloads(), dict(fleet.worlds["a"].snapshot().alerts)) == (
        ["ON", "ON", "OFF"],
        {},
    )


def test_edit_is_remembered_over_a_restart_before_the_rule_acts():
    fleet = alarmed(gas(**MAXIMUM))
    fleet.rules = [gas(when="max(sensor/+/cellar/ppm)")]
    fleet.restart("a", 1)
    fleet.run(1)
    edit(fleet, *fleet.rules)
    assert fleet.payloads() == ["ON", "OFF"]


@pytest.mark.parametrize("before", [MAXIMUM, {"when": "sensor/a/air/ppm", "above": 9_000}])
def test_alert_alone_shows_the_edit_if_no_values_were_saved(before):
    fleet = alarmed(gas(**before))
    fleet.rules = [gas() if before == MAXIMUM else gas(above=20_000, until=None)]
    fleet.boot("a")
    fleet.run(13)
    assert (fleet.payloads(), alerts_on(fleet)) == (["ON", "OFF"], [])


def test_removal_of_a_rule_triggers_no_other_rule():
    smoke = gas(name="smoke", above=50_000)
    fleet = alarmed(gas(), smoke)
    edit(fleet, smoke)
    assert (fleet.payloads(), len(fleet.alerts)) == (["ON"], 1)


@pytest.mark.parametrize("order", ["ab", "ba"])
@pytest.mark.parametrize("name", ["gas", "renamed"])
def test_alert_ends_once_when_two_devices_get_the_edit(name, order):
    fleet = alarmed(gas(), devices="ab")
    for device in order:
        edit(fleet, gas(name=name, when="sensor/+/cellar/ppm"), device=device)
    assert (fleet.payloads(), alerts_on(fleet)) == (["ON", "OFF"], [])


def test_alert_of_a_device_that_acts_for_itself_lasts_until_its_own_rule_is_edited():
    fleet = alarmed(gas(when="sensor/{device}/air/ppm"), devices="ab", about="b")
    edit(fleet, gas(when="sensor/a/air/ppm"))
    assert fleet.payloads() == ["ON"]
    edit(fleet, *fleet.rules, device="b")
    assert (fleet.payloads(), alerts_on(fleet)) == (["ON", "OFF"], [])


def test_rule_of_a_lost_device_is_not_taken_for_renamed():
    fleet = alarmed(gas())
    fleet.rules = [gas(name="other", when="sensor/+/cellar/ppm")]
    fleet.boot("b")
    fleet.restart("b", 0)
    fleet.run(3)
    fleet.kill("a")
    fleet.run(20)
    assert fleet.payloads() == ["ON"]
