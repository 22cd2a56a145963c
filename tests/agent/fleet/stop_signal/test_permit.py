"""What gives a device its permit, and what ends it."""

from itertools import count

import pytest

from flockmq_agent.fleet.stop_signal.permit import LIFTED, NEW_BOARD, STOPPED_ALONE, Permit


def started(**stored):
    ids = map(str, count())
    permit = Permit(lambda: next(ids), **stored)
    permit.follow_links(is_caught_up=True)
    return permit


def test_go_gives_the_permit_only_to_the_start_at_which_it_is_sent():
    permit = started()
    permit.on_go(["earlier"], sent_at="earlier")
    permit.on_go([permit.start, "other"], sent_at="other")
    assert permit.reasons.keys() == {"start"}
    permit.on_go([permit.start], sent_at=permit.start)
    assert not permit.reasons


def test_go_from_the_backbone_counts_for_each_listed_device_once_it_has_caught_up():
    permit = started()
    permit.follow_links(is_caught_up=False)
    permit.on_go([permit.start], sent_at="")
    permit.follow_links(is_caught_up=False)
    assert permit.reasons
    permit.follow_links(is_caught_up=True)
    assert not permit.reasons


def stop_and_lift(permit):
    permit.follow_stops(of_site=True, own=False)
    permit.follow_stops(of_site=False, own=False)


@pytest.mark.parametrize(
    "event",
    [Permit.on_freeze, stop_and_lift, lambda permit: permit.follow_links(is_caught_up=False)],
    ids=["freeze", "stop", "new link"],
)
def test_grant_of_an_earlier_request_does_not_count(event):
    permit = started()
    earlier = permit.request
    event(permit)
    permit.follow_links(is_caught_up=True)
    permit.on_grant(earlier)
    assert permit.reasons
    permit.on_grant(permit.request)
    assert not permit.reasons


def test_device_grants_only_while_it_has_caught_up():
    permit = started()
    assert not permit.may_grant
    permit.on_grant(permit.request)
    assert permit.may_grant
    permit.follow_links(is_caught_up=False)
    assert not permit.may_grant
    assert not permit.reasons


def test_new_board_passes_a_permit_on_but_moves_only_after_a_go_that_lists_it():
    permit = started(is_new=True)
    permit.drive_alone()
    permit.on_grant(permit.request)
    assert permit.may_grant
    assert permit.reasons == {"start": NEW_BOARD}
    permit.on_go([permit.start, "other"], sent_at="other")
    assert not permit.reasons


def test_drive_alone_releases_no_other_robot_and_overrides_no_stop():
    permit = started()
    permit.drive_alone()
    assert not permit.reasons
    assert not permit.may_grant
    stop_and_lift(permit)
    permit.drive_alone()
    assert permit.reasons == {"operator": LIFTED}


def test_go_lifts_no_stop_that_it_has_not_seen():
    permit = started()
    permit.follow_stops(of_site=True, own=False)
    permit.on_go([permit.start], sent_at=permit.start)
    permit.follow_stops(of_site=False, own=False)
    assert permit.reasons == {"operator": LIFTED}


def test_robot_that_is_stopped_alone_or_blind_still_passes_the_permit_on():
    permit = started()
    permit.follow_stops(of_site=False, own=True)
    permit.sensors = "it is dark"
    permit.on_go([permit.start], sent_at=permit.start)
    assert permit.reasons == {"operator": STOPPED_ALONE, "model": "it is dark"}
    assert permit.may_grant


def test_robot_whose_stop_is_lifted_names_the_step_that_it_waits_for():
    permit = started()
    stop_and_lift(permit)
    permit.follow_links(is_caught_up=False)
    assert "its neighbours have no newer one" in permit.reasons["operator"]
    permit.follow_links(is_caught_up=True)
    assert "waiting for a device with a permit" in permit.reasons["operator"]
