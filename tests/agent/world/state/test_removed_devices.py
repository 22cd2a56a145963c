"""What the world hides of a device that was deleted or revoked, and what returns with a new certificate."""

import pytest
from msgspec.structs import replace

from flockmq_agent.world.reducer import Outcome, World
from tests.agent.world.floor_messages import layout
from tests.agent.world.world_inputs import (
    SITE,
    S,
    at_ns,
    clock,
    count,
    deletion,
    heartbeat,
    hourly,
    inference,
    link,
    measurement,
    obstacle,
    resources,
    status,
)

INFLUENCE = {"obstacles", "hourly", "layouts"}
FRESH = {"peers", "published_ns", "resources", "all_readings", "inferences"}
ALL = INFLUENCE | FRESH | {"status", "links"}
REVOKED = frozenset({"j-2"})


@pytest.fixture
def world():
    world = World(SITE, "j-1")
    for each in ("j-2", "j-3"):
        kept = [status(each), hourly(each, 7), layout(each), obstacle(each)]
        fresh = [resources(each), measurement(each, x=1), inference(each), link(each, "j-1", "up")]
        world.apply_batch([heartbeat(each), *kept, *fresh], S)
    return world


def shown(world, device):
    """Return the fields of the snapshot that have something of a device."""
    snapshot = world.snapshot()
    return {
        field for field in ALL if any(device in (key, key[0]) for key in getattr(snapshot, field))
    }


def test_removed_device_leaves_every_view(world):
    assert shown(world, "j-2") == ALL
    world.revocation.hide_device("j-2")
    assert (shown(world, "j-2"), shown(world, "j-3")) == (set(), ALL)
    assert world.apply(measurement("j-2", x=1), S) is Outcome.APPLIED


def test_deleted_status_removes_what_is_not_retained_except_own_readings(world):
    world.apply_batch([status("j-1"), measurement("j-1", x=1)], S)
    world.apply_batch(
        [replace(deletion(status(each), at=1), published_ns=0) for each in ("j-1", "j-2")], S
    )
    assert (shown(world, "j-2"), shown(world, "j-1")) == (INFLUENCE | {"links"}, {"all_readings"})


def test_revoked_device_loses_its_influence_at_once_and_the_rest_when_it_is_lost(world):
    world.revocation.set_revoked(REVOKED)
    assert shown(world, "j-2") == ALL - INFLUENCE
    world.apply(status("j-2", "lost", at=1, by="j-3"), S)
    world.revocation.set_revoked(REVOKED)
    assert (shown(world, "j-2"), shown(world, "j-3")) == (set(), ALL)


def test_links_of_a_revoked_device_without_a_status_are_hidden(world):
    world.apply(link("j-4", "j-1", "up"), S)
    world.revocation.set_revoked(frozenset({"j-4", "j-5"}))
    assert shown(world, "j-4") == set()


def test_obstacles_of_a_revoked_device_are_neither_passed_on_nor_compared():
    other = World(SITE, "j-9")
    other.apply(obstacle("j-3"), S)
    world = World(SITE, "j-1")
    world.apply_batch([obstacle("j-2"), obstacle("j-3")], S)
    world.revocation.set_revoked(REVOKED)
    world._routes.clear()  # as when many topics have passed
    assert list(world.obstacle_events(S)) == [(obstacle("j-3").topic, obstacle("j-3").payload)]
    assert world.digest(clock()) == other.digest(clock())


@pytest.mark.parametrize("are_signed", [False, True])
def test_new_certificate_shows_retained_values_again_and_obstacles_unless_signed(world, are_signed):
    world.apply(obstacle("j-2", "o-2", state="gone"), S)
    world.apply_batch([status(each, "down", at=1) for each in ("j-2", "j-3")], S)
    world.apply(count("j-2", {"1": (7, 0)}), S)
    before = world.snapshot()
    world.revocation.set_revoked(REVOKED | {"j-3"}, are_events_signed=are_signed)
    world.revocation.set_revoked(frozenset({"j-3"}), are_events_signed=are_signed)
    expected = {"status", *INFLUENCE} - ({"obstacles"} if are_signed else set())
    assert (shown(world, "j-2"), shown(world, "j-3")) == (expected, set())
    key = "j-2", "o-1"
    assert world.snapshot().obstacles == ({} if are_signed else {key: before.obstacles[key]})
    assert world.statistics().obstacles == (0 if are_signed else 3)
    assert world.snapshot().counts == {"passed": 7}


def test_obstacle_that_returns_keeps_its_age(monkeypatch):
    world, ages = World(SITE, "j-1"), []
    monkeypatch.setattr(world.floor_state, "set_obstacle", lambda *given: ages.append(given[2]))
    world.apply(obstacle("j-2", at=clock(5)), S)
    world.revocation.set_revoked(REVOKED)
    world.revocation.set_revoked(frozenset())
    assert ages == [at_ns(clock(5))] * 2
