"""Inputs that device.toml fills from the floor."""

import json
import math
import re
from random import Random

import numpy as np
import pytest
from msgspec.structs import replace

from flockmq_agent.contract.errors import ConfigError
from flockmq_agent.contract.messages import Obstacle
from flockmq_agent.contract.payloads.floor import Coverage
from flockmq_agent.core.interfaces.backend import TensorInfo
from flockmq_agent.engine.results import InputRefused
from flockmq_agent.engine.tensors.named_arrays import arrays_of
from flockmq_agent.inference.local.field_inputs import make
from flockmq_agent.world.evidence.floor_basis import oldest_scan
from flockmq_agent.world.floor.geometry import from_pose
from flockmq_agent.world.floor.ground import Sector
from flockmq_agent.world.floor.own_pose import OwnPose
from flockmq_agent.world.reducer import World
from tests.agent.world.floor_messages import HALL, layout, pose, scan, thing
from tests.agent.world.world_inputs import SITE, WALL_MS, S, clock, delivered, measurement

START_NS = 100 * S
ZONE = "floor/hall/zones.press"
NEAREST = "floor/hall/nearest"


def world_of(*messages):
    world = World(SITE, "robot")
    world.apply_batch(messages, START_NS)
    return world


def fields_at(source, world, after_s=0.0):
    fields = make("robot", {"inputs": {"x": source}})
    fields.look(world, START_NS + int(after_s * S))
    return fields


def values(source, world, after_s=0.0):
    return [round(float(each), 3) for each in fields_at(source, world, after_s).inputs()["x"]]


def test_nearest_objects_are_relative_predicted_and_padded():
    walker, far, pallet = thing(1, 10, 9, vy=-2), thing(2, 6.5, 5), thing(3, 10, 6, kind="pallet")
    world = world_of(pose(10, 5, math.pi / 2), scan(walker, far, pallet))
    near = {"nearest": 3, "kinds": ["Person"], "of": ["x", "y", "vx", "vy", "present"]}
    assert values(near, world, 0.5) == [3, 0, -2, 0, 1, 0, 3.5, 0, 0, 1, 0, 0, 0, 0, 0]
    polar = {"nearest": 1, "of": ["distance", "bearing", "error", "age"]}
    assert values(polar, world, 0.5) == [1, 0, 0.2, 0.5]


def test_obstacle_that_was_reported_once_is_no_old_evidence():
    event = Obstacle("rock", "present", "", 0, 1, WALL_MS, 60_000, x_m=3, y_m=4, frame="hall")
    rock = delivered(
        "a", clock(0), f"flock/v1/{SITE}/obstacle/a/rock", event, published_ns=START_NS
    )
    fields = fields_at(
        {"nearest": 1, "of": "distance"}, world_of(layout("robot", (0, 0, 0)), rock), 59
    )
    assert list(fields.inputs()["x"]) == [5]
    assert fields.state_age_ns() == 0


def test_floor_without_scans_is_not_surveyed(monkeypatch):
    monkeypatch.setattr(Sector, "ground", lambda *_: pytest.fail("the ground was computed"))
    fields = fields_at({"nearest": 1, "of": "distance"}, world_of(pose(0, 0)), 0.25)
    assert fields.floor.oldest() == (S // 4, "the pose of this device")


@pytest.mark.parametrize(
    ("own", "why"),
    [
        (None, "none has arrived yet"),
        (OwnPose("hall", START_NS - 2 * S, (0, 0, 0)), "the last one is too old"),
        (OwnPose("yard", START_NS, (0, 0, 0)), "is on the floor yard, not on hall"),
    ],
)
def test_missing_pose_is_explained_by_its_cause(own, why):
    world = world_of(scan(thing(1, 4, 0)))
    world.floor_state.set_own_pose(own)
    with pytest.raises(InputRefused, match=why):
        values("floor/hall/nearest.distance_m", world)


def test_own_pose_is_used_before_it_is_reported():
    world = world_of(pose(0, 0), scan(thing(1, 4, 0)))
    world.floor_state.set_own_pose(OwnPose("hall", START_NS, (1, 0, 0)))
    assert values({"nearest": 1, "of": "x"}, world) == [3]


@pytest.mark.parametrize(
    "source", [{"nearest": 1}, {"grid": [2, 2], "cell_m": 1}, f"{NEAREST}.distance_m"]
)
def test_robot_without_a_current_pose_has_no_inputs(source):
    world = world_of(pose(0, 0), scan(thing(1, 4, 0), ttl_ms=5_000))
    assert values(source, world, 1.4)
    for after_s in (1.6, 3):
        with pytest.raises(InputRefused, match="no current pose"):
            values(source, world, after_s)
    assert values(source, world_of(layout("robot", (0, 0, 0)), scan(ttl_ms=5_000)), 3)


@pytest.mark.parametrize("source", [{"nearest": 1, "of": "present"}, f"{NEAREST}.present"])
def test_floor_is_empty_only_with_a_living_agent_and_never_for_a_device_with_commands(source):
    world = world_of(layout("robot", (0, 0, 0)))
    with pytest.raises(InputRefused, match="no agent sends heartbeats"):
        values(source, world)
    world.floor_state.set_frames_with_agents(frozenset(["hall"]))
    assert values(source, world) == [0]
    world = world_of(layout("robot", (0, 0, 0)))
    world.floor_state.set_frames_with_agents(frozenset(["hall"]))
    world.floor_state.required.add(S, (), 5)
    with pytest.raises(InputRefused, match="no observer reports"):
        values(source, world)


@pytest.mark.parametrize("source", [{"nearest": 1, "of": "present"}, f"{NEAREST}.present"])
def test_floor_without_observers_is_not_taken_for_empty(source):
    world = world_of(layout("robot", (0, 0, 0)), scan())
    assert values(source, world) == [0]
    with pytest.raises(InputRefused, match="no observer reports on the floor hall"):
        values(source, world, 1)
    assert values([source, f"{ZONE}.watched"], world, 1) == [0, 0]


def test_paths_count_zones_and_find_the_nearest():
    things = thing(1, 4, 2), thing(2, 4.5, 2.5, kind="pallet"), thing(3, 0, 2)
    world = world_of(layout(), pose(0, 0), scan(*things), measurement("robot", "load", kg=7))
    expected = {
        f"{ZONE}.person": 1, f"{ZONE}.count": 2, f"{ZONE}.at_least": 2, f"{ZONE}.watched": 1, f"{ZONE}.dog": 0,
        f"{ZONE}.pallet.at_least": 1, f"{NEAREST}.person.distance_m": 2, f"{NEAREST}.bearing_rad": 1.571,
        f"{NEAREST}.dog.distance_m": 100, f"{NEAREST}.dog.present": 0, "sensor/robot/load/kg": 7,
    }  # fmt: skip
    assert values(list(expected), world) == list(expected.values())


def test_model_waits_for_an_unwatched_zone_unless_it_is_told():
    world = world_of(layout(), scan(thing(1, 4, 2), covers=None))
    reason = "inputs.x: the zone press is not watched for the class person"
    with pytest.raises(InputRefused, match=reason):
        values(f"{ZONE}.person", world)
    assert fields_at(f"{ZONE}.person", world).missing(world.snapshot()).startswith(reason)
    assert values([f"{ZONE}.person", f"{ZONE}.watched"], world) == [1, 0]
    with pytest.raises(InputRefused, match="has no zone pres; its zones are: press"):
        values("floor/hall/zones.pres.watched", world)


def test_zone_that_is_watched_for_other_kinds_has_no_count_of_people():
    world = world_of(layout(), scan(covers=Coverage(HALL.outline, kinds=("pallet",))))
    with pytest.raises(InputRefused, match="not watched for the class person"):
        values([f"{ZONE}.person", f"{ZONE}.watched"], world)
    assert values([f"{ZONE}.person", f"{ZONE}.person.watched"], world) == [0, 0]


def test_grid_is_a_view_from_above_with_the_device_facing_up():
    north = Coverage(((-9, 0), (9, 0), (9, 9), (-9, 9)))
    world = world_of(
        pose(0, 0, math.pi / 2), scan(thing(1, -1.5, 1.5), thing(2, 2.1, 0), covers=north)
    )
    assert values({"grid": [4, 4], "cell_m": 1}, world) == [1] + 7 * [0] + 8 * [-1]


@pytest.mark.parametrize("seed", range(3))
def test_grid_is_watched_where_the_floor_is(seed):
    random = Random(seed)

    def polygon(size):
        x, y = random.uniform(-3, 3), random.uniform(-3, 3)
        turns = sorted(random.uniform(0, math.tau) for _ in range(9))
        return tuple(from_pose((x, y, turn), random.uniform(0.2, size), 0) for turn in turns)

    for _ in range(10):
        place = 0.3, -0.2, random.uniform(-3, 3)
        scans = [scan(device=name, covers=Coverage(polygon(7), (polygon(2),))) for name in "ab"]
        world = world_of(pose(*place), *scans)
        centres = [(2.25 - row / 2, 3 - column / 2) for row in range(10) for column in range(13)]
        expected = [world.floor("hall").is_watched(*from_pose(place, *at)) - 1 for at in centres]
        assert values({"grid": [10, 13], "cell_m": 0.5}, world) == expected


def test_age_is_that_of_the_oldest_ground():
    north = Coverage(((-9, 0), (9, 0), (9, 9), (-9, 9)))
    world = world_of(pose(0, 0), scan(delay_ms=300), scan(device="near", covers=north, delay_ms=20))
    fields = fields_at({"nearest": 1}, world, 0.1)
    fields.inputs()
    assert (fields.state_age_ns(), fields.oldest) == (400_000_000, "the scan of camera/door")
    assert fields.floor.basis().newest_scan_ns() == START_NS - 20_000_000


@pytest.mark.parametrize("shape", [(1, 4, 5), (1, 20), (4, 5), (20,), (1, 4, 5, 1), (1, 1, 4, 5)])
def test_rows_take_the_shape_of_the_model(shape):
    fields = fields_at({"nearest": 4}, world_of(pose(0, 0), scan(thing(1, 2, 1))))
    tensors = [TensorInfo(shape, "float32", name="x")]
    fields.fit(tensors)
    (array,) = arrays_of(fields.inputs(), tensors)
    assert array.shape == shape
    assert np.ravel(array)[:6].tolist() == [2, 1, 0, 0, 1, 0]


@pytest.mark.parametrize(
    ("source", "name", "shape", "reason"),
    [
        ({"nearest": 4}, "x", (1, 5, 4), "(4, 5), but the model takes (1, 5, 4); write nearest = 5 and 4 names"),
        ({"nearest": 4}, "x", (1, 12), "change nearest or of to give 12 values"),
        ({"grid": [8, 8], "cell_m": 1}, "x", (1, 16, 32, 1), "write grid = [16, 32]"),
        ([{"nearest": 1}, f"{ZONE}.count"], "x", (1, 7), "inputs.x has 6 values, but the model takes (1, 7)"),
        ({"nearest": 4}, "near", (1, 4, 5), "closest key, inputs.x; the model takes near (1, 4, 5)"),
    ],
)  # fmt: skip
def test_mismatch_is_refused_with_what_would_fit(source, name, shape, reason):
    with pytest.raises(InputRefused, match=re.escape(reason)):
        fields_at(source, world_of()).fit([TensorInfo(shape, "float32", name=name)])


@pytest.mark.parametrize(
    ("source", "reason"),
    [
        ({"nearest": 0}, "nearest is 0; write how many"),
        ({"nearest": 1, "view_deg": 3.14}, "view_deg is 3.14; write degrees"),
        ({"nearest": 1, "range_m": "5 m"}, "write metres"),
        ({"nearest": True}, "nearest is True"),
        ({"nearest": 2, "of": ["z"]}, "`of` has 'z'; choose from x, y, vx"),
        ({"nearest": 2, "of": []}, "`of` is empty"),
        ({"nearest": 2, "kinds": [1]}, "kinds is [1]"),
        ({"nearest": 2, "cell_m": 1}, "cell_m does not work with nearest"),
        ({"grid": 32, "cell_m": 1}, "grid is 32; write rows and columns"),
        ({"grid": [32, 999], "cell_m": 1}, "from 1 to 128"),
        ({"grid": [32, 32]}, "cell_m is missing"),
        (json.loads('{"grid": [2, 2], "cell_m": NaN}'), "cell_m is nan"),
        ("floor/hall/people", "is not a value of a floor; write zones.ZONE.KIND"),
        ("floor/+/zones.press.count", "has a + for the frame"),
        ({"last": 4, "of": f"{ZONE}.count"}, "add every_s"),
    ],
)
def test_invalid_source_is_refused(source, reason):
    with pytest.raises(ConfigError, match=re.escape(reason)):
        make("robot", {"inputs": {"x": source}})


def test_kind_that_no_observer_detects_is_not_taken_for_absent():
    camera = scan(thing(1, 4, 0), covers=Coverage(HALL.outline, kinds=("person", "dog")))
    world = world_of(pose(0, 0), camera)
    assert values({"nearest": 1, "kinds": ["person"], "of": "x"}, world) == [4]
    with pytest.raises(InputRefused, match="no observer detects people; they detect dog, person"):
        values({"nearest": 1, "kinds": ["people"]}, world)


@pytest.mark.parametrize("turn", [0.7, 2.1, -2.8])
def test_turning_the_whole_scene_changes_no_input(turn):
    def inputs(origin):
        velocity = from_pose((0, 0, origin[2]), 0.5, -1)
        walker = thing(1, *from_pose(origin, 2.2, 1.4), *velocity)
        near = {"nearest": 1, "view_deg": 90, "of": ["x", "y", "vx", "vy", "distance", "bearing"]}
        return values(
            [near, {"grid": [6, 6], "cell_m": 1}], world_of(pose(*origin), scan(walker)), 0.1
        )

    assert inputs((0, 0, 0))[:4] == [2.25, 1.3, 0.5, -1]
    assert inputs((7, -3, turn)) == inputs((0, 0, 0))


def test_people_outside_of_the_sector_hide_nobody_in_it():
    world = world_of(
        pose(0, 0), scan(thing(1, -1, 0), thing(2, 0.5, -1), thing(3, 3, 2.9), thing(4, 6, 0))
    )
    assert values({"nearest": 2, "of": "x", "range_m": 5, "view_deg": 90}, world) == [3, 0]


@pytest.mark.parametrize(
    ("state", "age_ms", "count"),
    [("new", 0, 1), ("doubted", 0, 1), ("hidden", 900, 1), ("hidden", 1_100, 0)],
)
def test_track_that_the_map_leaves_out_reaches_the_inputs(state, age_ms, count):
    world = world_of(
        layout(), pose(0, 0), scan(replace(thing(1, 4, 2), state=state, age_ms=age_ms))
    )
    assert not world.floor("hall").objects
    assert values([{"nearest": 1, "of": "present"}, f"{ZONE}.person"], world) == [count, count]


@pytest.mark.parametrize(
    ("scans", "after_s"),
    [
        ([scan(thing(1, 2, 0)), scan(thing(1, 3, 0), device="other")], 0),
        ([scan(replace(thing(1, 3, 0), detected_at=(2, 0)))], 0),
        ([scan(replace(thing(1, 2.5, 0, vx=1), age_ms=500))], 0),
        ([scan(thing(1, 2, 0, vx=1))], 0.4),
        ([scan(replace(thing(1, 2, 0, vx=1), expected_at=(3, 0)))], 0.2),
        (
            [
                scan(replace(thing(1, 2, 0), state="hidden", age_ms=100)),
                scan(thing(1, 2.4, 0), device="b"),
            ],
            0,
        ),
    ],
    ids=[
        "fused with another",
        "filtered",
        "missed",
        "overdue",
        "off its course",
        "missed once beside another observer",
    ],
)
def test_object_counts_once_and_where_it_was_seen(scans, after_s):
    assert values({"nearest": 2, "of": ["x", "vx"]}, world_of(pose(0, 0), *scans), after_s) == [
        2,
        0,
        0,
        0,
    ]


@pytest.mark.parametrize(("detected", "free"), [((), 0), (("dog", "person"), 0), (("dog",), -1)])
def test_oblong_grid_has_the_objects_and_the_coverage_of_its_kinds(detected, free):
    things = (
        thing(1, 0.1, 0.1, kind="dog"),
        thing(2, 0.7, -0.3),
        thing(3, -0.7, 0.6),
        thing(4, 1.1, 0),
    )
    world = world_of(pose(0, 0), scan(*things, covers=replace(HALL, kinds=detected)))
    grid = values({"grid": [4, 3], "cell_m": 0.5, "kinds": ["person"]}, world)
    assert grid == [1 if cell in {2, 9} else free for cell in range(12)]


@pytest.mark.parametrize(
    ("fresh_m", "oldest"), [(2.1, "the scan of slow/door"), (2.7, "the pose of this device")]
)
def test_grid_is_as_old_as_its_pose_and_the_circle_around_it(fresh_m, oldest):
    fresh = Coverage(((-9, -9), (fresh_m, -9), (fresh_m, 9), (-9, 9)))
    world = world_of(pose(0, 0), scan(covers=fresh), scan(device="slow", delay_ms=300))
    world.floor_state.set_own_pose(OwnPose("hall", START_NS - S // 10, (0, 0, 0)))
    assert fields_at({"grid": [6, 8], "cell_m": 0.5}, world).floor.oldest()[1] == oldest


def test_refused_pose_ends_the_inputs_although_its_report_lives():
    world = world_of(pose(0, 0), scan())
    world.floor_state.set_own_pose(OwnPose("hall", START_NS, (0, 0, 0), problem="it is in degrees"))
    with pytest.raises(InputRefused, match="it is in degrees"):
        values({"nearest": 1}, world)


def test_robot_does_not_count_itself_in_a_zone_or_as_the_nearest():
    world = world_of(layout(), scan(thing(1, 4, 2, kind="robot")))
    world.floor_state.set_own_body("robot", 0.4)
    world.floor_state.set_own_pose(OwnPose("hall", START_NS, (4, 2, 0)))
    assert values([f"{ZONE}.count", f"{NEAREST}.bearing_rad"], world) == [0, 0]


def test_grid_tells_the_model_that_nobody_observes_and_is_no_evidence():
    fields = fields_at(
        [{"grid": [1, 1], "cell_m": 1}, {"nearest": 1, "of": "present"}], world_of(pose(0, 0))
    )
    assert list(fields.inputs()["x"]) == [-1, 0]
    assert not any(oldest_scan(*each) for each in fields.floor.basis().moments.items())


def test_path_reads_no_other_floor_than_it_names():
    with pytest.raises(InputRefused, match="the floor yard has no zone"):
        values("floor/yard/zones.press.count", world_of(layout(), pose(0, 0), scan()))
