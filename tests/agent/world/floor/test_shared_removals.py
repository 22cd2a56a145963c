"""The removal of a shared obstacle in one world, whatever the order of events."""

from itertools import permutations

import pytest

from flockmq_agent.contract.messages import Obstacle
from tests.agent.world.floor.reports import FRAME, NOW_NS, world_of
from tests.agent.world.world_inputs import SITE, WALL_MS, clock, delivered


def event(device, topic_id, state, after_ms, **fields):
    payload = Obstacle("rock", state, "", 0, 1, WALL_MS + after_ms, 60_000, **fields)
    topic = f"flock/v1/{SITE}/obstacle/{device}/{topic_id}"
    return delivered(device, clock(), topic, payload, published_ns=NOW_NS)


def report(device, after_ms, *, is_shared=True):
    place = {"x_m": after_ms, "y_m": 0, "frame": FRAME}
    return event(device, "s1", "present", after_ms, has_fleet_id=is_shared, **place)


def removal(device, after_ms):
    return event(device, "removal", "gone", after_ms, removes="s1")


def shown(world):
    listed = sorted(seen.event.x_m for seen in world.snapshot().obstacles.values())
    assert sorted(each.x_m for each in world.floor(FRAME).objects.values()) == listed
    return listed


@pytest.mark.parametrize(("last_ms", "expected"), [(4, [0]), (5, [0]), (6, [0, 6])])
def test_newest_removal_hides_the_shared_reports_that_are_not_newer(last_ms, expected):
    own = report("d", 0, is_shared=False)
    for events in permutations(
        [report("a", 3), report("b", last_ms), removal("a", 2), removal("c", 5)]
    ):
        assert shown(world_of(own, *events)) == expected


def test_removal_of_a_revoked_device_counts_only_once_that_has_a_new_certificate():
    world = world_of(report("a", 3), removal("c", 5))
    world.revocation.set_revoked(frozenset("c"))
    assert shown(world) == [3]
    world.revocation.set_revoked(frozenset())
    assert shown(world) == []
