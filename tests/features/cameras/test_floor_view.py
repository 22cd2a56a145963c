"""A camera is put on the floor by point pairs, and its events describe its boxes."""

import asyncio
import math
import time

import pytest

from flockmq.features.cameras.detection.detections import Detection
from flockmq.features.cameras.floor_view import FloorView
from flockmq.features.cameras.options import read_camera_options
from flockmq.features.cameras.scene import Scene
from flockmq.features.cameras.tracking.lens import Lens
from flockmq.testing import LocalFleet, until
from flockmq_agent.contract.errors import SensorError
from flockmq_agent.contract.payloads.floor import Coverage
from flockmq_agent.world.floor.geometry import covers_point
from tests.features.cameras.pinhole import ASPECT, Pinhole
from tests.features.floor_tracker.devices import problems

CAMERA = Pinhole()
MARKS = [(4, -2), (4, 2), (10, 3), (10, -3)]
PAIRS = CAMERA.pairs(MARKS)


def options_of(**options):
    return read_camera_options({"source": 0, "model": "unused", **options})


def view_of(pairs=PAIRS, **options):
    return FloorView(options_of(floor=pairs, **options), ASPECT)


def covers(view, x, y):
    scan = view.scan([], [], ())
    return covers_point(Coverage(scan.covers, scan.blind), x, y)


@pytest.mark.slow_cases
@pytest.mark.parametrize("camera", [CAMERA, Pinhole(14, 1, -3.0), Pinhole(7, -8, 1.6, 6)])
def test_person_is_placed_where_they_stand_and_the_camera_finds_its_own_pose(camera):
    view = view_of(camera.pairs([*MARKS, (7, 0)]))
    for place in ((6, 1), (8.5, -2)):
        assert view.place("person", camera.person(*place)) == pytest.approx(place, abs=0.02)
    x, y, heading = view.scan([], [], ()).pose
    assert (x, y, heading) == pytest.approx(camera[:3], abs=0.05)


def test_error_is_longest_along_the_line_of_sight_and_grows_with_distance():
    detections = [Detection("Person", 0.9, CAMERA.person(x, 0)) for x in (5, 11)]
    near, far = view_of().scan(detections, [], ()).detections
    assert far.covariance[0] > near.covariance[0] > near.covariance[2]
    assert near.kind == "person"


def test_person_whose_feet_another_box_hides_is_placed_by_the_head():
    top, left, bottom, right = CAMERA.person(7, 0)
    upper_half = top, left, (top + bottom) / 2, right
    both = [Detection("person", 0.9, each) for each in (upper_half, CAMERA.person(5.8, 0))]
    assert view_of().scan(both, [], ()).detections[0][1:3] == pytest.approx((7, 0), abs=0.3)


@pytest.mark.slow
def test_box_above_the_horizon_has_no_place():
    level = Pinhole(tilt=math.radians(20))
    assert view_of(level.pairs(MARKS)).place("bird", (0.02, 0.4, 0.06, 0.5)) == (None, None)


@pytest.mark.slow
def test_camera_that_looks_straight_down_needs_no_perspective():
    above = Pinhole(height_m=8, tilt=math.pi / 2)
    view = view_of(above.pairs([(-2, -2), (-2, 2), (2, 2), (2, -2)]))
    u, v = above.image_point(1, -1)
    assert view.place("box", (v - 0.05, u - 0.02, v + 0.05, u + 0.02)) == pytest.approx(
        (1, -1), abs=0.02
    )
    assert (covers(view, 1, -1), covers(view, 5, 0)) == (True, False)


@pytest.mark.slow
def test_camera_covers_its_image_up_to_somewhat_beyond_its_pairs_except_for_its_masks():
    places = (6, 1), (6, -1), (1, 0), (5, 8), (20, 0)
    assert [covers(view_of(), *each) for each in places] == [True, True, False, False, False]
    left_half = [(0, 0), (0.5, 0), (0.5, 1), (0, 1)]
    assert [covers(view_of(masks=[left_half]), *each) for each in places[:2]] == [False, True]


@pytest.mark.parametrize(
    ("pairs", "cause"),
    [
        (PAIRS[:3], "has 3 point pairs"),
        (CAMERA.pairs([(4, 0), (6, 0), (8, 0.01), (6, 2)]), "in a line in the image"),
        ([(u, v, x, 0) for u, v, x, _ in PAIRS], "in a line on the floor"),
        ([(1920 * u, 1080 * v, x, y) for u, v, x, y in PAIRS], "looks like pixels"),
        ([(x, y, u, v) for u, v, x, y in PAIRS], "pixels or metres"),
        ([(*PAIRS[0][:2], *MARKS[1]), (*PAIRS[1][:2], *MARKS[0]), *PAIRS[2:]], "swapped"),
        ([*PAIRS, (*CAMERA.image_point(7, 0), 5, 1)], "contradict each other"),
        ([*PAIRS[:3], (0.5, 0.5, math.nan, 0)], "nan"),
    ],
)
def test_bad_calibration_is_refused_with_its_cause(pairs, cause):
    with pytest.raises(SensorError, match=cause):
        options_of(floor=pairs)


class Film:
    """A camera whose model finds one person who walks to the left at 0.5 m/s."""

    ttl_ms = 10_000

    def __init__(self, camera, start_s, **options):
        self._camera, self._start_s, self._options = camera, start_s, options_of(**options)

    async def observations(self):
        scene, lens = Scene(self._options), Lens(53, {}, self._options.approaches)
        while True:
            box = self._camera.person(7, (time.monotonic() - self._start_s) / 2 - 1)
            for each in scene.see(
                [Detection("person", 0.9, box)], lens, time.monotonic_ns(), ASPECT
            ):
                yield each
            await asyncio.sleep(0.2)


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_two_cameras_give_one_object_and_events_with_box_score_and_velocity():
    start_s, opposite = time.monotonic(), Pinhole(14, 0, math.pi)
    async with LocalFleet() as fleet:
        for name, camera in (("a", CAMERA), ("b", opposite)):
            film = Film(camera, start_s, floor=camera.pairs(MARKS))
            await fleet.add_device({"device": name}, sensor=film)
        plain = await fleet.add_device({"device": "plain"}, sensor=Film(CAMERA, start_s))
        await asyncio.sleep(6)
        snapshot = plain.world.snapshot()
        (found,) = snapshot.objects.values()
        place = 7, (time.monotonic() - start_s) / 2 - 1
        assert found.position_at(time.monotonic_ns()) == pytest.approx(place, abs=0.05)
        assert (found.observers, snapshot.floor().is_watched(*place)) == (("a", "b"), True)
        events = {each.device: each.event for each in snapshot.obstacles.values()}
        assert events["a"].velocity_mps == pytest.approx((0, 0.5), abs=0.05)
        for event in (events["a"], events["plain"]):
            left, top, right, bottom = event.box
            assert (left < right < 0.5, top < bottom, event.score) == (True, True, 0.9)
            assert event.box_velocity[0] < 0
        assert [each.device for each in snapshot.unplaced()] == ["plain"]


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_camera_that_is_calibrated_in_millimetres_is_told_so():
    film = Film(
        CAMERA, time.monotonic(), floor=[(u, v, 1_000 * x, 1_000 * y) for u, v, x, y in PAIRS]
    )
    async with LocalFleet() as fleet:
        device = await fleet.add_device({"device": "a"}, sensor=film)
        await until(lambda: "km from the origin; give metres" in problems(device), timeout=20)
        assert not device.world.snapshot().objects
