"""A height, a tilt and an angle of view place a rover's camera. OpenCV projects the points that check it."""

import math

import numpy as np
import pytest

from flockmq.features.cameras.floor_view import FloorView
from flockmq.features.cameras.options import read_camera_options
from flockmq.features.cameras.sensor import CameraSensor
from flockmq.features.floor_tracker.unplaced_cameras import UnplacedCameras
from flockmq_agent.contract.errors import SensorError
from flockmq_agent.core.config.device_config import load
from tests.features.cameras.pinhole import ASPECT, Pinhole
from tests.features.cameras.scripted import DETECTOR
from tests.project.docs.pages import section

VIEW_DEG = math.degrees(2 * math.atan(0.5))
"""That of `Pinhole`."""
MEASURES = {"height_m": 0.3, "tilt_deg": 0, "view_deg": VIEW_DEG}


def options(**keys):
    return read_camera_options({"source": 0, "model": str(DETECTOR), **keys})


@pytest.mark.parametrize(
    ("height_m", "tilt_deg", "focal", "width", "height"),
    [(0.3, 0, 530, 640, 480), (0.15, -10, 900, 1280, 720), (1.2, 25, 500, 480, 640)],
)
def test_projected_points_return_to_their_places(height_m, tilt_deg, focal, width, height):
    cv2 = pytest.importorskip("cv2")
    view_deg = math.degrees(2 * math.atan(height / 2 / focal))
    view = FloorView(
        options(height_m=height_m, tilt_deg=tilt_deg, view_deg=view_deg), width / height
    )
    matrix = np.array([[focal, 0, width / 2], [0, focal, height / 2], [0, 0, 1]])
    turn = np.radians([tilt_deg, 0, 0])
    for ahead, left in [(1.5, 0), (2, 0.7), (3, -1), (5, 1.5)]:
        point = np.array([[-left, height_m, ahead]])
        u, v = cv2.projectPoints(point, turn, np.zeros(3), matrix, None)[0].ravel() / (
            width,
            height,
        )
        place = view.place("rock", (v - 0.05, u - 0.02, v, u + 0.02))
        assert place == pytest.approx((ahead, left), abs=0.01)


def test_two_degrees_cost_what_the_manual_says():
    def row(height_m, kind):
        views = [
            FloorView(options(**MEASURES | {"height_m": height_m, "tilt_deg": error}), ASPECT)
            for error in (2, -2)
        ]
        real, cells = Pinhole(height_m=height_m, tilt=0), []
        for ahead in (2, 4):
            u, v = real.image_point(ahead, 0)
            box = real.person(ahead, 0) if kind == "person" else (v - 0.02, u - 0.02, v, u + 0.02)
            places = sorted(view.place(kind, tuple(np.clip(box, 0, 1))) for view in views)
            cells.append(" to ".join(f"{x_m:.1f}" for x_m, _ in places) + " m")
        return f"| {height_m} m | {kind} | {' | '.join(cells)} |"

    table = "\n".join(row(height_m, kind) for height_m in (0.3, 1) for kind in ("person", "rock"))
    assert table in section("docs/features/cameras.md", "A camera on a robot"), table


def test_floor_points_win_and_a_lens_replaces_the_angle_of_view():
    real = Pinhole(height_m=1, tilt=0.2)
    floor = real.pairs([(2, 1), (2, -1), (3, 0), (5, 2), (5, -2), (4, 0.5)])
    lens = {"height_m": 1, "tilt_deg": math.degrees(0.2), "lens": {"focal": (1 / ASPECT, 1)}}
    for keys in (MEASURES | {"floor": floor}, lens):
        place = FloorView(options(**keys), ASPECT).place("person", real.person(4, 1))
        assert place == pytest.approx((4, 1), abs=0.1)


@pytest.mark.parametrize("missing", MEASURES)
def test_no_measure_has_a_default(missing):
    with pytest.raises(SensorError, match=f"is missing {missing};"):
        options(**{key: value for key, value in MEASURES.items() if key != missing})


def test_angle_of_view_alone_places_no_camera():
    assert not options(view_deg=50).is_placed


def test_camera_that_looks_at_the_sky_watches_nothing_and_says_so():
    view = FloorView(options(**MEASURES | {"tilt_deg": -30}), ASPECT)
    assert "tilt_deg is positive downwards" in view.warning
    assert not view.scan((), (), ()).is_whole


def test_fixed_camera_is_not_put_at_the_maps_origin(tmp_path):
    with pytest.raises(SensorError, match="a device that moves"):
        CameraSensor(options(**MEASURES), None).install(tmp_path, moves=False)


@pytest.mark.parametrize(
    ("path", "kinds", "is_problem"),
    [
        ("floor/map/nearest.person.distance_m", ["Person", "car"], True),
        ("floor/map/nearest.person.distance_m", ["walker"], True),
        ("floor/map/zones.gate.person.count", ["person"], True),
        ("floor/map/nearest.distance_m", ["car"], True),
        ("floor/map/nearest.distance_m", [], False),
        ("floor/map/nearest.rock.distance_m", ["person"], False),
        ("sensor/r1/front/person", ["person"], False),
    ],
)
def test_unplaced_camera_is_a_problem_if_the_model_reads_its_kind(path, kinds, is_problem):
    class Camera:
        def unplaced_kinds(self):
            return kinds

    floor = {"pose": "pose", "observers": {"front": {"rename": {"walker": "person"}}}}
    config = load({"device": "r1", "floor": floor, "model": {"name": "m", "inputs": {"x": path}}})
    assert any(UnplacedCameras({"front": Camera()}, config).problems()) == is_problem
