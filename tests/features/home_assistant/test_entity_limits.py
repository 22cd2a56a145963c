"""Which values have entities in Home Assistant if there are more than places, and what they mean."""

import json
from types import SimpleNamespace

import pytest

from flockmq.features.home_assistant import entities as home_assistant_entities
from flockmq.features.home_assistant.entities import DeviceEntities
from flockmq_agent.world.values.units import unit_of
from tests.features.home_assistant.home_assistant import rendered

MINUTE = 60_000_000_000


@pytest.fixture
def entities(monkeypatch):
    monkeypatch.setattr(home_assistant_entities, "VALUES_MAX", 3)
    return DeviceEntities("town", "gw", ())


def world(**heard):
    """Return a world with a reading `{"v": value}` for each name, which was heard at a minute."""
    readings = {
        ("gw", name): SimpleNamespace(message={"v": value}, heard_ns=minute * MINUTE)
        for name, (minute, value) in heard.items()
    }
    return SimpleNamespace(all_readings=readings, inferences={})


def shown(entities):
    return {key.split("_")[1] for key, each in entities.of_values().items() if "unique_id" in each}


def test_value_that_is_heard_again_takes_the_place_of_one_that_is_used_no_more(entities):
    assert entities.find_values(world(door=(1, 1), x1=(1, 1), x2=(1, 1)), MINUTE)
    assert entities.crowd
    heard = {"door": (2, 1), "x1": (1, 1), "x2": (1, 1)}
    assert not entities.find_values(world(**heard, new=(2, 5)), 2 * MINUTE)
    assert not entities.find_values(world(**heard, new=(3, 5)), 2 * MINUTE + 1), "too early"
    heard["door"] = (3, 1)
    assert entities.find_values(world(**heard, new=(3, 5)), 3 * MINUTE + 1)
    assert shown(entities) == {"door", "x2", "new"}
    assert entities.of_values()["reading_x1_v"] == {"platform": "sensor"}, "it is deleted"


def test_values_that_are_all_in_use_keep_their_places(entities):
    for minute in range(1, 20):
        heard = dict.fromkeys(("a", "b", "c", "d", "e"), (minute, 1))
        assert entities.find_values(world(**heard), minute * MINUTE) == (minute == 1)
    assert shown(entities) == {"a", "b", "c"}


def test_number_after_a_text_makes_the_value_a_number(entities):
    def kind():
        return entities.of_values()["reading_t_v"].get("state_class")

    entities.find_values(world(t=(1, "unavailable")), MINUTE)
    assert kind() is None
    assert entities.find_values(world(t=(2, 21.5)), 2 * MINUTE)
    assert kind() == "measurement"
    assert not entities.find_values(world(t=(3, "unavailable")), 3 * MINUTE)
    assert kind() == "measurement"


@pytest.mark.parametrize("values", [(21.5, 22, -3, 0), ("21.5", "22", "-3", "0")])
def test_number_is_shown_however_it_is_written(entities, values):
    for minute, value in enumerate(values, 1):
        entities.find_values(world(t=(minute, value)), minute * MINUTE)
    entity = entities.of_values()["reading_t_v"]
    assert entity["state_class"] == "measurement"
    payloads = [*({"v": each} for each in (*values, "unavailable", None)), {}]
    states = [rendered(entity["value_template"], json.dumps(each)) for each in payloads]
    assert states == ["21.5", "22", "-3", "0", "None", "None", ""]


@pytest.mark.parametrize(
    ("field", "unit"),
    [("kilo_watts", (None, None)), ("mv_per_ppm", (None, None)), ("delta_celsius", ("°C", None))],
)
def test_word_before_a_unit_counts(field, unit):
    assert unit_of(field) == unit
