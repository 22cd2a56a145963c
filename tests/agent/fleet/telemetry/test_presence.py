"""Status messages: which device is up, which is lost, and how that is refuted."""

import asyncio
from typing import NamedTuple

import pytest

from flockmq.testing import LocalFleet
from flockmq_agent.contract.messages import Status, encode
from flockmq_agent.fleet.telemetry.presence import LOST_AGAIN_NS, NEVER_SEEN_NS, Presence
from flockmq_broker.mesh.limits import INCARNATION_KNOWN_MAX
from flockmq_broker.security.acl.permissions import origin_may_publish
from flockmq_broker.topics.contract import status_rank


class World(NamedTuple):
    status: dict
    living: tuple = ()
    peers: tuple = ()

    def alive(self, now_ns):
        return self.living


def status(state, incarnation=1, refutation=0, by="b"):
    return Status(state=state, incarnation=incarnation, refutation=refutation, at_ms=0, by=by)


def never(incarnation):
    raise AssertionError(f"it would go above {incarnation}")


def test_silent_former_neighbour_is_declared_lost_once():
    presence = Presence("a", lambda: 1, never)
    world = World({"b": status("up", 3, 2)})
    ((name, lost),) = presence.lost({"b"}, world, 0, 5)
    assert name == "b"
    assert lost == Status(state="lost", incarnation=3, refutation=2, at_ms=5, by="a")
    assert presence.lost({"b"}, world, 1, 6) == []


def test_device_is_declared_lost_again_if_the_mesh_was_full():
    presence = Presence("a", lambda: 1, never)
    world = World({"b": status("up", 3, 2)})
    assert presence.lost({"b"}, world, 0, 0)
    assert presence.lost({"b"}, world, LOST_AGAIN_NS - 1, 0) == []
    assert presence.lost({"b"}, world, LOST_AGAIN_NS, 0)
    assert presence.lost({"b"}, world, LOST_AGAIN_NS + 1, 0) == []


def test_device_is_not_declared_lost_if_no_other_would_accept_that():
    """Such a high incarnation leaves no room to refute the report."""
    for incarnation in (INCARNATION_KNOWN_MAX, INCARNATION_KNOWN_MAX + 1):
        world = World({"b": status("up", incarnation)})
        reports = Presence("a", lambda: 1, never).lost({"b"}, world, 0, 0)
        payload, rank = encode(status("lost", incarnation, by="a")), status_rank(incarnation, 0)
        accepted = origin_may_publish("a", "flock/v1/s/status/b", payload, rank)
        assert bool(reports) == accepted == (incarnation == INCARNATION_KNOWN_MAX)


def test_restarted_device_can_be_declared_lost_again():
    presence = Presence("a", lambda: 1, never)
    presence.lost({"b"}, World({"b": status("up", 3)}), 0, 0)
    assert presence.lost({"b"}, World({"b": status("up", 4)}), 0, 0)


def test_only_silent_devices_are_declared_lost():
    presence = Presence("a", lambda: 1, never)
    known = {"b": status("up"), "c": status("down"), "d": status("lost")}
    assert presence.lost({"b", "c", "d", "e"}, World(known, ("b",)), 0, 0) == []


def test_device_that_no_neighbour_declares_lost_is_declared_by_the_first_one():
    known = {name: status("up") for name in "abc"}
    first, second = Presence("a", lambda: 1, never), Presence("b", lambda: 1, never)
    for now_ns, names in ((0, []), (NEVER_SEEN_NS - 1, []), (NEVER_SEEN_NS, ["c"])):
        assert [name for name, _ in first.lost((), World(known, ("b",)), now_ns, 0)] == names
        assert second.lost((), World(known, ("a",)), now_ns, 0) == []
    known["c"] = status("up", refutation=1)
    assert first.lost((), World(known, ("b",)), 2 * NEVER_SEEN_NS, 0) == [], "it has just answered"


@pytest.mark.parametrize(("silent", "wait_s"), [(4, 2), (40, 20), (400, 60)])
def test_device_that_misses_many_others_waits_longer_before_it_declares_them(silent, wait_s):
    known = {f"d{number}": status("up") for number in range(silent)}
    presence, world = Presence("a", lambda: 1, never), World(known, peers=tuple(known))
    declared = [len(presence.lost((), world, at_s * 10**9, 0)) for at_s in (0, wait_s - 1, wait_s)]
    assert declared == [0, 0, silent]


def test_next_device_declares_it_if_the_first_one_does_not():
    world = World({name: status("up") for name in "abc"}, ("a",))
    second = Presence("b", lambda: 1, never)
    assert second.lost((), world, 0, 0) == []
    assert [name for name, _ in second.lost((), world, 2 * NEVER_SEEN_NS, 0)] == ["c"]


def test_device_whose_answers_arrive_but_not_its_heartbeats_is_declared_only_once():
    """A congested link drops heartbeats first."""
    known, first, times = {"c": status("up")}, Presence("a", lambda: 1, never), 0
    for minute, alive in enumerate([()] * 6 + [("c",), (), ()]):
        if first.lost((), World(known, alive), minute * NEVER_SEEN_NS, 0):
            times += 1
            known["c"] = status("up", refutation=times)
        assert times == (minute >= 1) + (minute >= 8)


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_rule_learns_of_a_device_that_does_not_return_from_a_power_cut():
    tell = {"topic": "lost/{device}", "on": "ON", "retain": True}
    rule = {"name": "lost", "when": "status/+/state", "equals": "lost", "publish": [tell]}

    async with LocalFleet() as fleet:
        await fleet.add_device({"device": "kitchen", "rule": [rule]})
        await fleet.add_device({"device": "cellar"})
        await fleet.kill("kitchen")
        await fleet.kill("cellar")
        await fleet.restart("kitchen")
        await asyncio.sleep(NEVER_SEEN_NS / 1e9 + 10)
        assert fleet.device("kitchen").node.retained_value("lost/cellar") == b"ON"


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_device_that_is_cut_off_together_with_its_neighbours_becomes_lost():
    async with LocalFleet(links=[("a", "b"), ("b", "c"), ("c", "d")]) as fleet:
        for name in "abcd":
            await fleet.add_device({"device": name})
        await asyncio.sleep(10)

        def states(at):
            statuses = fleet.device(at).world.snapshot().status
            return " ".join(statuses[name].state for name in "abcd")

        fleet.cut("c", "d")
        await asyncio.sleep(12)
        assert (states("a"), states("d")) == ("up up lost lost", "lost lost up up")
        await fleet.heal()
        await asyncio.sleep(12)
        assert states("a") == states("d") == "up up up up"


def test_refutation_is_above_the_claimed_one():
    presence = Presence("b", lambda: 3, never)
    answer = presence.refute(status("lost", 3, 4, by="a"), 9)
    assert answer == Status(state="up", incarnation=3, refutation=5, at_ms=9, by="b")
    assert presence.own_status("down", 10).refutation == 5


def test_missing_or_outdated_status_is_corrected():
    presence = Presence("b", lambda: 3, never)
    for believed in (status("down", 2), status("lost", 2), status("up", 2), None):
        assert presence.refute(believed, 0) == presence.own_status("up", 0)
    assert presence.refute(status("up", 3), 0) is None


class Life:
    """A mesh that raises its incarnation, up to the limit."""

    def __init__(self, incarnation):
        self.incarnation = incarnation

    def advance_incarnation(self, incarnation):
        self.incarnation = max(self.incarnation, incarnation + 1)


def test_status_of_a_later_incarnation_is_refuted_above_it():
    """After a lost disk, or a false claim that the device could not refute otherwise."""
    life = Life(6)
    presence = Presence("b", lambda: life.incarnation, life.advance_incarnation)
    answer = presence.refute(status("lost", 1_001, 3, by="a"), 0)
    assert (answer.state, answer.incarnation) == ("up", 1_002)
    assert presence.refute(answer, 0) is None


def test_highest_refutation_is_refuted_in_a_later_incarnation():
    life = Life(6)
    presence = Presence("b", lambda: life.incarnation, life.advance_incarnation)
    answer = presence.refute(status("lost", 6, 2**24 - 1, by="a"), 0)
    assert (answer.state, answer.incarnation, answer.refutation) == ("up", 7, 0)
