"""A robot gets on with its work: beside shelves, at blind corners, and after a jump of its pose."""

import time

import pytest
from msgspec.structs import replace

from flockmq.features.hall.commands.pause_latch import PauseLatch
from flockmq.features.hall.commands.problems import CommandProblems
from flockmq_agent.world.floor.lost import LostTrack
from flockmq_agent.world.floor.observing import POSE_REPORT
from flockmq_agent.world.floor.own_pose import OwnPose
from tests.agent.world.floor_messages import thing
from tests.features.floor_tracker.simulation import box
from tests.features.hall.commands.drives import CRAWL, FULL, Drive, area

pytestmark = pytest.mark.virtual_time

CURVE = {
    "input": {"nearest": ["person"], "view_deg": 180},
    "curve": [[1, 0], [4, FULL]],
    "safe": "low",
}
REACH = {"range_m": 4, "view_deg": 120, "reach": True}
AISLE = {"solid": [box(-20, 1, 20, 2), box(-20, -2, 20, -1)]}


async def test_ground_and_people_behind_a_shelf_count_by_the_way_on_foot():
    drive = Drive(floor=AISLE, **CURVE, watched={"range_m": 4})
    drive.sees("lidar", covers=area(-9, -1, 9, 1))
    drive.sees("slow", thing(1, 1, 2.5), covers=area(-9, 2, 9, 9), delay_ms=900)
    assert await drive.speed(0.7) == FULL


async def test_wall_on_the_map_hides_nobody_whom_the_own_scanner_detects():
    drive = Drive(floor={"solid": [box(0.45, -20, 0.5, 20)]}, **CURVE)
    drive.sees("camera", covers=area(-9, -9, 0.45, 9))
    assert await drive.speed(0.7) == FULL
    drive.sees("robot/lidar", thing(2, 0.9, 0), covers=area(-9, -9, 0.45, 9))
    assert await drive.speed(0.5) == 0
    del drive.scans["robot/lidar"]
    assert await drive.speeds(4) == {0}


async def test_each_point_of_a_curve_counts_up_to_its_last():
    drive = Drive(**CURVE | {"curve": [[1, 0], [2, 0.3], [4, FULL]]})
    drive.sees("camera", thing(1, 2.1, 0))
    assert await drive.speed(0.7) == 0.36


@pytest.mark.parametrize(("edge_m", "speed"), [(5, FULL), (2.95, 1.05), (1.15, CRAWL)])
@pytest.mark.parametrize("source", [CURVE, {"safe": "low"}], ids=["curve", "model"])
async def test_unwatched_ground_slows_like_a_person_but_allows_the_fallback(source, edge_m, speed):
    drive = Drive(**source, watched=REACH | {"reach": source is CURVE or CURVE["curve"]})
    drive.sees("lidar", covers=area(-9, -9, edge_m, 9))
    assert await drive.speed(0.7) == pytest.approx(speed, abs=0.051)
    assert not drive.why
    drive.sees("lidar", thing(1, 1.1, 0), covers=area(-9, -9, edge_m, 9))
    assert await drive.speed() < CRAWL


async def test_unwatched_ground_within_the_first_point_is_missing_evidence():
    drive = Drive(**CURVE, watched=REACH)
    drive.sees("lidar", covers=area(-9, -9, 0.7, 9))
    assert await drive.speed(0.7) == 0
    assert "is not watched" in drive.why


async def test_blind_robot_has_its_fallback_although_its_body_covers_the_first_point():
    floor = {"body": {"kind": "robot", "radius_m": 0.4}}
    drive = Drive(floor=floor, **CURVE | {"curve": [[0.3, 0], [1, FULL]]}, watched=REACH)
    drive.sees("lidar")
    assert await drive.speed(0.7) == FULL
    drive.scans.clear()
    assert await drive.speed(0.7) == CRAWL


async def test_ground_of_a_camera_that_lags_is_merely_unwatched():
    drive = Drive(**CURVE, watched=REACH)
    drive.sees("lidar", covers=area(-9, -9, 2.95, 9))
    drive.sees("camera")
    assert await drive.speed(0.7) == FULL
    del drive.scans["camera"]
    assert min(await drive.speeds(2)) == pytest.approx(1.05, abs=0.051)


@pytest.mark.parametrize(("reach", "speed"), [(False, CRAWL), (True, 0.75)])
async def test_place_that_only_the_own_scanner_sees_empty_is_passed_at_the_fallback(reach, speed):
    drive = Drive(**CURVE, watched=REACH | {"reach": reach})
    drive.sees("camera", thing(1, 20, 0))
    await drive.speed(0.7)
    drive.pose, drive.scans = (17.5, 0, 0), {}
    drive.sees("robot/lidar", covers=area(10, -9, 30, 9, is_nominal=True))
    assert await drive.speed(3) == speed
    drive.pose = 19.9, -0.6, 0
    assert await drive.speed() == CRAWL
    drive.pose = 20.1, -0.6, 0
    assert await drive.speed() == FULL


@pytest.mark.parametrize(("safe", "sign"), [("low", 1), ("high", -1), ("zero", 1), ("zero", -1)])
async def test_value_rises_gradually_without_further_results_and_falls_at_once(safe, sign):
    low, high = (-FULL, FULL) if safe == "zero" else sorted((0, sign * FULL))
    drive = Drive(
        floor={"pose": [0, 0, 0]},
        safe=safe,
        fallback=0,
        min=low,
        max=high,
        rise_per_s=2,
        age_max_ms=9_000,
    )
    drive.has_model = drive.pose = None
    await drive.speed(0.5)
    drive.give(sign * 1.1)
    await drive.speed(0.6)
    assert [sign * value for value, _, _ in drive.sent] == [0, 0.4, 0.6, 0.8, 1, 1.1]
    drive.give(sign * 0.1)
    assert drive.sent[-1][0] == sign * 0.1
    await drive.speed()
    drive.give(-sign)
    assert drive.sent[-1][0] == (-sign * 0.2 if safe == "zero" else 0)


@pytest.mark.parametrize(("returns", "seconds"), [(False, 5), (True, 1)])
@pytest.mark.parametrize("pose", [(2, 0, 0), (0, 0, 2), (40, 0, 0)])
async def test_jump_of_the_pose_is_suspect_for_five_seconds_unless_it_is_undone(
    pose, returns, seconds
):
    drive = Drive(**CURVE)
    drive.suspects_jumps = True
    drive.sees("camera")
    assert await drive.speed(0.7) == FULL
    drive.pose = pose
    if returns:
        assert await drive.speed(0.5) == CRAWL
        drive.pose = 0, 0, 0
    assert await drive.speed() == CRAWL
    assert await drive.speeds(seconds - 0.2) == {CRAWL}
    assert "jumped" in drive.why
    assert await drive.speed(0.3) == FULL


@pytest.mark.parametrize("x_m", [0.5, 20.5])
async def test_robot_stops_for_somebody_at_either_pose_after_a_jump(x_m):
    drive = Drive(**CURVE)
    drive.suspects_jumps = True
    drive.sees("camera")
    await drive.speed(0.7)
    drive.pose = 20, 0, 0
    drive.sees("camera", thing(1, x_m, 0))
    assert await drive.speed() == 0


async def test_robot_without_a_pose_stops_for_somebody_at_its_last_one_and_crawls_on():
    drive = Drive(**CURVE)
    drive.sees("camera")
    await drive.speed(0.7)
    drive.pose = None
    assert await drive.speed(3) == CRAWL
    drive.sees("camera", thing(1, 0.5, 0))
    assert await drive.speed() == 0
    drive.sees("camera")
    assert await drive.speed() == CRAWL


def watched_by_problems(drive, latch=None):
    """Return a function that gives the problems that are due, by kind."""
    problems = CommandProblems(drive.command, "robot", latch)
    drive.command.on_publish.append(lambda _: problems.note(time.monotonic_ns()))
    return lambda: {
        each.kind: each
        for each in problems.problems(time.monotonic_ns())
        if (each.for_s or 0) >= each.after_s
    }


@pytest.mark.parametrize(
    ("tracks", "edge_m", "cause"),
    [
        ((thing(1, 0.3, 0.9),), 9, "a person is 0.9 m away, at (0.3, 0.9), says camera"),
        ((), 1.15, "is not watched"),
    ],
)
async def test_long_standstill_is_a_problem_with_its_cause(monkeypatch, tracks, edge_m, cause):
    monkeypatch.setattr("flockmq.features.hall.commands.problems.STANDSTILL_S", 2)
    drive = Drive(**CURVE, watched=REACH)
    problems = watched_by_problems(drive)
    drive.sees("camera")
    await drive.speed(0.7)
    drive.sees("camera", *tracks, covers=area(-9, -9, edge_m, 9))
    await drive.speed(1.9)
    assert not problems()
    await drive.speed(0.3)
    assert cause in problems()["standstill"].why
    drive.sees("camera")
    await drive.speed()
    assert not problems()


async def test_long_pause_is_a_standstill_at_any_value(monkeypatch):
    monkeypatch.setattr("flockmq.features.hall.commands.problems.STANDSTILL_S", 1)
    drive = Drive(**CURVE, pause={"topic": "p", "at": 0.3, "until": 0.5, "on": "1", "off": "0"})
    latch = PauseLatch(drive.command.config, is_own=False)
    drive.command.on_publish.append(latch.on_value)
    problems = watched_by_problems(drive, latch)
    drive.sees("camera", thing(1, 1.8, 0))
    assert await drive.speed(2) == 0.4
    assert "1.8 m away" in problems()["standstill"].why
    drive.sees("camera", thing(1, 2.2, 0))
    await drive.speed()
    assert not problems()


@pytest.mark.parametrize(
    ("view_deg", "speed", "is_named"),
    [(180, -1, True), (180, 1, False), (180, -0.1, False), (360, -1, False)],
)
async def test_driving_where_the_command_does_not_look_is_a_problem(view_deg, speed, is_named):
    drive = Drive(**CURVE | {"input": {"nearest": ["person"], "view_deg": view_deg}})
    problems, drive.pose = watched_by_problems(drive), None
    drive.sees("camera")
    own = OwnPose("hall", time.monotonic_ns(), (0, 0, 0))
    for step in range(1, 20):
        own = own.followed_by(own.at_ns + 10**8, (speed * step / 10, 0, 0))
        own = own._replace(velocity_mps=(speed, 0))
        drive.world.floor_state.set_own_pose(own)
        await drive.speed()
    assert ("direction" in problems()) == is_named


@pytest.mark.parametrize(
    ("fields", "is_named"),
    [
        ({}, False),
        ({"curve": [[0, 1], [1.5, 4]]}, True),
        ({"curve": [[0, 1], [1.5, 4]], "safe": None}, True),
        ({"curve": [[1, FULL], [4, 0]]}, True),
        ({"curve": [[1, FULL], [4, 0]], "safe": "high"}, False),
        ({"curve": [[1, FULL], [4, 0]], "safe": None}, False),
        ({"watched": REACH | {"reach": [[0, 1], [1.5, 4]]}}, True),
        ({"watched": REACH | {"reach": [[1, 0], [4, FULL]]}}, False),
        ({"curve": [[1, 0.1], [2, 0], [4, FULL]]}, True),
        ({"curve": [[0, FULL], [1, 0]], "input": "floor/hall/zones.press.count"}, False),
    ],
)
async def test_curve_whose_nearest_point_is_not_its_safest_is_named_at_the_start(fields, is_named):
    assert ("curve" in watched_by_problems(Drive(**CURVE | fields))()) == is_named


@pytest.mark.parametrize("watched", [REACH, REACH | {"reach": False}, None])
@pytest.mark.parametrize(
    ("is_doubted", "has_scans", "speed"), [(True, True, CRAWL), (True, False, 0), (False, True, 0)]
)
async def test_robot_that_restarts_at_a_possibly_occupied_place_crawls_on_as_before(
    watched, is_doubted, has_scans, speed
):
    drive = Drive(**CURVE, watched=watched)
    others = frozenset(), frozenset({"robot/lidar"})
    lost = LostTrack("hall", "camera", "", thing(1, 0.5, 0), 0, 3, *others, is_doubted)
    drive.world.floor_state.remember_lost([lost], time.monotonic_ns())
    if has_scans:
        drive.sees("robot/lidar")
    assert await drive.speeds(0.4) == {0}
    assert await drive.speed(1) == speed


async def test_camera_whose_view_narrows_has_not_failed():
    drive = Drive(safe="low")
    drive.sees("camera")
    assert await drive.speed(0.7) == FULL
    drive.sees("camera", covers=area(-1, -9, 9, 9))
    assert await drive.speeds(0.3) == {FULL}


async def test_possibly_occupied_place_of_a_vehicle_begins_at_the_edge_of_its_body():
    drive = Drive(**CURVE | {"input": {"nearest": ["robot"], "view_deg": 180}}, watched=REACH)
    others = frozenset(), frozenset({"robot/lidar"})
    lost = LostTrack("hall", "camera", "", thing(1, 3, 0, kind="robot"), 0, 3, *others, True)
    drive.world.floor_state.remember_lost([lost], time.monotonic_ns())
    drive.sees("robot/lidar")
    beside_a_point = await drive.speed(1)
    wide = replace(thing(2, 30, 0, kind="robot"), variance=(0.25, 0, 0.25, 0.1))
    drive.sees(f"r2/{POSE_REPORT}", wide, covers=None)
    assert CRAWL < await drive.speed(0.3) < beside_a_point


async def test_without_reach_a_tracker_is_believed_when_it_ends_a_missed_track():
    drive = Drive(safe="low")
    drive.sees("camera", person := thing(1, 0.5, 0))
    assert await drive.speed(1) == 0
    drive.sees("camera", replace(person, age_ms=100))
    assert await drive.speed() == 0
    drive.sees("camera")
    assert await drive.speed() == FULL
