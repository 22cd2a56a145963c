"""The message objects of earlier releases' programs still work with `World`."""

from dataclasses import make_dataclass

import pytest

from flockmq_agent.world.reducer import Outcome, World
from tests.agent.world.world_inputs import SITE, S, heartbeat, obstacle

FIELDS_OF_0_1 = ("origin", "clock", "rank", "topic", "payload", "rebuild")


def own_object(message, **later_fields):
    fields = {name: getattr(message, name) for name in FIELDS_OF_0_1} | later_fields
    return make_dataclass("Message", fields)(**fields)


@pytest.mark.parametrize(
    ("later_fields", "expiry_s"), [({}, 65), ({"made_ns": 2 * S}, 62), ({"published_ns": S}, 61)]
)
def test_a_lifetime_counts_from_the_arrival_unless_the_object_has_a_time(later_fields, expiry_s):
    world, event = World(SITE, "j-1"), obstacle(ttl_ms=60_000)
    assert world.apply(own_object(event, **later_fields), 5 * S) is Outcome.APPLIED
    assert [world.expire_until(expiry_s * S - 1), world.expire_until(expiry_s * S)] == [0, 1]


def test_an_object_without_an_incarnation_is_older_than_one_with_it():
    messages = [own_object(heartbeat(), incarnation=1), own_object(heartbeat(sequence=2))]
    assert World(SITE, "j-1").apply_batch(messages, S) == [Outcome.APPLIED, Outcome.STALE]
