"""What rules decide, on virtual time."""

from random import Random

import pytest
from msgspec.structs import replace

from flockmq.features.rules.rule import Rule
from flockmq_agent.core.config.tables.rules import CommandConfig
from tests.agent.world.world_inputs import S, count, delivered, heartbeat, status
from tests.features.rules.fleets import RuleFleet, alert_topic, gas


def test_alert_is_published_once_and_ends_below_until():
    fleet = RuleFleet("a", "b", "c")
    for value in (9_999, 10_000, 12_000, 12_500, 9_000, 11_000, 8_000):
        fleet.measure(value)
        fleet.run(1)
    assert fleet.commands == [("a", "home/fan/set", "ON")]
    assert fleet.states() == [("a", "pump", "air", "on")]
    fleet.measure(7_999)
    fleet.run(1)
    assert fleet.payloads() == ["ON", "OFF"]
    assert fleet.states()[-1] == ("a", "pump", "air", "off")


def test_own_alert_that_reaches_the_world_late_does_not_undo_a_newer_one():
    fleet = RuleFleet("a")
    engine, world, alerts = fleet.decisions["a"], fleet.worlds["a"], []
    for value in (12_000, 1):
        fleet.now_ns += S // 100
        fleet.measure(value)
        (act,) = engine.evaluate(world.snapshot(), fleet.now_ns, fleet.clock)
        engine.published(act.alert, fleet.now_ns, fleet.clock)
        alerts.append(delivered("a", fleet.clock, alert_topic("gas", "pump", "air"), act.alert))
    world.apply(alerts[0], fleet.now_ns)
    fleet.run(0.2)
    assert engine.counted("gas") == (1, 0)
    assert not fleet.commands


def test_each_value_has_its_own_alert_and_pause():
    fleet = RuleFleet("a")
    fleet.measure(20_000, "pump", "air")
    fleet.run(1)
    fleet.measure(20_000, "pump", "cellar")
    fleet.measure(20_000, "door", "air")
    fleet.run(1)
    assert sorted(fleet.states()) == [
        ("a", "door", "air", "on"),
        ("a", "pump", "air", "on"),
        ("a", "pump", "cellar", "on"),
    ]


def test_value_that_swings_gives_one_alert_in_each_pause():
    fleet = RuleFleet("a", rules=[gas(until=None, pause_s=10)])
    for number in range(100):
        fleet.measure(9_000 if number % 2 else 11_000)
        fleet.run(0.4)
    assert fleet.payloads() == 4 * ["ON", "OFF"]


def test_each_swing_gives_an_alert_without_a_pause():
    fleet = RuleFleet("a", rules=[gas(until=None, pause_s=0)])
    for number in range(20):
        fleet.measure(9_000 if number % 2 else 11_000)
        fleet.run(0.4)
    assert fleet.payloads() == 10 * ["ON", "OFF"]


def test_short_peak_is_ignored_with_for_s():
    fleet = RuleFleet("a", rules=[gas(for_s=2)])
    for value in (20_000, 9_000, 20_000, 9_500):  # 9,000 is above `until`, but not above the limit
        fleet.measure(value)
        fleet.run(1.4)
    assert not fleet.commands
    fleet.measure(20_000)
    fleet.run(2.4)
    assert fleet.payloads() == ["ON"]


def test_pause_begins_with_the_alert_not_with_an_ignored_value():
    fleet = RuleFleet("a", rules=[gas(for_s=1, pause_s=60)])
    fleet.measure(20_000)
    fleet.run(0.4)
    fleet.measure(0)
    fleet.run(1)
    fleet.measure(20_000)
    fleet.run(2)
    assert fleet.payloads() == ["ON"]


@pytest.mark.parametrize(
    ("condition", "values", "payloads"),
    [
        ({"below": 5}, [6, 5, 4, 5], ["ON", "OFF"]),
        ({"below": 5, "until": 7}, [4, 6, 7, 8], ["ON", "OFF"]),
        ({"equals": "open"}, ["shut", "open", "open", "OPEN"], ["ON", "OFF"]),
        ({"equals": True}, [1, "true", True, False], ["ON", "OFF"]),
        ({"equals": 1}, [True, 1.0, 2], ["ON", "OFF"]),
        ({"above": 5}, ["7 ppm", True, [9], {"a": 9}, None, "nan"], []),
        ({"above": 5}, [6, None, "?", 6], ["ON"]),
    ],
)
def test_conditions(condition, values, payloads):
    fleet = RuleFleet("a", rules=[gas(**{"above": None, "until": None} | condition)])
    for value in values:
        fleet.measure(value)
        fleet.run(1)
    assert fleet.payloads() == payloads


@pytest.mark.parametrize(
    "condition", [{"above": 5}, {"below": 5}, {"equals": "x"}, {"silent_s": 1}]
)
def test_odd_values_do_no_harm(condition):
    """Each alert can be published, whatever the value is."""
    fleet = RuleFleet("a", rules=[gas(**{"above": None, "until": None} | condition)])
    for value in (
        "x" * 5_000,
        "\0\n",
        "",
        [],
        {},
        {"a": [1]},
        1e308,
        -1e308,
        10**30,
        -(2**63),
        0.1,
        7,
        "x",
    ):
        fleet.measure(value)
        fleet.run(3)
    assert fleet.alerts


def test_value_of_the_wrong_type_is_named():
    fleet = RuleFleet("a")
    fleet.measure("12 ppm")
    fleet.run(1)
    assert fleet.decisions["a"].problem("gas") == "pump/air is '12 ppm', which is not a number"
    fleet.measure("1,250")
    fleet.run(1)
    assert fleet.decisions["a"].problem("gas") == "pump/air is '1,250', which may be 1.250 or 1250"
    fleet.measure(12)
    fleet.run(1)
    assert not fleet.decisions["a"].problem("gas")


@pytest.mark.parametrize(
    ("equals", "value", "problem"),
    [
        (True, "on", "'on', which never equals true"),
        (1, True, "true, which never equals 1"),
        (1, 2.5, ""),
        ("open", "shut", ""),
        ("error", 21.5, ""),
    ],
)
def test_value_whose_type_never_equals_is_named(equals, value, problem):
    fleet = RuleFleet("a", rules=[gas(above=None, until=None, equals=equals)])
    fleet.measure(value)
    fleet.run(1)
    assert fleet.decisions["a"].problem("gas") == (problem and f"pump/air is {problem}")
    fleet.measure(equals)
    fleet.run(1)
    assert not fleet.decisions["a"].problem("gas")
    fleet.measure(value)
    fleet.run(1)
    assert fleet.payloads() == ["ON", "OFF"]


@pytest.mark.parametrize(
    ("equals", "value", "other"),
    [
        ("ON", True, False), (True, "ON", "OFF"), ("3", 3, 4), (3, "3.0", "4"), ("0003", "0003", 3),
        ("off", "off", "OFF"),
    ],
)  # fmt: skip
def test_value_may_be_written_as_text(equals, value, other):
    fleet = RuleFleet("a", rules=[gas(above=None, until=None, equals=equals)])
    for each in (value, other):
        fleet.measure(each)
        fleet.run(1)
        assert not fleet.decisions["a"].problem("gas")
    assert fleet.payloads() == ["ON", "OFF"]


def test_versions_are_compared_as_text():
    rule = Rule(gas(when="sensor/+/+/version", above=None, until=None, equals="1.10"))
    assert (rule.holds("1.10"), rule.holds("1.1")) == (True, False)
    assert rule.holds("1.10.1") is False
    assert not rule.type_mismatch("1.10.1")


def test_limit_is_named_with_all_its_digits():
    assert Rule(gas(above=2_500_000)).limit == "above 2500000"
    assert Rule(gas(above=None, until=None, below=101_325.5)).limit == "below 101325.5"
    silent = Rule(gas(above=None, until=None, silent_s=1_209_600))
    assert silent.condition.endswith("silent for 1209600 s")


def test_number_as_text_passes_a_limit():
    fleet = RuleFleet("a")
    fleet.measure("12000.50")
    fleet.run(1)
    assert fleet.payloads() == ["ON"]


def test_silent_value():
    fleet = RuleFleet("a", rules=[gas(above=None, until=None, silent_s=30)])
    fleet.run(60)
    assert not fleet.commands, "a value that never came is not silent"
    fleet.measure(1)
    fleet.run(29)
    assert not fleet.commands
    fleet.run(2)
    assert fleet.payloads() == ["ON"]
    fleet.now_ns += 25 * S  # the process stands still, and may have missed something
    fleet.run(5)
    assert fleet.payloads() == ["ON"]
    fleet.measure(1)
    fleet.run(12)
    assert fleet.payloads() == ["ON", "OFF"]
    fleet.now_ns += 100 * S
    fleet.run(25)
    assert fleet.payloads() == ["ON", "OFF"]


@pytest.mark.parametrize("word", ["unavailable", "unknown", "NaN", ""])
def test_sensor_that_says_it_has_no_value_is_silent(word):
    fleet = RuleFleet("a", rules=[gas(above=None, until=None, silent_s=30)])
    for value in (1, word, word, word):
        fleet.measure(value)
        fleet.run(8)
    assert fleet.payloads() == ["ON"]


def test_door_is_not_shut_because_its_sensor_is_unavailable():
    fleet = RuleFleet("a", rules=[gas(above=None, until=None, equals="open")])
    for value in ("open", "unavailable"):
        fleet.measure(value)
        fleet.run(1)
    assert fleet.payloads() == ["ON"]
    assert fleet.decisions["a"].problem("gas") == "pump/air is unavailable"
    fleet = RuleFleet("a", rules=[gas(above=None, until=None, equals="unavailable")])
    fleet.measure("unavailable")
    fleet.run(1)
    assert fleet.payloads() == ["ON"]


@pytest.mark.parametrize("word", ["unknown", "NaN", ""])
@pytest.mark.parametrize("equals", [True, "ON", 3])
def test_word_for_no_value_ends_no_alert_about_a_switch_or_number(equals, word):
    rule = Rule(gas(above=None, until=None, equals=equals))
    assert rule.holds(word) is None
    assert rule.type_mismatch(word)


@pytest.mark.parametrize(
    ("equals", "value", "advice"),
    [
        ("on", True, "true, which never equals 'on'"),
        ("True", False, "false, which never equals 'True'"),
        ("on", "off", ""),
        ("HEAT", False, ""),
    ],
)
def test_text_that_means_true_or_false_is_named_beside_a_switch(equals, value, advice):
    assert Rule(gas(above=None, until=None, equals=equals)).type_mismatch(value) == advice


def test_total_of_the_fleet_and_state_of_a_device():
    inside = gas(name="full", when="count/entry", above=2, until=None)
    lost = gas(name="lost", when="status/+/state", above=None, until=None, equals="lost")
    fleet = RuleFleet("a", rules=[inside, lost])
    fleet.tell(count("x", {"1": (2, 0)}, name="entry"))
    fleet.tell(status("x"))
    fleet.run(1)
    assert not fleet.alerts
    fleet.tell(count("y", {"1": (1, 0)}, name="entry"))
    fleet.tell(status("x", state="lost", by="y"))
    fleet.run(1)
    assert sorted(fleet.states()) == [
        ("a", "fleet", "entry", "on"),
        ("a", "x", "status", "on"),
    ]


def test_placeholders_are_replaced_as_text():
    command = CommandConfig(
        topic="{rule}x/{device}/{name}", on='{"v": {value}, "id": "{id}", "?": {x}}', off=False
    )
    bad = CommandConfig(topic="x/{device}", on="{value}{state}")
    open_ = gas(
        name="open", when="sensor/+/+/ppm", above=None, until=None, equals="{id}", publish=(bad,)
    )
    fleet = RuleFleet("a", rules=[gas(publish=(command,)), open_])
    fleet.measure(12_000.5)
    fleet.run(1)
    _, topic, payload = fleet.commands[0]
    assert topic == "gasx/pump/air"
    assert payload.startswith('{"v": 12000.5, "id": "gas-1')
    assert payload.endswith(', "?": {x}}')
    fleet.measure("{id}")
    fleet.run(1)
    assert fleet.payloads()[1:] == ["{id}on"]
    fleet.measure(0)
    fleet.run(1)
    assert fleet.payloads()[2:] == ["false"]


@pytest.mark.parametrize(
    ("template", "value", "payload"),
    [
        ('{"card": {value}}', "83120E45", '{"card": "83120E45"}'),
        ('{"door": "{value}"}', 'shut", "siren": "on', '{"door": "shut\\", \\"siren\\": \\"on"}'),
        ('{"size": "{value}"}', '3"', '{"size": "3\\""}'),
        ('["\\"{value}\\""]', "a\\b", '["\\"a\\\\b\\""]'),
        ('{"door": {value}}', '1, "siren": 1', '{"door": "1, \\"siren\\": 1"}'),
        ('{"v": {value}, "s": {state}}', "21.5", '{"v": 21.5, "s": "on"}'),
        ('{"v": {value}}', "0x1f", '{"v": "0x1f"}'),
        ('{"v": "{value}"}', True, '{"v": "true"}'),
        ('{"v": {value}}', "Küche", '{"v": "Küche"}'),
        ('"{value}"', 'a"', '"a\\""'),
        ("{value}", '3"', '3"'),
        ('It is "{value}"', '3"', 'It is "3""'),
    ],
)
def test_value_stays_in_its_place_in_a_json_message(template, value, payload):
    command = CommandConfig(topic="x", on=template)
    rule = gas(above=None, until=None, equals=value, publish=(command,))
    fleet = RuleFleet("a", rules=[rule])
    fleet.measure(value)
    fleet.run(1)
    assert fleet.payloads() == [payload]


def test_next_device_acts_when_the_first_is_lost():
    fleet = RuleFleet("a", "b", "c")
    fleet.measure(20_000)
    fleet.run(1)
    fleet.kill("a")
    fleet.measure(20_000, "door")
    fleet.run(10)
    assert [(by, device) for by, device, *_ in fleet.states()] == [("a", "pump"), ("b", "door")]
    fleet.boot("a")
    fleet.run(2)
    fleet.measure(0)
    fleet.measure(0, "door")
    fleet.run(6)
    assert len(fleet.commands) == 2, "a device that starts waits until it knows the others"
    fleet.run(5)
    assert fleet.commands[2:] == 2 * [("a", "home/fan/set", "OFF")]


@pytest.mark.parametrize("sent", [0, 1, 2, 3])
def test_alert_that_was_begun_is_finished_without_repeating_a_command(sent):
    commands = tuple(CommandConfig(topic=f"t/{n}", on=str(n)) for n in range(3))
    fleet = RuleFleet("a", "b", rules=[gas(publish=commands)])
    fleet.measure(20_000)
    fleet.run(10, loses=lambda device, _: sent if device == "a" else None)
    assert fleet.payloads() == ["0", "1", "2"]
    assert [device for device, *_ in fleet.commands] == sent * ["a"] + (3 - sent) * ["b"]
    assert fleet.states() == [("b", "pump", "air", "on")]


@pytest.mark.long
def test_many_alerts_while_the_acting_device_dies_again_and_again():
    """Each value passes the limit once; every command must be published exactly once."""
    random = Random(1)
    command = CommandConfig(topic="fan/{device}/{name}", on="ON")
    fleet = RuleFleet("a", "b", "c", rules=[gas(publish=(command, command), pause_s=1)])
    kills = 0

    def loses(device, _):
        nonlocal kills
        if device in fleet.dead or kills >= 20 or random.random() > 0.02:
            return None
        kills += 1
        return random.randrange(3)

    places = [(f"d-{number // 100}", f"n-{number % 100}") for number in range(1_000)]
    for number, place in enumerate(places):
        fleet.measure(20_000, *place)
        fleet.run(0.2, loses=loses)
        for device in sorted(fleet.dead):
            if random.random() < 0.02 or len(fleet.dead) == 3:
                fleet.boot(device)
                for earlier in places[: number + 1]:  # sensors report again and again
                    fleet.measure(20_000, *earlier)
    fleet.run(15)
    assert kills >= 10
    published = [topic for _, topic, _ in fleet.commands]
    assert sorted(published) == sorted(
        f"fan/d-{d}/n-{n}" for d in range(10) for n in range(100) for _ in "12"
    )


def test_next_device_repeats_no_alert_because_of_an_old_value():
    """The reading that ended the alert did not reach it."""
    fleet = RuleFleet("a", "b")
    fleet.measure(20_000)
    fleet.run(12)
    fleet.dead = {"b"}
    fleet.measure(0)
    fleet.dead = set()
    fleet.run(1)
    fleet.kill("a")
    fleet.run(20)
    assert fleet.payloads() == ["ON", "OFF"]
    fleet.measure(20_000)
    fleet.run(1)
    assert fleet.payloads() == ["ON", "OFF", "ON"]


def test_parts_of_a_split_fleet_agree_afterwards():
    fleet = RuleFleet("a", "b")
    fleet.kill("b")  # a cannot reach it
    fleet.measure(20_000)
    fleet.run(1)
    fleet.dead = {"a"}
    fleet.run(12)
    fleet.measure(20_000)
    fleet.run(2)
    assert fleet.payloads() == ["ON", "ON"], "once in each part"
    fleet.dead = set()
    for message in fleet.alerts:
        for world in fleet.worlds.values():
            world.apply(message, fleet.now_ns)
    fleet.run(12)
    fleet.measure(0)
    fleet.run(12)
    assert fleet.payloads() == ["ON", "ON", "OFF"]
    assert fleet.states()[-1] == ("a", "pump", "air", "off")


def test_made_up_alerts_do_no_harm():
    fleet = RuleFleet("a")
    fleet.measure(20_000)
    fleet.run(1)
    alert = fleet.worlds["a"].snapshot().alerts["gas", "pump", "air"].message
    fleet.publish("x", replace(alert, id="gas-" + 19 * "9", state="off"))
    fleet.run(12)
    fleet.measure(0)
    fleet.run(1)
    assert fleet.payloads()[-1] == "OFF"
    assert fleet.worlds["a"].snapshot().alerts["gas", "pump", "air"].message.by == "a"


def test_deleted_alert_is_published_again():
    fleet = RuleFleet("a")
    fleet.measure(20_000)
    fleet.run(1)
    fleet.tell(replace(fleet.alerts[0], payload=b""))
    fleet.run(1)
    assert fleet.payloads() == ["ON", "ON"]


def test_waits_until_it_knows_the_rules_of_others():
    fleet = RuleFleet("b", start=False)
    fleet.measure(20_000)
    for number in range(35):  # a is alive, but what it publishes about itself is lost
        fleet.tell(heartbeat("a", sequence=number))
        fleet.run(1)
        if number == 25:
            assert not fleet.commands
    assert fleet.payloads() == ["ON"], "it may be broken"


def test_waits_after_a_start():
    fleet = RuleFleet("a", start=False)
    fleet.measure(20_000)
    fleet.run(9)
    assert not fleet.commands
    fleet.run(2)
    assert fleet.payloads() == ["ON"]
