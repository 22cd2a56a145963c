"""Values that may have returned after a forgotten deletion are named for ten days."""

from random import Random

import pytest

from flockmq_broker.mesh.events import RestoredState
from flockmq_broker.mesh.retained_map.retained_map import RetainedEntry, RetainedMap
from flockmq_broker.mesh.state_machine import Mesh
from flockmq_broker.mesh.tables import returned_values
from flockmq_broker.mesh.tables.returned_values import ReturnedValues

HORIZON, NOW = 100, 200


def device(tombstones_since=50, returned=None):
    held = RetainedMap({})
    held.purge(HORIZON)
    restored = RestoredState(tombstones_since=tombstones_since, returned=returned or {})
    return held, ReturnedValues(held, restored)


def arrive(held, returned, topic, clock=10, payload=b"1"):
    held.merge(topic, RetainedEntry(0, clock, "spare", payload, 1))
    returned.on_unknown_topic(topic, clock, NOW)


@pytest.mark.parametrize(
    ("topic", "clock", "tombstones_since", "is_named"),
    [
        ("order", 10, 50, True),
        ("order", 60, 50, False),
        ("order", 110, 150, False),
        ("flock/v1/home/setting/speed", 10, 50, False),
    ],
)
def test_only_a_user_value_older_than_known_deletions_is_reported(
    topic, clock, tombstones_since, is_named
):
    held, returned = device(tombstones_since)
    arrive(held, returned, topic, clock)
    assert (returned.topics(), returned.is_unstored) == ((topic,) * is_named, is_named)


def test_returned_value_is_reported_also_after_a_restart_until_it_changes_or_ten_days_pass():
    held, returned = device()
    for topic in "stays", "replaced", "deleted", "dropped":
        arrive(held, returned, topic)
    restored = RestoredState(returned=returned.take_unstored())
    assert not returned.is_unstored
    returned = ReturnedValues(held, restored)
    assert len(returned.topics()) == 4
    held.merge("replaced", RetainedEntry(0, NOW, "a", b"2", 1))
    held.merge("deleted", RetainedEntry(0, NOW, "a", b"", 1))
    held.drop("dropped")
    assert returned.topics() == ("stays",)
    held.purge(NOW + 1)
    assert returned.topics() == ()


def test_only_the_most_recently_returned_values_are_reported(monkeypatch):
    monkeypatch.setattr(returned_values, "RETURNED_MAX", 2)
    held, returned = device()
    for topic in "abc":
        arrive(held, returned, topic)
    assert returned.topics() == ("b", "c")


def test_returned_value_is_recorded_in_the_next_commit():
    restored = RestoredState(tombstones_since=50)
    mesh = Mesh("a", Random(1), now_ns=0, wall_ms=1_700_000_000_000, restored=restored)
    arrive(mesh.retained, mesh._state.returned, "order")
    assert list(mesh.take_changes().returned) == ["order"]
