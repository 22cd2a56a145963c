"""Losing knowledge never releases a robot whose command names its safe direction."""

import asyncio
import math
import time

import pytest

from tests.agent.world.floor_messages import thing
from tests.features.hall.commands.drives import CRAWL, FULL, NEAR, Drive, area

pytestmark = pytest.mark.virtual_time

PERSON = thing(1, 0.9, 0)


async def stopped(**command):
    """Return a robot that has stopped for a person whom the camera sees, and another observer should but does not."""
    drive = Drive(safe="low", **command)
    drive.sees("other")
    drive.sees("camera", PERSON)
    assert (await drive.speed(1), drive.why) == (0, "")
    return drive


@pytest.mark.long_cases
@pytest.mark.parametrize(
    "blind",
    [None, {"covers": None, "is_partial": True}, {"covers": None}, {"covers": area(5, 5, 9, 9)}],
)
@pytest.mark.parametrize("guard", [{}, {"watched": {"range_m": 3}}, {"requires": ["camera"]}])
async def test_robot_stays_until_the_only_camera_that_saw_the_person_sees_nobody(guard, blind):
    drive = await stopped(**guard)
    del drive.scans["camera"]
    if blind:
        drive.sees("camera", **blind)
    assert await drive.speeds(6) == {0}
    assert {fallback for _, _, fallback in drive.sent} == {0}
    drive.sees("camera")
    assert await drive.speeds(0.9) == {0}
    assert await drive.speed(0.3) == FULL


@pytest.mark.slow_cases
@pytest.mark.parametrize(
    ("name", "fields", "speed"),
    [
        ("new", {}, FULL),
        ("new", {"covers": None}, 0),
        ("new", {"covers": area(-9, -9, 9, 9, kinds=("pallet",))}, 0),
        ("new", {"covers": area(-9, -9, 9, 9, is_nominal=True)}, 0),
        ("new", {"delay_ms": 9_000}, 0),
    ],
)
async def test_only_a_new_view_of_the_place_releases_a_lost_person(name, fields, speed):
    drive = await stopped()
    del drive.scans["camera"]
    await drive.speed(2)
    drive.sees(name, **fields)
    assert await drive.speed(2) == speed


@pytest.mark.slow_cases
@pytest.mark.parametrize("after_s", [0.8, 3])
@pytest.mark.parametrize(
    ("seen", "speed"),
    [(thing(2, 1.2, 0), FULL), (thing(2, 1.7, 0), 0), (thing(2, 0.9, 0, kind="pallet"), 0)],
)
async def test_observer_that_detects_the_person_takes_over(after_s, seen, speed):
    drive = await stopped()
    del drive.scans["camera"]
    await drive.speed(after_s)
    drive.sees("other", seen)
    await drive.speed(0.5)
    drive.sees("other")
    assert await drive.speed(2) == speed


@pytest.mark.slow
async def test_person_whom_two_cameras_saw_is_held_until_either_returns():
    drive = await stopped()
    drive.sees("second", PERSON)
    await drive.speed(1)
    del drive.scans["camera"], drive.scans["second"]
    assert await drive.speeds(5) == {0}
    drive.sees("camera")
    assert await drive.speed(1.2) == FULL


@pytest.mark.slow_cases
@pytest.mark.parametrize("ys", [[0.4], [3, 2, 1, 0.4, 0.4, 0.4, -1]], ids=["ghost", "passer-by"])
async def test_other_detection_beside_a_lost_person_releases_nothing(ys):
    drive = await stopped()
    del drive.scans["camera"]
    await drive.speed(2)
    for y in ys:
        drive.sees("other", thing(2, 0.9, y))
        await drive.speed()
    drive.sees("other")
    assert await drive.speeds(3) == {0}


async def test_brief_ghost_of_a_passing_observer_does_not_hold_a_robot_under_a_camera():
    drive = Drive(safe="low")
    drive.sees("camera")
    drive.sees("passing", PERSON)
    assert await drive.speed(0.2) == 0
    drive.sees("passing", covers=area(5, 5, 9, 9))
    assert await drive.speed(1.3) == FULL


async def test_person_who_was_out_of_range_at_the_last_scan_is_kept():
    drive = Drive(safe="low")
    drive.sees("other")
    drive.sees("camera", thing(1, 15, 0))
    await drive.speed(1)
    del drive.scans["camera"]
    drive.pose = 14.5, 0, 0
    assert await drive.speed(3) == 0


@pytest.mark.parametrize("blind", [None, {"covers": None, "is_partial": True}])
async def test_ground_of_a_failed_camera_stays_unknown_without_watched(blind):
    drive = Drive(safe="low")
    drive.sees("behind", covers=area(-9, -9, 0, 9))
    drive.sees("camera")
    assert await drive.speed(0.6) == FULL
    del drive.scans["camera"]
    if blind:
        drive.sees("camera", **blind)
    await drive.speed(0.6)
    assert await drive.speeds(5) == {CRAWL}
    drive.world.floor_state.release_lost()
    assert await drive.speed() == FULL


async def test_companion_who_leaves_does_not_take_the_lost_person_along():
    drive, companion = await stopped(), thing(2, 0.9, 0.4)
    drive.sees("camera", PERSON, companion)
    drive.sees("other", companion)
    await drive.speed()
    del drive.scans["camera"]
    await drive.speed(2)
    drive.sees("other")
    assert await drive.speeds(3) == {0}


async def test_crawling_robot_stops_for_a_lost_person_although_no_observer_is_left():
    drive = Drive(safe="low")
    drive.sees("camera", thing(1, 3, 0), thing(2, 30, 0))
    await drive.speed()
    drive.scans.clear()
    assert await drive.speed(3) == CRAWL
    drive.pose = 2, 0, 0
    assert await drive.speed() == 0
    assert [each.object.x_m for each in drive.world.floor("hall").cautious] == [3, 30]


async def test_fallback_follows_what_is_still_seen():
    drive = await stopped(requires=["other"])
    del drive.scans["other"]
    assert await drive.speeds(3) == {0}
    drive.sees("camera", thing(1, 1.1, 0))
    assert await drive.speed() == 0.1
    drive.sees("camera")
    assert await drive.speed() == CRAWL


@pytest.mark.parametrize("lost", ["pose", "has_model"])
async def test_last_value_holds_without_a_pose_or_a_model_until_the_release(lost):
    drive = await stopped()
    setattr(drive, lost, None)
    await drive.speed(0.6)
    drive.sees("camera")
    assert await drive.speeds(3) == {0}
    drive.command.release()
    assert await drive.speeds(1) == {CRAWL}


async def test_one_release_suffices_although_it_leaves_the_model_without_inputs():
    drive = await stopped()
    drive.scans.clear()
    assert await drive.speeds(6) == {0}
    drive.world.floor_state.release_lost()
    drive.command.release()
    assert await drive.speed() == CRAWL


@pytest.mark.parametrize(("has_model", "after_s"), [(True, 0.1), (False, 0.6)])
async def test_release_does_not_apply_to_a_later_failure(has_model, after_s):
    drive = await stopped()
    drive.command.release()
    drive.has_model = has_model
    await drive.speed(after_s)
    drive.command.on_failure("the worker has died")
    assert await drive.speeds(0.2) == {0}


async def test_release_does_not_start_a_robot_beside_a_detected_person():
    drive = await stopped(requires=["other"])
    del drive.scans["other"]
    await drive.speed(1)
    drive.command.release()
    assert await drive.speeds(1) == {0}


async def test_safest_value_holds_from_the_start_to_the_first_evidence_and_after_the_stop():
    drive = Drive(safe="low", requires=["camera"])
    drive.sees("other")
    assert await drive.speeds(2) == {0}
    drive.sees("camera")
    await drive.speed()
    assert drive.sent[-1] == (FULL, 500, CRAWL)
    drive.command.stop()
    assert (drive.sent[-1][::2], drive.command.payload(drive.command.settings.safest)) == (
        (0, 0),
        b"0.0",
    )


@pytest.mark.parametrize(
    ("safe", "safest", "values"),
    [
        ("low", -2, [-1, 0.1, 0.2]),
        ("high", 2, [0.2, 0.2, 1]),
        ("zero", 0, [0, 0.1, 0.2]),
        (None, 0.2, [0.2, 0.2, 0.2]),
    ],
)
async def test_directions(safe, safest, values):
    drive = Drive(floor={"pose": [0, 0, 0]}, min=-2, max=2, safe=safe)
    assert drive.sent[-1][0] == safest
    for result, value in zip((-1, 0.1, 1), values, strict=True):
        drive.give(result)
        assert drive.sent[-1] == (result, 500, value)


@pytest.mark.slow
@pytest.mark.parametrize("safe", ["low", None])
async def test_chatter_is_described_and_the_command_waits_for_steady_evidence(safe):
    drive = Drive(safe=safe)
    await asyncio.sleep(0.5)
    for _ in range(8):
        drive.sees("camera", delay_ms=350)
        await drive.speed()
        drive.scans.clear()
        await drive.speed(0.3)
    assert drive.command.status.fallbacks == 3
    lapses, share, why, overdue_ms = drive.command.lapses.chatter(time.monotonic_ns())
    assert (lapses, round(share, 1), round(overdue_ms, -1)) == (8, 0.6, 250)
    assert why == "the scan of camera is older than 500 ms"
    drive.sees("camera")
    assert await drive.speed(1.7) == FULL
    await drive.speed(14)
    assert drive.command.lapses.chatter(time.monotonic_ns()) is None


@pytest.mark.parametrize(
    ("seen", "speed"),
    [(thing(1, 0.3, 0, kind="robot"), FULL), (thing(1, 0.6, 0, kind="robot"), 0), (thing(1, 0.1, 0), 0)],
)  # fmt: skip
async def test_robot_is_not_its_own_obstacle_even_after_the_camera_has_died(seen, speed):
    drive = Drive(NEAR | {"kinds": []}, {"body": {"kind": "Robot"}}, safe="low")
    drive.sees("other")
    drive.sees("camera", seen)
    await drive.speed(0.5)
    del drive.scans["camera"]
    assert await drive.speeds(3) == {speed}


async def test_unusable_output_holds_the_last_value_until_the_release():
    drive = Drive(floor={"pose": [0, 0, 0]}, safe="low")
    drive.give(0.1, age_ms=200)
    assert drive.sent[-1] == (0.1, 300, 0.1)
    drive.give(math.nan)
    assert drive.sent[-1] == (0.1, 2_000, 0.1)
    drive.command.release()
    assert drive.sent[-1][0] == CRAWL


async def test_observer_with_a_period_of_two_seconds_causes_no_lasting_chatter():
    drive = Drive(floor={"pose": [0, 0, 0]}, safe="low")
    drive.has_model = drive.pose = None
    for _ in range(6):
        drive.give(FULL)
        await asyncio.sleep(2)
    assert drive.command.status.fallbacks == 3


async def test_command_that_waits_for_steady_evidence_still_stops_and_notices_a_lapse():
    drive = Drive(floor={"pose": [0, 0, 0]}, safe="low")
    drive.has_model = drive.pose = None
    for value in (FULL, math.nan) * 3:
        drive.give(value)
    drive.give(0)
    assert drive.sent[-1][0] == 0
    drive.give(0, age_ms=450)
    await drive.speed()
    assert drive.why == "the model has given no result for 500 ms"


async def test_robot_waits_after_a_start_until_every_observer_can_have_reported():
    drive = Drive(safe="low")
    drive.sees("other")
    assert await drive.speeds(0.4) == {0}
    assert await drive.speed(0.2) == FULL


async def test_lost_person_beyond_the_braking_distance_gives_the_fallback():
    drive = Drive(safe="low")
    drive.sees("other")
    drive.sees("camera", thing(1, 4, 0))
    assert await drive.speed(0.6) == FULL
    drive.sees("camera", covers=area(5, 5, 9, 9))
    assert (await drive.speed(), drive.why) == (CRAWL, "camera has lost sight of a person nearby")


async def test_observer_of_other_kinds_does_not_replace_a_failed_camera():
    drive = Drive(safe="low")
    drive.sees("behind", covers=area(-9, -9, 0, 9))
    drive.sees("stock", covers=area(-9, -9, 9, 9, kinds=("pallet",)))
    drive.sees("camera")
    assert await drive.speed(0.6) == FULL
    drive.sees("camera", covers=None, is_partial=True)
    assert await drive.speed() == CRAWL


async def test_robot_that_was_released_after_its_start_crawls_on_when_a_person_has_left():
    drive = Drive(safe="low", requires=["absent"])
    drive.command.release()
    drive.sees("camera", PERSON)
    assert await drive.speed() == 0
    drive.sees("camera")
    assert await drive.speed() == CRAWL


async def test_lost_robot_does_not_become_the_own_body_when_this_one_reaches_it():
    drive = Drive(NEAR | {"kinds": []}, {"body": {"kind": "robot"}}, safe="low")
    drive.sees("camera", thing(1, 2, 0, kind="robot"))
    await drive.speed()
    drive.sees("camera", covers=area(3, 3, 9, 9))
    await drive.speed()
    drive.pose = 1.8, 0, 0
    assert await drive.speed() == 0
