"""What gives a device its permit, and what ends it."""

from itertools import count

import pytest

from flockmq_agent.contract.messages import Resources
from flockmq_agent.fleet.stop_signal.permit import (
    LIFTED,
    NEW_BOARD,
    STOPPED_ALONE,
    SUSPENDED,
    THAWED,
    Permit,
    is_robot_with_permit,
)


def started(*, is_robot=True, **stored):
    ids = map(str, count())
    permit = Permit(lambda: next(ids), is_robot=is_robot, **stored)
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


def freeze(permit):
    permit.on_freeze(3)


@pytest.mark.parametrize(
    "event",
    [freeze, stop_and_lift, lambda permit: permit.follow_links(is_caught_up=False)],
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


def holder(**arguments):
    permit = started(**arguments)
    permit.on_go([permit.start], sent_at=permit.start)
    return permit


@pytest.mark.parametrize("is_robot", [False, True])
def test_only_a_robot_keeps_its_permit_without_a_renewal(is_robot):
    permit = holder(is_robot=is_robot)
    permit.pass_time(59)
    permit.renew()
    permit.pass_time(59)
    assert permit.may_grant
    permit.pass_time(1)
    assert permit.may_grant == is_robot


def test_gateway_needs_both_a_renewal_and_a_grant_and_counts_its_minute_from_the_renewal():
    permit = started(is_robot=False)
    permit.on_grant(permit.request)
    permit.renew()
    permit.pass_time(50)
    assert not permit.may_grant
    permit.on_grant(permit.request)
    assert permit.may_grant
    permit.pass_time(10)
    assert not permit.may_grant


def test_frozen_robot_neither_moves_nor_grants_until_it_has_thawed():
    permit = holder()
    permit.on_freeze(59)
    assert (permit.reasons, permit.may_grant) == ({"start": SUSPENDED}, False)
    permit.on_thawed()
    assert (permit.reasons, permit.may_grant) == ({}, True)
    permit.on_freeze(59)
    assert permit.is_suspended


@pytest.mark.parametrize(
    ("permit", "freezes_s"),
    [(holder(), [60]), (holder(), [30, 30]), (started(), [3]), (holder(is_robot=False), [3])],
    ids=["long", "repeated", "no permit", "gateway"],
)
def test_freeze_leaves_no_permit(permit, freezes_s):
    for frozen_s in freezes_s:
        permit.on_freeze(frozen_s)
    permit.on_thawed()
    assert (permit.reasons, permit.may_grant) == ({"start": THAWED}, False)


def test_stop_ends_a_suspended_permit():
    permit = holder()
    freeze(permit)
    stop_and_lift(permit)
    permit.on_thawed()
    assert not permit.is_held


@pytest.mark.parametrize(
    ("fields", "has_permit"),
    [
        ({}, True),
        ({"stop_reasons": {"model": "it is dark", "motors": "NaN"}}, True),
        # These two texts are those of 0.17.0.
        ({"stop_reasons": {"start": "it is new, and no `go` has been sent with it present"}}, True),
        ({"stop_reasons": {"operator": "an operator has stopped this robot alone"}}, True),
        ({"stop": ""}, False),
        ({"permit_request": "a"}, False),
        ({"stop_reasons": {"start": SUSPENDED}}, False),
        ({"stop_reasons": {"operator": LIFTED}}, False),
    ],
)
def test_resources_show_whether_a_robot_has_a_permit(fields, has_permit):
    assert (
        is_robot_with_permit(Resources(1, 1, 1, None, 1, **{"stop": "off"} | fields)) == has_permit
    )
