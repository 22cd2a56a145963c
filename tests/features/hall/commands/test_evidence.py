"""Which scans give a result its age, and which ground must be watched."""

import asyncio
import math
import time

import pytest

from flockmq_agent.contract.messages import Obstacle, Resources
from flockmq_agent.contract.payloads.floor import Unplaced
from flockmq_agent.world.floor.observing import POSE_REPORT
from flockmq_agent.world.floor.own_pose import OwnPose
from tests.agent.world.floor_messages import layout, thing
from tests.agent.world.world_inputs import SITE, WALL_MS, clock, delivered, measurement
from tests.features.floor_tracker.simulation import box
from tests.features.hall.commands.drives import CRAWL, FULL, NEAR, Drive, area

pytestmark = pytest.mark.virtual_time

WEST, EAST, FAR = area(-20, -20, 2, 20), area(2, -20, 20, 20), area(90, -9, 110, 9)
PALLETS = area(-20, -20, 20, 20, kinds=("pallet",))
IRRELEVANT = [
    {"covers": FAR},
    {"covers": PALLETS},
    {"covers": None, "kinds": ("pallet",)},
    {"covers": None, "is_partial": True},
]
AHEAD = {"range_m": 4, "view_deg": 90}


@pytest.mark.slow_cases
@pytest.mark.parametrize("other", IRRELEVANT)
async def test_neither_reruns_nor_irrelevant_scans_renew_a_result(other):
    drive = Drive()
    drive.sees("camera", delay_ms=50)
    drive.sees("other", **other)
    assert await drive.speed() == FULL
    del drive.scans["camera"]
    assert await drive.speed(0.4) == FULL
    assert await drive.speed() == CRAWL
    assert drive.why == "the scan of camera is older than 500 ms"
    assert await drive.speeds(5) == {CRAWL}


@pytest.mark.parametrize("other", [*IRRELEVANT, {"covers": EAST}, {"covers": None}])
async def test_old_scan_that_adds_nothing_does_not_age_a_result(other):
    drive = Drive()
    drive.sees("camera")
    drive.sees("other", delay_ms=20_000, **other)
    assert await drive.speed() == FULL


@pytest.mark.parametrize("guard", [{}, {"watched": AHEAD}, {"requires": ["west", "east"]}])
async def test_lease_and_status_have_the_age_of_the_oldest_needed_scan(guard):
    drive = Drive(**guard)
    drive.sees("west", covers=WEST, delay_ms=100)
    drive.sees("east", covers=EAST, delay_ms=300)
    await drive.speed()
    assert drive.sent[-1] == (FULL, 200, CRAWL)
    assert (drive.command.status.age_ms, drive.command.status.oldest) == (300, "the scan of east")


@pytest.mark.parametrize("guard", [{}, {"watched": AHEAD}])
async def test_object_is_as_old_as_the_scans_of_those_who_see_it(guard):
    drive = Drive(**guard)
    drive.sees("lidar")
    drive.sees("stock", thing(2, 3, 0, kind="pallet"), delay_ms=600)
    drive.sees("camera", thing(1, 3.5, 0), delay_ms=600)
    assert await drive.speed() == CRAWL
    drive.sees("lidar", thing(1, 3.5, 0))
    assert await drive.speed() == FULL


@pytest.mark.parametrize(("delay_ms", "speed"), [(300, FULL), (600, CRAWL)])
async def test_body_of_another_robot_has_an_age_too(delay_ms, speed):
    drive = Drive(NEAR | {"kinds": ["person", "robot"]}, watched=AHEAD | {"kinds": ["person"]})
    drive.sees("lidar")
    drive.sees(f"r2/{POSE_REPORT}", thing(3, 3, 1, kind="robot"), covers=None, delay_ms=delay_ms)
    assert await drive.speed() == speed


@pytest.mark.parametrize("guard", [{}, {"watched": AHEAD}])
async def test_unwatched_zone_among_the_inputs_silences_no_other_input(guard):
    drive = Drive([NEAR, "floor/hall/zones.press.person"], safe="low", **guard)
    drive.hear(layout())
    drive.sees("near", covers=area(-9, -9, 9, 0.5))
    drive.sees("left", covers=area(-9, 0, 9, 9, blind=(box(3, 1, 5, 3),)))
    drive.command.release()
    assert await drive.speed(1) == CRAWL
    drive.sees("near", thing(1, 0.5, 0), covers=area(-9, -9, 9, 0.5))
    assert await drive.speed() == 0
    drive.command.release()
    assert await drive.speeds(0.2) == {0}


async def test_flag_of_a_zone_excuses_missing_scans_of_that_zone_only():
    drive = Drive([NEAR, "floor/hall/zones.press.watched"], safe="low")
    drive.hear(layout())
    drive.sees("far", covers=FAR)
    drive.sees("near", covers=area(-2, -2, 2, 0.5))
    assert await drive.speed(1) == FULL
    del drive.scans["near"]
    await drive.speed(0.6)
    assert await drive.speeds(4) == {CRAWL}


@pytest.mark.parametrize(("safe", "speed"), [(None, FULL), ("low", 0)])
async def test_input_for_a_kind_that_nobody_detects_stops_only_a_safe_command(safe, speed):
    drive = Drive([NEAR, NEAR | {"kinds": ["forklift"]}], safe=safe)
    drive.sees("camera", covers=area(-9, -9, 9, 9, kinds=("person",)))
    assert await drive.speed(1) == speed


async def test_zone_among_the_inputs_has_an_age_of_its_own():
    drive = Drive([NEAR, "floor/hall/zones.press.person"], watched={"range_m": 1})
    drive.hear(layout())
    drive.sees("west", covers=WEST)
    drive.sees("east", covers=EAST, delay_ms=600)
    assert await drive.speed() == CRAWL
    assert drive.why == "the scan of east is older than 500 ms"


async def test_each_required_observer_counts_by_its_own_scan_wherever_it_is():
    drive = Drive(requires=["a/door", "b"])
    drive.sees("a/yard", covers=FAR)
    drive.sees("b", covers=FAR)
    assert await drive.speed() == CRAWL
    drive.sees("a/door", covers=FAR, delay_ms=300)
    await drive.speed()
    assert drive.sent[-1] == (FULL, 200, CRAWL)


@pytest.mark.parametrize("guard", [{}, {"watched": AHEAD}, {"requires": ["near"]}])
async def test_observer_with_another_word_for_the_kind_is_no_evidence_and_is_named(guard):
    drive = Drive(**guard)
    drive.sees("near", covers=area(-9, -9, 9, 9, kinds=("pedestrian",)))
    drive.sees("far", covers=FAR)
    assert await drive.speed() == CRAWL
    assert "only pedestrian" in drive.why


@pytest.mark.parametrize(("cameras", "speed"), [(("door",), CRAWL), (("yard",), FULL)])
async def test_reading_of_a_camera_is_no_scan(cameras, speed):
    drive = Drive(requires=["gate/door"])
    drive.sees("lidar")
    drive.hear(measurement("gate", "door", person=1))
    assert await drive.speed() == CRAWL
    resources = Resources(0, 0, 0, None, 0, cameras=cameras)
    drive.hear(delivered("gate", clock(), f"flock/v1/{SITE}/resources/gate", resources))
    assert await drive.speed() == speed


@pytest.mark.parametrize(
    ("pose", "speed"),
    [
        ((-2.2, 0, 0), FULL), ((-1.6, 0, 0), CRAWL), ((1.7, 3, math.pi), FULL), ((50, 0, 0), CRAWL),
        ((1.5, 0, 2.4), FULL), ((1.5, 0, 2.0), CRAWL), ((-9, 18, -1.5), FULL), ((-9, 18, 1.5), CRAWL),
    ],
)  # fmt: skip
async def test_watched_sector_moves_and_turns_with_the_robot(pose, speed):
    drive = Drive(watched=AHEAD)
    drive.pose = pose
    drive.sees("west", covers=WEST)
    drive.sees("unstated", covers=None)
    assert await drive.speed() == speed


@pytest.mark.parametrize(
    ("blind", "floor", "why"),
    [
        (box(2, 1, 2.45, 1.45), {}, "the ground at (2.1, 1.1) is not watched for person"),
        (box(2, -9, 2.15, 9), {}, ""),
        (box(2, 0, 3, 1), {"solid": [box(2, 0, 3, 1)]}, ""),
        (box(2, -9, 9, 9), {"walls": box(-9, -9, 2, 9)}, ""),
        (box(-0.5, -0.5, 0.5, 0.5), {"body": {"kind": "robot", "radius_m": 0.6}}, ""),
        (box(8, 8, 9, 9), {"walls": box(20, 0, 30, 9)}, "the pose (0.0, 0.0) is inside a solid, or outside the walls"),
    ],
)  # fmt: skip
async def test_only_ground_on_which_somebody_can_stand_needs_watching(blind, floor, why):
    drive = Drive(floor=floor, watched=AHEAD)
    drive.sees("camera", covers=area(-9, -9, 9, 9, blind=(blind,)))
    assert (await drive.speed(), drive.why) == (CRAWL if why else FULL, why)


@pytest.mark.parametrize(("floor", "speed"), [({}, CRAWL), ({"walls": box(-9, -9, 9, 9)}, FULL)])
async def test_walls_must_be_watched_unless_a_floor_plan_gives_them(floor, speed):
    drive = Drive(NEAR | {"kinds": ["person", "wall"]}, floor, watched=AHEAD)
    drive.sees("camera", covers=area(-9, -9, 9, 9, kinds=("person",)))
    assert await drive.speed() == speed


@pytest.mark.parametrize(
    ("kinds", "watched", "speed"),
    [(["person", "robot"], [], CRAWL), (["person", "robot"], ["Person"], FULL), ([], [], CRAWL)],
)
async def test_ground_must_be_watched_for_each_kind(kinds, watched, speed):
    drive = Drive(NEAR | {"kinds": kinds}, watched=AHEAD | {"kinds": watched})
    drive.sees("camera", covers=area(-9, -9, 9, 9, kinds=("person",)))
    assert await drive.speed() == speed


async def test_result_is_as_old_as_the_oldest_of_its_kinds():
    drive = Drive(NEAR | {"kinds": ["person", "pallet"]})
    drive.sees("camera", covers=area(-9, -9, 9, 9, kinds=("person",)), delay_ms=300)
    drive.sees("stock", covers=PALLETS)
    await drive.speed()
    assert drive.sent[-1] == (FULL, 200, CRAWL)


@pytest.mark.parametrize(("sector", "lease_ms"), [({}, 500), ({"range_m": 7}, 200)])
async def test_slow_camera_counts_only_within_the_range(sector, lease_ms):
    drive = Drive(NEAR | sector)
    drive.sees("near", covers=area(-6, -6, 6, 6))
    drive.sees("slow", delay_ms=300)
    await drive.speed()
    assert drive.sent[-1] == (FULL, lease_ms, CRAWL)


@pytest.mark.parametrize(
    ("seen", "speed"),
    [(thing(1, 4, 2), CRAWL), (thing(1, 4, 4), FULL), (thing(1, 4, 2, kind="pallet"), FULL)],
)
async def test_object_in_a_zone_has_an_age_of_its_own(seen, speed):
    drive = Drive([NEAR, "floor/hall/zones.press.person"], watched={"range_m": 1})
    drive.hear(layout())
    drive.sees("lidar")
    drive.sees("camera", seen, delay_ms=600)
    assert await drive.speed() == speed


@pytest.mark.parametrize("guard", [{"watched": AHEAD}, {"requires": ["camera"]}])
@pytest.mark.parametrize(("has_floor_inputs", "speed"), [(True, CRAWL), (False, FULL)])
async def test_later_scans_prolong_only_a_result_without_floor_inputs(
    guard, has_floor_inputs, speed
):
    drive = Drive(**guard)
    drive.has_floor_inputs = has_floor_inputs
    drive.sees("camera", delay_ms=250)
    assert await drive.speed(0.2) == FULL
    drive.has_model = False
    assert await drive.speed(0.3) == speed
    assert await drive.speed(0.3) == CRAWL


@pytest.mark.parametrize("guard", [{"watched": AHEAD}, {"requires": ["camera"]}])
async def test_result_without_floor_inputs_ends_with_its_evidence_and_must_follow_its_return(guard):
    drive = Drive(**guard)
    drive.has_model = False
    drive.sees("camera", delay_ms=250)
    await drive.speed()
    drive.give(FULL)
    drive.scans.clear()
    assert (await drive.speed(0.2), await drive.speed()) == (FULL, CRAWL)
    drive.give(FULL)
    assert drive.sent[-1][0] == CRAWL
    drive.sees("camera")
    await drive.speed(0.2)
    for age_ms, speed in ((150, CRAWL), (50, FULL), (500, CRAWL)):
        drive.give(FULL, age_ms)
        assert drive.sent[-1][0] == speed


async def test_command_is_repeated_with_the_rest_of_its_lease_and_ends_with_the_stop():
    drive = Drive(floor={"pose": [0, 0, 0]}, min=None, max=None, age_max_ms=1_500)
    drive.has_model = drive.pose = None
    drive.give(-7)
    await drive.speed(2.6)
    assert [(value, round(ms, -2)) for value, ms, _ in drive.sent[1:]] == [
        (-7, 1_500),
        (-7, 500),
        (CRAWL, 2_000),
        (CRAWL, 2_000),
    ]
    drive.give(1)
    drive.give(math.nan)
    drive.command.on_failure("it fails")
    drive.command.stop()
    drive.give(1)
    await drive.speed(2)
    assert [value for value, _, _ in drive.sent[5:]] == [1, CRAWL, CRAWL]


@pytest.mark.parametrize("problem", [None, "the pose is refused"])
async def test_result_without_floor_inputs_needs_the_pose(problem):
    drive = Drive()
    drive.world.floor_state.set_own_pose(
        problem and OwnPose("hall", time.monotonic_ns(), (0, 0, 0), problem=problem)
    )
    drive.give(FULL)
    assert drive.sent[-1][0] == CRAWL


async def test_no_ground_is_watched_while_a_fixed_pose_is_not_on_the_floor():
    drive = Drive(floor={"pose": [0, 0, 0]}, watched=AHEAD)
    drive.give(FULL)
    assert "no current pose" in drive.why


async def test_watched_replaces_the_sector_of_an_input_and_takes_no_kinds_from_zones():
    floor = {"body": {"kind": "robot"}, "walls": box(-1, -9, 9, 9)}
    drive = Drive([NEAR, "floor/hall/zones.press.pallet"], floor, watched={"range_m": 2})
    drive.hear(layout())
    drive.sees("near", covers=area(-1, -3, 3, 3, kinds=("person",)))
    drive.sees("slow", covers=area(3, -9, 9, 9, kinds=("person",)), delay_ms=600)
    drive.sees("stock", covers=area(2, 0, 6, 4, kinds=("pallet",)), delay_ms=300)
    await drive.speed()
    assert drive.sent[-1] == (FULL, 200, CRAWL)


async def test_object_of_any_kind_ages_a_model_that_takes_all():
    drive = Drive(NEAR | {"kinds": []}, watched=AHEAD)
    drive.sees("lidar")
    drive.sees("camera", thing(1, 3.5, 0), delay_ms=600)
    assert await drive.speed() == CRAWL


async def test_newest_sensor_of_a_required_device_counts_if_it_detects_one_of_the_kinds():
    drive = Drive(NEAR | {"kinds": ["person", "dog"]}, requires=["a"])
    drive.sees("a/quick", covers=None, kinds=("person",))
    drive.sees("a/slow", thing(1, 8, 0), covers=None, kinds=("person",), delay_ms=600)
    assert await drive.speed() == FULL


async def test_reading_of_a_program_counts_once_no_list_of_sensors_has_come():
    drive = Drive(requires=["gate/door"], age_max_ms=9_000)
    drive.sees("lidar")
    drive.hear(measurement("gate", "door", person=1))
    assert await drive.speed() == CRAWL
    await asyncio.sleep(6)
    assert await drive.speed() == FULL


async def test_obstacle_event_is_no_scan():
    drive = Drive()
    event = Obstacle(
        kind="person", state="present", approach="", distance_m=3, version=1, at_ms=WALL_MS, ttl_ms=60_000,
        x_m=3, y_m=0, frame="hall",
    )  # fmt: skip
    drive.hear(delivered("old", clock(), f"flock/v1/{SITE}/obstacle/old/o", event, published_ns=0))
    assert await drive.speed(0.7) == CRAWL
    drive.sees("camera", delay_ms=600)
    assert await drive.speed() == CRAWL
    # The event does not age with a slow camera's track of the same object.
    drive.sees("camera", drive.world.floor("hall").untracked[0].track, delay_ms=600)
    drive.sees("lidar")
    assert await drive.speed() == FULL


@pytest.mark.parametrize("guard", [{}, {"watched": AHEAD}, {"requires": ["lidar"]}])
@pytest.mark.parametrize(
    ("unplaced", "speed"),
    [
        (Unplaced(box(1, 0, 2, 1)), CRAWL),
        (Unplaced(box(8, 0, 9, 1)), FULL),
        (Unplaced(kinds=("pallet",)), FULL),
    ],
)
async def test_unlocated_detection_overrides_other_coverage(guard, unplaced, speed):
    drive = Drive(**guard)
    drive.sees("lidar")
    drive.sees("camera", covers=None, is_partial=True, unplaced=unplaced)
    assert await drive.speed() == speed


async def test_old_scan_of_watched_ground_is_lacking_only_once_it_is_too_old():
    drive = Drive(watched=AHEAD)
    drive.sees("camera")
    await drive.speed()
    assert not drive.command.decision.lacking
    drive.scans.clear()
    await drive.speed(0.7)
    assert drive.command.decision.lacking == "the scan of camera is older than 500 ms"


async def test_old_pose_of_another_robot_is_called_a_pose():
    drive = Drive(NEAR | {"kinds": ["robot"]})
    drive.sees("camera")
    drive.sees(f"r2/{POSE_REPORT}", thing(1, 3, 0, kind="robot"), covers=None, delay_ms=600)
    await drive.speed()
    assert drive.why == "the pose of r2 is older than 500 ms"
