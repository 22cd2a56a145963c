"""The floor on whole devices."""

import asyncio
import json
import math
import time

import pytest

from flockmq import Sighting
from flockmq.features.floor_tracker.landmarks import DETECTIONS_MIN
from flockmq.testing import LocalFleet, until
from flockmq_agent.contract.limits import SENSORS_MAX
from tests.features.floor_tracker.devices import Eyes, places, problems, scanning, send, thing
from tests.features.floor_tracker.simulation import HALL, box

pytestmark = pytest.mark.virtual_time
PRESS = {"press": box(0, 0, 2, 2)}
PERSON = thing("person", 1, 1)


def observer(name, lidar=None, **floor):
    """Return the configuration of a device whose program `lidar` covers the hall."""
    observers = {"lidar": {"covers": HALL} if lidar is None else lidar}
    return {"device": name, "floor": {"frame": "hall", "observers": observers, **floor}}


def robot_eyes(pose, things):
    """Return a robot's sensor, which gives its pose and the things in its own coordinates, under its own ids."""

    def look():
        x, y, heading = pose()
        seen = [(kind, complex(*place) - complex(x, y)) for kind, *place in things()]
        seen = [(kind, each / complex(math.cos(heading), math.sin(heading))) for kind, each in seen]
        sightings = tuple(
            Sighting(f"{kind}_{n}", kind, "", abs(each), each.real, each.imag, frame="self")
            for n, (kind, each) in enumerate(seen)
        )
        reading = {"x_m": x, "y_m": y, "heading_rad": heading}
        return {"reading": reading, "name": "pose", "sightings": sightings}

    return Eyes(look)


def record(device, prefix):
    """Return a list that gets the payload of each message whose topic contains `prefix`."""
    heard = []
    device.node.subscribe(lambda batch: heard.extend(m.payload for m in batch if prefix in m.topic))
    return heard


@pytest.mark.long
async def test_six_pallets_and_a_person_seen_by_three_robots_are_seven_objects_two_hops_away():
    start_s = time.monotonic()

    def now_s():
        return time.monotonic() - start_s

    def things():
        return [("Person", 1.2 * now_s(), 2), *(("Pallet", 1.5 * n, 5) for n in range(6))]

    links = [("r0", "r1"), ("r1", "r2"), ("r2", "relay"), ("relay", "desk")]
    async with LocalFleet("relay", links=links) as fleet:
        desk = await fleet.add_device({"device": "desk"})
        for n in range(3):
            eyes = robot_eyes(lambda n=n: (3 * n + 0.2 * now_s(), -n, n + 0.3 * now_s()), things)
            await fleet.add_device({"device": f"r{n}", "floor": {"pose": "pose"}}, sensor=eyes)
        await asyncio.sleep(2)
        for _ in range(7):
            await asyncio.sleep(0.13)
            floor = desk.world.snapshot().floor()
            (person,) = floor.nearest(0, 0, 9, "person")
            assert math.dist((person.x_m, person.y_m), things()[0][1:]) < 0.3
        assert places(desk)[:6] == [("pallet", 1.5 * n, 5) for n in range(6)]
        assert {each.observers for each in floor.objects.values()} == {("r0", "r1", "r2")}
        assert set(fleet.device("r0").world.snapshot().objects) == set(floor.objects)
        assert desk.world.snapshot().object_count() == 7
        assert ("r1", "person-0") in desk.world.snapshot().obstacles
        assert floor.poses["r1"] == pytest.approx(
            (3 + 0.2 * now_s(), -1, 1 + 0.3 * now_s()), abs=0.1
        )


async def test_fixed_sensor_is_placed_by_its_device_and_its_mount():
    lidar = {"mount": [1, 0, math.pi / 2], "range_m": 5, "view_deg": 90}
    async with LocalFleet() as fleet:
        post = await fleet.add_device(observer("post", lidar, pose=[10, 20, math.pi / 2]))
        await send(post, [{"kind": "person", "range_m": 3, "bearing_deg": 0}])
        floor = post.world.snapshot().floor("hall")
        assert places(post) == [("person", 7, 21)]
        assert [floor.is_watched(x, 21) for x in (4, 6, 11)] == [False, True, False]
        assert floor.poses["post"] == (10, 20, math.pi / 2)


@pytest.mark.slow
async def test_program_gives_the_pose_and_a_robot_whose_pose_stops_is_blind():
    async with LocalFleet() as fleet:
        robot = await fleet.add_device(observer("robot", {"range_m": 9}, pose="pose", zones=PRESS))
        fleet.run("robot", scanning(lambda: {"frame": "self", "objects": [thing("person", 2, 0)]}))
        topic = f"flock/v1/{robot.world.site}/sensor/robot/pose"
        for _ in range(4):
            await robot.publish(topic, json.dumps({"x_m": 1, "y_m": -1, "heading_deg": 90}))
            await asyncio.sleep(0.1)
        assert places(robot) == [("person", 1, 1)]
        assert robot.world.floor("hall").zones["press"].count() == 1
        await asyncio.sleep(1.8)
        assert robot.world.floor("hall").zones["press"].count() is None
        await until(lambda: "lidar has failed" in problems(robot))
        await until(lambda: "its position on the floor is unknown" in problems(robot))
        assert "the pose is too old" in problems(robot)
        assert places(robot) == [("person", 1, 1)], "the detection counts at the last pose"
        assert not robot.world.floor("hall").poses


async def test_program_needs_no_settings_and_its_ids_and_kinds_may_be_written_freely():
    ids = ["Person_7", "person 7", "人", 8]
    async with LocalFleet() as fleet:
        device = await fleet.add_device({"device": "a"})
        await send(
            device, [thing("Person", 2 * n, 0, id=each) for n, each in enumerate(ids)], "L_1"
        )
        snapshot = device.world.snapshot()
        assert places(device) == [("person", 2 * n, 0) for n in range(4)]
        assert {each.observers for each in snapshot.floor("map").objects.values()} == {("a/l-1",)}
        assert len(snapshot.obstacles) == 4
        assert {("a", "l-1-person-7"), ("a", "l-1-8")} < snapshot.obstacles.keys()


@pytest.mark.slow
async def test_program_that_signs_off_leaves_nothing_and_may_come_back():
    async with LocalFleet() as fleet:
        device = await fleet.add_device({"device": "a", "floor": {"zones": PRESS}})
        for _ in range(4):
            await send(device, {"objects": [PERSON], "covers": HALL})
        await send(device, b"")
        assert not device.world.snapshot().obstacles
        assert device.world.floor("map").zones["press"].count() is None
        await asyncio.sleep(15)
        assert (places(device), "lidar" in problems(device)) == ([], False)
        await send(device, [PERSON])
        assert places(device) == [("person", 1, 1)]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("scan", "cause"),
    [
        ([thing("person", 1_500, 2_000)], "2.5 km from the origin"),
        ({"frame": "odom", "objects": [PERSON]}, "'odom' is unknown"),
        (b'[{"\\ud800": 1}]', "has no `kind`"),
        (b"person at 1, 2", "not JSON"),
    ],
)
async def test_observer_whose_scans_are_all_refused_is_a_problem_until_one_is_good(scan, cause):
    async with LocalFleet() as fleet:
        device = await fleet.add_device(observer("a"))
        fleet.run("a", scanning(lambda: scan))
        await until(lambda: "lidar has failed" in problems(device), timeout=20)
        assert cause in problems(device)
        scan = [PERSON]
        await until(lambda: "has failed" not in problems(device))


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize("sightings", [(), (Sighting("p", "person", "", 1.0, 1.0, 1.0),)])
async def test_sensor_that_hangs_is_a_problem_and_its_zone_has_no_count(sightings):
    eyes = Eyes(lambda: {"sightings": sightings})
    floor = {"zones": PRESS, "observers": {"sensor": {"covers": HALL}}}
    async with LocalFleet() as fleet:
        device = await fleet.add_device({"device": "a", "floor": floor}, sensor=eyes)
        await asyncio.sleep(1)
        assert device.world.floor("map").zones["press"].count() == len(sightings)
        eyes.hangs = True
        await until(lambda: "it has made no scan" in problems(device))
        assert device.world.floor("map").zones["press"].count() is None
        await until(lambda: "the zone press is not watched" in problems(device))


@pytest.mark.slow
async def test_scan_topics_beyond_the_limit_are_a_problem():
    async with LocalFleet() as fleet:
        device = await fleet.add_device({"device": "a"})
        for number in range(SENSORS_MAX + 1):
            await send(device, [], f"lidar-{number}")
        await until(lambda: "publish under fewer names" in problems(device))


@pytest.mark.long
async def test_frame_that_nobody_else_uses_is_pointed_out():
    async with LocalFleet() as fleet:
        for name, frame in (("a", "hall"), ("b", "Hall")):
            device = await fleet.add_device(observer(name, frame=frame))
            fleet.run(name, scanning(list))
        await until(lambda: "they use hall" in problems(device))


@pytest.mark.slow
async def test_partition_heals_without_duplicates_and_ids_survive_a_restart():
    seen = []
    async with LocalFleet() as fleet:
        for name in "ab":
            await fleet.add_device(observer(name))
            fleet.run(name, scanning(lambda: seen))
        fleet.cut("a")
        await asyncio.sleep(8)
        seen += [thing("person", 2 * n, 0) for n in range(3)]
        await asyncio.sleep(1)
        a, b = (fleet.device(name).world for name in "ab")
        assert a.snapshot().objects.keys().isdisjoint(b.snapshot().objects)
        await fleet.heal()
        await asyncio.sleep(1)
        ids = set(a.snapshot().objects)
        assert (len(ids), set(b.snapshot().objects)) == (3, ids)
        for name in "ab":
            await fleet.restart(name)
            await asyncio.sleep(1)
            objects = fleet.device(name).world.snapshot().objects
            assert set(objects) == ids
            assert {each.observers for each in objects.values()} == {("a/lidar", "b/lidar")}


@pytest.mark.slow
async def test_landmarks_and_zones_survive_a_restart_and_a_look_deletes_the_landmark():
    async with LocalFleet() as fleet:
        device = await fleet.add_device(observer("a", remember=["pallet"], zones=PRESS))
        for _ in range(DETECTIONS_MIN):
            await send(device, [thing("pallet", 1, 1), PERSON])
        await fleet.restart("a")
        await asyncio.sleep(3)
        device = fleet.device("a")
        zone = device.world.floor("hall").zones["press"]
        assert (places(device), zone.count(), zone.at_least()) == ([("pallet", 1, 1)], None, 1)
        fleet.run("a", scanning(list))
        await until(lambda: not places(device), timeout=5)


@pytest.mark.slow
async def test_program_that_returns_after_a_restart_ends_its_earlier_obstacles():
    async with LocalFleet() as fleet:
        desk = await fleet.add_device({"device": "desk"})
        await send(await fleet.add_device({"device": "a"}), [thing("person", 1, 1, id="p")])
        await fleet.restart("a")
        await send(fleet.device("a"), [thing("person", 5, 5, id="q")])
        assert places(desk) == [("person", 5, 5)]
        assert [*desk.world.snapshot().obstacles] == [("a", "lidar-q")]


@pytest.mark.slow
async def test_only_appearing_changing_zones_and_leaving_are_acknowledged_events():
    async with LocalFleet() as fleet:
        desk = await fleet.add_device({"device": "desk"})
        device = await fleet.add_device(observer("a", zones=PRESS))
        events, kinds = record(desk, "/obstacle/"), set()
        desk.node.subscribe(
            lambda batch: kinds.update((m.qos, m.retained) for m in batch if "/tracks/" in m.topic)
        )
        for step in range(20):
            await send(device, [thing("person", 0.2 * step - 0.9, 1, id="p", score=0.9)])
        obstacle = desk.world.snapshot().obstacles["a", "lidar-p"].event
        assert (obstacle.x_m, obstacle.velocity_mps[0]) == pytest.approx((2.9, 1), abs=0.05)
        await send(device, [])
        events = [json.loads(each) for each in events]
        assert [(each["state"], each.get("zones", [])) for each in events] == [
            ("present", []), ("present", ["press"]), ("present", []), ("gone", []),
        ]  # fmt: skip
        assert (events[2]["score"], events[2]["velocity_mps"]) == (
            0.9,
            pytest.approx([1, 0], abs=0.1),
        )
        assert kinds == {(0, False)}


async def test_changes_tell_of_objects_that_come_move_and_go_and_of_their_zones():
    async def collect(stream, changes):
        async for change in stream:
            changes.append(change)

    async with LocalFleet() as fleet:
        device = await fleet.add_device(observer("a", zones=PRESS))
        objects, zones, usual = [], [], []
        for kinds, changes in ((["object"], objects), (["zone"], zones), ([], usual)):
            fleet.run("a", lambda d, k=kinds, c=changes: collect(d.changes(*k), c))
        await asyncio.sleep(0.1)
        for scan in ([], [PERSON], [PERSON], [PERSON], [thing("person", 1.2, 1)]):
            await send(device, scan)
        await asyncio.sleep(2.5)
        assert [each.value and each.value.x_m > 1 for each in objects] == [False, True, None]
        assert [each.value.count() for each in zones] == [None, 0, 1, None]
        assert {each.key for each in zones} == {("hall", "press")}
        assert not {each.kind for each in usual} & {"object", "zone"}


async def test_unreadable_scan_ends_the_coverage_at_once_and_keeps_the_objects():
    async with LocalFleet() as fleet:
        device = await fleet.add_device(observer("post"))
        await send(device, [PERSON])
        assert device.world.floor("hall").is_watched(0, 0)
        await send(device, b"[{")
        assert not device.world.floor("hall").is_watched(0, 0)
        assert (places(device), len(device.world.snapshot().obstacles)) == ([("person", 1, 1)], 1)


@pytest.mark.slow
async def test_zone_with_two_outlines_in_one_frame_is_a_problem_that_names_both_devices():
    async with LocalFleet() as fleet:
        await fleet.add_device(observer("a", zones={"press": box(0, 0, 9, 9)}, frame="yard"))
        await fleet.add_device(observer("b", zones=PRESS))
        edited = await fleet.add_device(observer("c", zones={"press": box(5, 5, 7, 7)}))
        await until(lambda: "the zone press has different outlines on b and c" in problems(edited))


@pytest.mark.slow
async def test_disputed_zone_is_not_watched_although_both_outlines_are_covered():
    async with LocalFleet() as fleet:
        first = await fleet.add_device(observer("a", zones={"press": box(0, 0, 1, 1)}))
        await send(first, [])
        assert first.world.floor("hall").zones["press"].count() == 0
        second = await fleet.add_device(observer("b", zones={"press": box(1, 1, 2, 2)}))
        await send(first, [])
        for floor in (first.world.floor("hall"), second.world.floor("hall")):
            assert floor.is_watched(2, 2)
            assert (floor.zones["press"].is_watched(), floor.zones["press"].count()) == (
                False,
                None,
            )


async def test_observer_without_coverage_reports_its_kinds():
    async with LocalFleet() as fleet:
        device = await fleet.add_device(observer("post", {"kinds": ["Pallet"]}))
        await send(device, [])
        assert device.world.floor("hall").observers[0].report.kinds == ("pallet",)


async def test_scan_ages_while_it_waits_for_the_end_of_a_long_turn(monkeypatch):
    async with LocalFleet() as fleet:
        device = await fleet.add_device(observer("a"))
        reports = record(device, "/tracks/")
        with monkeypatch.context() as patch:
            patch.setattr(device.node._mesh, "finish_bundles", lambda *_: 0)
            device.node.publish_nowait("local/flockmq/scan/lidar", [PERSON])
            await asyncio.sleep(0.2)
        device.node.request_flush()
        await until(lambda: reports, "the report")
        assert json.loads(reports[0])["delay_ms"] >= 199
