"""One camera model serves all lenses, mountings and postures."""

import asyncio
import json
import math

import numpy as np
import pytest

from bench.cameras.optics import ASPECT, Optics
from flockmq.features.cameras.detection.detections import Detection
from flockmq.features.cameras.floor_view import FloorView
from flockmq.features.cameras.geometry.camera import Camera, axes_of, rays_of
from flockmq.features.cameras.options import read_camera_options
from flockmq.features.cameras.setting import overridden
from flockmq.features.floor_tracker.scan_placer import ScanPlacer
from flockmq.testing import LocalFleet, until
from flockmq_agent.contract.errors import SensorError, SettingKeysError
from flockmq_agent.core.config.tables.floor import FloorConfig, ObserverConfig
from flockmq_agent.sensors.floor.poses import PoseHistory
from flockmq_agent.world.floor.geometry import contains
from tests.features.cameras.calibration.walks import WALL, Eye

PAIRS = WALL.pairs(7)
ROS = """image_width: 1280
image_height: 720
camera_matrix: {rows: 3, cols: 3, data: [719, 0, 639.5, 0, 719, 359.5, 0, 0, 1]}
distortion_model: equidistant
distortion_coefficients: {rows: 1, cols: 4, data: [0, 0, 0, 0]}
"""


def options_of(**options):
    return read_camera_options({"source": 0, "model": "unused", **options})


def view_of(pairs=PAIRS, aspect=ASPECT, pixels=None, **options):
    return FloorView(options_of(floor=np.array(pairs).tolist(), **options), aspect, pixels)


@pytest.mark.slow_cases
@pytest.mark.parametrize(
    ("optics", "posture", "place"),
    [
        (WALL, "upright", (6, -6)),
        (WALL, "upright", (1.3, 0)),
        (WALL, "short", (6, 1)),
        (WALL, "crouching", (6, 1)),
        (WALL, "lying", (6, 1)),
        (Optics(4, 90), "upright", (-1.3, 2.4)),
        (Optics(8, 90), "lying", (0.6, 1)),
        (Optics(10, 60), "lying", (4, 1)),
        (Optics(0.8, 0), "upright", (1, 0.2)),
        (Optics(0.3, 0), "lying", (5, 0)),
        (Optics(0.15, 0), "lying", (3, 0)),
    ],
)
def test_person_is_placed_where_they_are(optics, posture, place):
    found = view_of(optics.pairs(7)).place("person", optics.box(*place, posture, facing=1))
    assert found == pytest.approx(place, abs=0.3)


@pytest.mark.slow
def test_camera_below_head_height_knows_that_a_giant_may_be_near_with_hidden_legs():
    robot = Optics(1.2, 15)
    scan = view_of(robot.pairs(7)).scan([Detection("person", 1, robot.box(3, 0, "hidden"))], (), ())
    assert scan.detections[0].other[:2] == pytest.approx((3, 0), abs=0.5)


@pytest.mark.slow
def test_points_behind_a_fisheye_are_not_mirrored():
    lens = {"focal": (0.18, 0.32), "bend": (-0.33, -0.022, -0.003)}
    camera = Camera(options_of(lens=lens).lens, np.array([0, 0, 4.0]), axes_of(0, 0.5, 0))
    points = np.random.default_rng(0).random((90, 2))
    places = camera.on_floor(points)
    assert not view_of(np.c_[points, places][np.hypot(*places.T) < 20][:6], lens=lens).warning


def test_fisheye_may_be_flagged_as_python_writes_it(tmp_path):
    (tmp_path / "a").write_text(ROS)
    (tmp_path / "b").write_text(ROS.replace("distortion_model: equidistant", "fisheye_model: True"))
    assert options_of(lens=str(tmp_path / "a")) == options_of(lens=str(tmp_path / "b"))


@pytest.mark.slow
def test_no_box_gives_an_error_or_a_place_that_cannot_be_published():
    sides = np.sort(
        np.random.default_rng(0).choice([0, 0.1, 0.3, 0.301, 0.5, 0.9, 1], (300, 2, 2)), axis=1
    )
    found = [
        Detection(kind, 1, tuple(box))
        for box in sides.reshape(-1, 4).tolist()
        for kind in ("person", "cart")
    ]
    for optics in (WALL, Optics(4, 90), Optics(0.8, 0)):
        for each in (
            view_of(optics.pairs(7), heights_m={"cart": 0.8}).scan(found, (), ()).detections
        ):
            xx, xy, yy = each.covariance
            assert (math.hypot(each.x_m, each.y_m) < 30, xx > 0, xx * yy > xy * xy) == (True,) * 3


@pytest.mark.slow
def test_heights_of_people_reveal_a_squeezed_stream():
    view = view_of(Optics().pairs(6), 4 / 3)
    view.scan([Detection("person", 1, Optics().box(6, 1))] * 50, (), ())
    (found,) = view.scan([Detection("person", 1, Optics().box(6, 1, "hidden"))], (), ()).detections
    assert found.other[:2] == pytest.approx((6, 1), abs=0.3)


@pytest.mark.slow
def test_coverage_ends_where_people_are_too_small_for_the_detector():
    sizes = (416, 234), (160, 90), (32, 18)
    large, small, tiny = (view_of(pixels=each) for each in sizes)
    covered = [
        [contains(each.scan((), (), ()).covers, x, 0) for x in (4, 9)] for each in (large, small)
    ]
    assert covered == [[True, True], [True, False]]
    assert (tiny.scan((), (), ()).covers, "too small" in tiny.warning) == (None, True)
    assert contains(view_of(pixels=sizes[1], pixels_min=10).scan((), (), ()).covers, 9, 0)


@pytest.mark.slow
def test_typo_and_mirrored_floor_are_refused_in_a_setting():
    mistyped = PAIRS.copy()
    mistyped[2, 3] += 2
    with pytest.raises(SettingKeysError, match=r"point 3, .* 2\.[0-2] m away"):
        overridden(options_of(), {"floor": mistyped.tolist()})
    with pytest.raises(SettingKeysError, match="mirrored"):
        overridden(options_of(), {"floor": (PAIRS * (1, 1, 1, -1)).tolist()})


@pytest.mark.slow
def test_mirrored_points_in_the_file_load_and_keep_their_detections():
    options = overridden(options_of(floor=(PAIRS * (1, 1, 1, -1)).tolist()), {"delay_ms": 5})
    view = FloorView(options, 16 / 9)
    scan = view.scan([Detection("person", 1, (0.3, 0.45, 0.6, 0.5))], (), ())
    assert ("is mirrored" in view.warning, scan.is_whole, len(scan.detections)) == (True, True, 1)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("pairs", "warning"),
    [
        (
            [
                [0.12, 0.91, 2.5, 0.5],
                [0.85, 0.88, 2.5, 3.0],
                [0.70, 0.42, 6.0, 3.0],
                [0.31, 0.40, 6.0, 0.5],
            ],
            "is mirrored",
        ),
        ([[0.1, 0.9, 0, 0], [0.9, 0.9, 4, 0], [0.7, 0.4, 4, 6], [0.3, 0.4, 0, 6]], ""),
        ([[0.1, 0.9, 0, 0], [0.6, 0.8, 4, 0], [0.9, 0.3, 4, 2], [0.5, 0.4, 0, 3]], ""),
    ],
)
def test_estimated_points_of_earlier_releases_keep_their_floor(pairs, warning):
    view = view_of(pairs)
    assert view.warning.partition(",")[0] == warning
    for u, v, x, y in pairs:
        assert view.camera.on_floor(np.array([u, v])) == pytest.approx((x, y), abs=0.1)
        assert view.place("person", (v - 0.25, u - 0.02, v, u + 0.02)) == pytest.approx(
            (x, y), abs=0.6
        )


@pytest.mark.slow
def test_file_of_ros_makes_four_central_points_enough_for_a_wide_lens(tmp_path):
    (path := tmp_path / "lens.yaml").write_text(ROS)
    marks = [(3, 1, 0), (3, -1, 0), (6, -2, 0), (6, 2, 0)]
    view = view_of(np.c_[WALL.points(marks), marks][:, :4], lens=str(path))
    assert view.place("person", WALL.box(6, -6)) == pytest.approx((6, -6), abs=0.15)
    assert options_of(lens=str(path), rotate=90).lens.focal == view.camera.lens.focal[::-1]


@pytest.mark.parametrize("suffix", ["yml", "xml", "json"])
def test_file_of_opencv_bends_rays_as_opencv_does(tmp_path, suffix):
    cv2 = pytest.importorskip("cv2")
    matrix, terms = (
        np.array([[900.0, 0, 650], [0, 905, 350], [0, 0, 1]]),
        np.array([[-0.36, 0.15, 0, 0, -0.03]]),
    )
    file = cv2.FileStorage(path := str(tmp_path / f"lens.{suffix}"), cv2.FILE_STORAGE_WRITE)
    for name, value in (
        ("image_width", 1280),
        ("image_height", 720),
        ("camera_matrix", matrix),
        ("distortion_coefficients", terms),
    ):
        file.write(name, value)
    file.release()
    lens, points = options_of(lens=path).lens, np.array([(0.05, 0.1), (0.7, 0.5), (0.9, 0.9)])
    rays = rays_of(lens, points)
    pixels = cv2.projectPoints(rays, np.zeros(3), np.zeros(3), matrix, terms)[0][:, 0]
    assert pixels == pytest.approx(points * (1280, 720), abs=2)
    assert Camera(lens, np.zeros(3), np.eye(3)).project(rays[:, :2], rays[:, 2]) == pytest.approx(
        points
    )


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        (None, "cannot be read"),
        ("", "is missing camera_matrix"),
        (ROS.replace("image_", "photo_"), "add image_width and image_height to it, in pixels, see"),
        ("[1", "cannot be used"),
        ("1", "no named values"),
        (ROS.replace("1280", "320"), "not for an image of this size"),
        (ROS.replace("719", "nan"), "finite numbers"),
        (ROS.replace("equidistant", "omni"), "distortion_model is not one of"),
        (ROS.replace("distortion_model", "note"), "need a distortion_model"),
    ],
)
def test_bad_lens_file_is_refused_with_its_cause(tmp_path, text, cause):
    if text is not None:
        (tmp_path / "lens").write_text(text)
    with pytest.raises(SensorError, match=cause):
        options_of(lens=str(tmp_path / "lens"))


def test_scan_of_a_robots_camera_moves_with_pose_and_mount_and_needs_a_pose():
    floor = FloorConfig(pose="pose")
    poses, scan = (
        PoseHistory(floor, ()),
        view_of().scan([Detection("person", 1, WALL.box(6, 0))], (), ()),
    )
    placer = ScanPlacer(floor, ObserverConfig(mount=(1, 0, 0)), poses, lambda *_: None)
    assert placer.place((), scan, 10**9).is_blind
    poses.add_payload(json.dumps({"x_m": 20, "y_m": 10, "heading_deg": 90}).encode(), 10**9)
    placed = placer.place((), scan, 10**9)
    (person,) = placed.detections
    assert (person.x_m, person.y_m) == pytest.approx((20, 17), abs=0.2)
    assert person.covariance == pytest.approx(scan.detections[0].covariance[::-1], abs=1e-3)
    assert [contains(placed.covers.outline, *each) for each in ((20, 17), (6, 0))] == [True, False]


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_person_stays_in_place_when_their_legs_get_hidden_and_decisions_get_both_places():
    eye = Eye(lambda _: (6, 0), floor=tuple(map(tuple, PAIRS.tolist())))
    async with LocalFleet() as fleet:
        device = await fleet.add_device({"device": "a"}, sensor=eye)
        await until(lambda: device.world.snapshot().objects)
        eye.posture = "hidden"
        await asyncio.sleep(3)
        (person,) = device.world.snapshot().floor().cautious
        assert person.object.x_m == pytest.approx(6, abs=0.4)
        assert person.nearest_to(20, 0).x_m == pytest.approx(8.5, abs=0.5)
