"""A key that releases read differently never starts a robot, drops no detection, and can be settled in device.toml."""

import asyncio
import re
import tomllib
from itertools import count

import pytest

from flockmq.testing import LocalFleet, until
from sim.driving.geometry import Box
from tests.features.floor_tracker.devices import places, thing
from tests.features.hall.commands.vehicles import Vehicle, add_camera, repeat

pytestmark = [pytest.mark.virtual_time, pytest.mark.slow]
FAR = thing("person", 18, 0)
STAMP = {"header": {"stamp": {"sec": 17, "nanosec": 5}}}


async def start(fleet, scan, pose, **floor):
    robot = Vehicle("r1", 12)
    robot.scan, robot.said = lambda: scan, pose
    robot.tables["floor"] |= floor
    return await robot.start(fleet)


def remedies(device):
    return [each["do"] for each in device.report()["problems"] if each["kind"] == "ambiguous_key"]


@pytest.mark.parametrize(
    ("scan", "pose", "key"),
    [
        ([thing("person", 0.8, 0) | {"relative": True}], {}, "relative"),
        ([thing("person", 0.8, 0) | {"frameId": "self"}], {}, "frameId"),
        ([FAR | {"age_s": 2}], {}, "age_s"),
        ([FAR | {"age_s": 37}], {}, "age_s"),
        ([FAR | {"frameId": "base_link"}], {}, "frameId"),
        ([FAR | {"units": "cm"}], {}, "units"),
        ([FAR | {"header": {"age_ms": 900}}], {}, "age_ms"),
        ({"objects": []} | STAMP, {}, "stamp"),
        ([], {"is_valid": False}, "is_valid"),
        ([], {"map-id": "upstairs"}, "map-id"),
        ([], {"ageMs": 900}, "ageMs"),
        ([], STAMP, "stamp"),
    ],
)
async def test_robot_is_held_until_the_remedy_in_its_status_is_applied(scan, pose, key):
    async with LocalFleet() as fleet:
        robot = await start(fleet, scan, pose)
        assert await robot.limit_after(2) <= (0.2 if key == "stamp" else 0)
        await until(lambda: remedies(robot.device), "the problem")
        floor = tomllib.loads(re.search(r"ambiguous_keys = {.*?}", remedies(robot.device)[0])[0])
    assert floor == {"ambiguous_keys": {key: "ignore"}}
    async with LocalFleet() as fleet:
        robot = await start(fleet, scan, pose, **floor)
        assert (await robot.limit_after(2.5), remedies(robot.device)) == (1.5, [])


@pytest.mark.parametrize(
    ("choices", "xs"), [({}, [6, 18]), ({"relative": "read", "age_s": "read"}, [18])]
)
async def test_program_of_release_0_6_keeps_its_full_speed(choices, xs):
    async with LocalFleet() as fleet:
        scan = [thing("person", 6, 0) | {"relative": True, "age_s": 0.05}]
        robot = await start(fleet, scan, {"is_valid": True}, ambiguous_keys=choices)
        assert await robot.limit_after(3) == 1.5
        assert places(robot.device) == [("person", x, 0) for x in xs] + [("robot", 12, 0)]


async def test_own_keys_leave_a_zone_its_count_and_give_a_robot_no_coverage():
    own = {"age_s": 37, "relative": True, "normalized": True, "map": "a.yaml"}
    async with LocalFleet() as fleet:
        camera = await add_camera(fleet, [FAR | own], zones={"press": Box(17, -1, 19, 1).corners})
        robot = await start(fleet, None, {})
        await asyncio.sleep(3)
        assert camera.world.floor("map").zones["press"].count() == 1
        assert (robot.limit, places(robot.device)[0]) == (0, ("person", 18, 0))
        assert "camera/top sends the ambiguous key" in robot.why


@pytest.mark.parametrize("is_mapped", [False, True])
async def test_key_that_is_read_moves_a_detection_that_has_an_id(is_mapped):
    scan = [thing("person", 0.8, 0, id="Anna") | {"relative": True}]
    robot = Vehicle("r1", 12)
    robot.tables["floor"]["ambiguous_keys"] = {"relative": "read"}
    robot.tables["sensor"] = [{"name": "eye", "scan": {"topics": ["in"], "jq": "."}}]
    async with LocalFleet() as fleet:
        await robot.start(fleet)
        repeat(fleet, "r1", "in" if is_mapped else "local/flockmq/scan/front", lambda: scan)
        assert await robot.limit_after(2) == 0
        assert places(robot.device) == [("person", 12.8, 0), ("robot", 12, 0)]


async def test_somebody_whose_age_is_that_of_their_track_is_no_glimpse():
    ages_s = count(0, 0.2)
    async with LocalFleet() as fleet:
        robot = await start(fleet, [], {})
        await fleet.add_device({"device": "camera", "floor": {}})
        repeat(
            fleet,
            "camera",
            "local/flockmq/scan/top",
            lambda: [thing("person", 12.8, 0) | {"age_s": next(ages_s)}],
        )
        await asyncio.sleep(3)
        await fleet.kill("camera")
        assert await robot.limit_after(7) == 0


async def test_robot_whose_pose_may_be_unusable_also_counts_at_its_last_place():
    async with LocalFleet() as fleet:
        other = await Vehicle("r2", 13.2).start(fleet)
        robot = await start(fleet, [], {})
        await asyncio.sleep(2)
        other.said = {"x_m": 0, "frameId": "odom"}
        assert await robot.limit_after(8) == 0
        other.said = {"x_m": 0}
        assert await robot.limit_after(3) == 1.5


@pytest.mark.parametrize(
    "scan",
    [
        [thing("person", 12.8, 0) | {"source_frame": "self"}],
        [thing("person", 0.8, 0) | {"source_frame": "self"}],
        {"frame": "self", "objects": [thing("person", 0.8, 0) | {"parent_frame": "map"}]},
        {"frame": "self", "objects": [thing("person", 12.8, 0) | {"parent_frame": "map"}]},
    ],
)
async def test_detection_counts_with_and_without_a_former_word_for_its_frame(scan):
    async with LocalFleet() as fleet:
        robot = await start(fleet, scan, {})
        assert await robot.limit_after(2) == 0
        await until(lambda: remedies(robot.device), "the problem")


@pytest.mark.parametrize(("choice", "is_held"), [(None, True), ("read", True), ("ignore", False)])
async def test_age_of_a_pose_counts_for_other_robots(choice, is_held):
    other = Vehicle("r2", 15)
    other.said = {"ageMs": 900}
    other.tables["floor"]["ambiguous_keys"] = {"ageMs": choice} if choice else {}
    async with LocalFleet() as fleet:
        await other.start(fleet)
        robot = await start(fleet, [], {})
        assert (await robot.limit_after(4) <= 0.2) == is_held
        assert bool(remedies(robot.device)) == (choice is None)


async def stopping_place(pose, detection, choices):
    """Return the pose at which a robot that is pushed towards a person gets the command 0."""
    robot, person_x = Vehicle("r1", 12), 19.9
    robot.tables["floor"]["ambiguous_keys"] = choices
    robot.said = pose
    origin = (lambda: robot.x) if detection else (lambda: 0)
    robot.scan = lambda: [thing("person", person_x - origin(), 0) | detection]
    async with LocalFleet() as fleet:
        await robot.start(fleet)
        while robot.x < 16 or robot.limit:
            robot.x += 0.015
            await asyncio.sleep(0.01)
    return robot.x


@pytest.mark.parametrize("choices", [{}, {"ageMs": "read"}])
@pytest.mark.parametrize("is_of_pose", [True, False])
async def test_moving_robot_stops_as_early_as_with_the_documented_age(is_of_pose, choices):
    documented, ambiguous = [
        await stopping_place(*((age, {}) if is_of_pose else ({}, age | {"frame": "self"})), choices)
        for age in ({"age_ms": 250}, {"ageMs": 250})
    ]
    assert ambiguous == pytest.approx(documented, abs=0.1)


async def test_detection_with_an_ambiguous_frame_keeps_its_ambiguous_age():
    documented = await stopping_place({}, {"age_ms": 250, "frame": "self"}, {})
    ambiguous = await stopping_place({}, {"ageMs": 250, "frameId": "self"}, {})
    assert ambiguous == pytest.approx(documented, abs=0.1)


@pytest.mark.parametrize(("x", "bystander_x"), [(12.8, 24.8), (0.8, 0.8)])
async def test_bystander_at_one_place_of_a_detection_does_not_clear_the_other(x, bystander_x):
    async with LocalFleet() as fleet:
        await add_camera(fleet, [thing("person", bystander_x, 0)])
        robot = await start(fleet, [], {})
        await asyncio.sleep(2)
        robot.scan = lambda: [thing("person", x, 0) | {"source_frame": "self"}]
        assert await robot.limit_after(8) == 0
