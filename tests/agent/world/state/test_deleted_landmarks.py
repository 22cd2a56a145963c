"""A team deletes landmarks all day, which must not fill a world."""

from flockmq_agent.contract.payloads.floor import Landmark
from flockmq_agent.world.outcomes import Outcome
from flockmq_agent.world.reducer import World
from tests.agent.world.world_inputs import SITE, clock, delivered

CAN = Landmark("map", "can", (1, 1), 0.1)


def write(world, name, step, payload, device="b"):
    topic = f"flock/v1/{SITE}/landmark/1-{name}"
    return world.apply(delivered(device, clock(step), topic, payload), 0)


def test_only_the_latest_deletions_stay_and_they_displace_no_value(monkeypatch):
    monkeypatch.setattr("flockmq_agent.world.state.store.RETAINED_REGISTERS_MAX", 10)
    monkeypatch.setattr("flockmq_agent.world.state.eviction.DELETED_LANDMARKS_MAX", 3)
    world = World(SITE, "a")
    for step, payload in enumerate([CAN, b"", CAN]):
        write(world, "stays", step, payload)
    for step in range(10, 50):
        write(world, step, step, b"", f"r{step}")
    assert list(world.floor("map").landmarks) == ["1-stays"]
    assert (world.statistics().kept_topics, world.statistics().evicted) == (4, 0)
    assert write(world, 49, 48, CAN) is Outcome.STALE
