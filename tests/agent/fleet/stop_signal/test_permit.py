"""When a `go` from another device counts."""

import math

import pytest

from flockmq_agent.fleet.stop_signal.permit import RELAY_S, STOPPED, Permit


def after_go(links, reachable_s=-math.inf, **options):
    permit = Permit("", **options)
    permit.follow_stops(is_stopped=True)
    permit.follow_stops(is_stopped=False)
    permit.on_go(links, reachable_s)
    return permit


def may_move(permit, links, now_s=100, catch_up="caught_up"):
    permit.review(catch_up, links, now_s, has_fleet=True)
    return not permit.reasons


def test_go_waits_for_a_new_link_although_the_device_had_caught_up_with_another():
    permit = after_go(links := {"old": True, "new": False})
    assert not may_move(permit, links)
    assert may_move(permit, {"old": True, "new": True})


@pytest.mark.parametrize("drives_alone", [False, True])
def test_go_from_a_link_that_breaks_too_early_waits_for_the_next_link(drives_alone):
    permit = after_go({"old": True, "new": False}, drives_alone=drives_alone)
    assert not may_move(permit, {"old": True})
    assert not may_move(permit, {}, catch_up="alone")
    permit.on_link("other")
    assert may_move(permit, {"other": True})


def test_go_from_a_device_that_has_just_become_reachable_waits():
    permit = after_go(links := {"relay": True}, reachable_s=100)
    assert not may_move(permit, links, 100)
    assert may_move(permit, links, 100 + RELAY_S)


def test_go_at_the_robot_ends_a_wait_but_no_stop_that_it_has_not_lifted():
    permit = Permit(STOPPED)
    permit.follow_stops(is_stopped=True)
    permit.on_own_go()
    assert permit.reasons == {"operator": STOPPED}
    permit.follow_stops(is_stopped=False)
    permit.on_own_go()
    assert not permit.reasons
