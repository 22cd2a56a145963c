"""Rules about the floor on several devices."""

import pytest

from flockmq_agent.core.config.tables.rules import RuleConfig
from tests.agent.world.floor_messages import layout, scan, thing
from tests.features.rules.fleets import RuleFleet, gas


def test_one_device_acts_for_a_zone_and_the_next_continues():
    fleet = RuleFleet(
        "a", "b", rules=[gas(when="floor/hall/zones.press.person", above=0, until=None)]
    )
    fleet.tell(layout())
    fleet.tell(scan(thing(1, 4, 2)))
    fleet.run(1)
    fleet.kill("a")
    fleet.run(10)
    assert fleet.states() == [("a", "fleet", "press", "on")]
    fleet.tell(scan())
    fleet.run(1)
    assert fleet.states()[1:] == [("b", "fleet", "press", "off")]


def test_count_that_is_no_longer_known_raises_no_alert():
    rule = gas(when="floor/hall/zones.press.count", above=0, until=None, for_s=2)
    fleet = RuleFleet("a", rules=[rule])
    fleet.tell(layout())
    fleet.tell(scan(thing(1, 4, 2)))
    fleet.run(1)
    fleet.tell(scan(covers=None))
    fleet.run(5)
    assert not fleet.alerts


def test_each_device_acts_on_what_is_nearest_to_itself():
    rule = gas(when="floor/hall/nearest.person.distance_m", above=None, until=None, below=2)
    fleet = RuleFleet("a", "b", rules=[rule])
    fleet.tell(layout("a", (0, 0, 0)))
    fleet.tell(layout("b", (10, 0, 0)))
    for things in ([thing(1, 9, 0)], [thing(1, 1, 0)], []):
        fleet.tell(scan(*things))
        fleet.run(1)
    assert [(by, device, state) for by, device, _, state in fleet.states()] == [
        ("b", "b", "on"), ("a", "a", "on"), ("b", "b", "off"), ("a", "a", "off"),
    ]  # fmt: skip


@pytest.mark.parametrize(
    ("keys", "states"), [({}, ["on", "off", "on"]), ({"pause_s": 10}, ["on", "off"])]
)
def test_second_person_raises_an_alert_at_once_unless_a_pause_is_written(keys, states):
    rule = RuleConfig(name="press", when="floor/hall/zones.press.person", above=0, **keys)
    fleet = RuleFleet("a", rules=[rule])
    fleet.tell(layout())
    for things in ([thing(1, 4, 2)], [], [thing(2, 4, 2)]):
        fleet.tell(scan(*things))
        fleet.run(1)
    assert [state for *_, state in fleet.states()] == states
