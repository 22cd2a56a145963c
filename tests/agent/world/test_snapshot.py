"""What a snapshot derives: the states of devices and agents, ages, and the objects on all floors."""

import pytest
from msgspec.structs import replace

from flockmq_agent.world.reducer import World
from flockmq_agent.world.state import store
from tests.agent.world.floor_messages import scan, thing
from tests.agent.world.world_inputs import (
    SITE,
    S,
    heartbeat,
    inference,
    measurement,
    obstacle,
    resources,
    status,
)


def snapshot_of(*messages):
    world = World(SITE, "j-1")
    world.apply_batch(messages, 10 * S)
    return world.snapshot()


def beat(device, made_s, sequence=1):
    return replace(heartbeat(device, sequence=sequence), published_ns=made_s * S)


def test_state_of_a_device_follows_its_heartbeats_or_else_its_status():
    statuses = status("a"), status("b", "down"), status("c", "lost"), status("d", "lost")
    world = snapshot_of(*statuses, heartbeat("d"))
    states = {"a": "unheard", "b": "stopped", "c": "lost", "d": "up", "j-1": "up"}
    assert (world.states(11 * S), world.states(99 * S)) == (states, states | {"d": "lost"})
    assert World(SITE, "").snapshot().states(0) == {}


@pytest.mark.parametrize(
    ("device", "known", "now_s", "expected"),
    [
        ("j-2", [], 11, "up"),
        ("j-2", [status()], 11, "up"),
        ("j-2", [status(state="lost")], 11, "lost"),
        ("j-2", [status(state="lost"), heartbeat()], 11, "up"),
        ("j-2", [status(), heartbeat()], 99, "lost"),
        ("j-1", [status("j-1", "lost")], 11, "up"),
    ],
)
def test_agent_is_lost_with_its_device(device, known, now_s, expected):
    world = snapshot_of(
        *known,
        resources(device, agents={"a": "up", "b": "lost"}),
        resources("j-3", agents={"c": "up"}),
    )
    others = {(device, "b"): "lost", ("j-3", "c"): "up"}
    assert world.agents(now_s * S) == {(device, "a"): expected} | others


def test_age_of_other_devices_counts_from_their_newest_publish():
    assert snapshot_of(beat("j-1", 9), measurement("a", x=1)).age_of_others_ns(10 * S) is None
    world = snapshot_of(beat("a", 5), beat("j-1", 9), beat("b", 7), beat("a", 3, sequence=2))
    ages = [world.age_of_others_ns(10 * S, each) for each in ("", "a", "b", "c")]
    assert ages == [3 * S, 5 * S, 3 * S, None]


def test_age_of_the_longest_silent_device_is_forgotten_for_a_new_one(monkeypatch):
    monkeypatch.setattr(store, "PEERS_MAX", 2)
    known = beat("a", 5), beat("b", 3), beat("a", 6, sequence=2)
    assert set(snapshot_of(*known).published_ns) == {"a", "b"}
    assert set(snapshot_of(*known, beat("c", 4)).published_ns) == {"a", "c"}


@pytest.mark.parametrize(("made_s", "expected_s"), [(0, 10), (7, 7), (12, 10)])
def test_age_of_a_reading_or_result_includes_its_transit_time(made_s, expected_s):
    sent = (replace(each, published_ns=made_s * S) for each in (measurement(x=1), inference()))
    world = snapshot_of(*sent)
    for heard in (*world.all_readings.values(), *world.inferences.values()):
        assert (heard.heard_ns, heard.published_ns) == (10 * S, expected_s * S)


def test_objects_are_those_of_all_floors_and_the_obstacles_without_a_place():
    hall, yard = scan(thing(1, 0, 0), thing(2, 9, 9)), scan(thing(3, 0, 0), sensor="gate")
    yard = replace(yard, payload=yard.payload.replace(b'"hall"', b'"yard"'))
    assert not snapshot_of().floor().objects
    one, both = snapshot_of(hall, obstacle()), snapshot_of(hall, yard)
    assert (len(one.floor().objects), len(one.unplaced()), one.object_count()) == (2, 1, 3)
    assert (len(both.floor("yard").objects), len(both.objects)) == (1, 3)
    assert (one.floor("yard").frame, one.floor("yard").objects) == ("yard", {})
    with pytest.raises(ValueError, match="specify one of the frames"):
        both.floor()
