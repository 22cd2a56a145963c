"""A robot's own camera finds small targets, leads its gripper to them, and claims only the ground where it would."""

import asyncio
import math
import time
from contextlib import asynccontextmanager

import pytest
from msgspec.structs import replace

from flockmq.features.cameras.detection.detections import Detection
from flockmq.features.cameras.floor_view import FloorView
from flockmq.features.cameras.options import Options
from flockmq.features.cameras.scene import Scene
from flockmq.features.cameras.tracking.lens import Lens
from flockmq.testing import LocalFleet
from flockmq_agent.inference.local.floor_inputs import FloorReader, read_floor_table
from tests.agent.world.search.searchers import Searcher, config, search_fleet
from tests.features.cameras.litter import CAMERA, GRIPPER_M, HEIGHT, WIDTH, Piece, Yard

pytestmark = pytest.mark.virtual_time

OPTIONS = Options(source=0, pixels_min=12, **CAMERA)
STEP_S, DETECTOR_S = 0.1, 0.2


class Camera:
    """The part of a camera behind its detector, which is slow, and misses small boxes."""

    ttl_ms = 10_000

    def __init__(self, yard, label="can", tilt_deg=CAMERA["tilt_deg"], tilt_error_deg=0):
        self._yard, self._label, self._tilt_deg = yard, label, tilt_deg + tilt_error_deg
        self._scene = Scene(replace(OPTIONS, tilt_deg=tilt_deg))

    def install(self, state, *, moves, targets):
        self._scene.targets = targets

    def override_options(self, values):
        pass

    async def observations(self):
        lens = Lens(OPTIONS.view_deg, {}, OPTIONS.approaches)
        await asyncio.sleep(STEP_S / 3)
        while True:
            captured_ns = time.monotonic_ns()
            detections = [
                Detection(
                    self._label, 0.9, (top / HEIGHT, left / WIDTH, bottom / HEIGHT, right / WIDTH)
                )
                for _, (top, left, bottom, right) in self._yard.boxes(self._tilt_deg)
                if bottom - top >= OPTIONS.pixels_min
            ]
            await asyncio.sleep(DETECTOR_S)
            for each in self._scene.see(
                detections, lens, captured_ns, WIDTH / HEIGHT, (WIDTH, HEIGHT)
            ):
                yield each


class Rover:
    def __init__(self, device, yard):
        self.device, self.yard, self.claim = device, yard, None

    async def drive(self, speed_mps=0.0, turn_radps=0.0, seconds=STEP_S):
        self.yard.command = speed_mps, turn_radps
        for _ in range(round(seconds / STEP_S)):
            await asyncio.sleep(STEP_S)
            self.yard.step(STEP_S)
            pose = dict(zip(("x_m", "y_m", "heading_rad"), self.yard.pose, strict=True))
            await self.device.publish("flock/v1/home/sensor/r1/pose", pose | {"claim": self.claim})

    def targets(self):
        """Return the id, and the distances ahead and to the left, of each target in a model's rows."""
        table = {"nearest": 3, "kinds": ["can"], "of": ["x", "y"], "skip_taken": True}
        source, state = read_floor_table("litter", table), self.device.world.floor_state
        reader = FloorReader("r1", [source])
        reader.look(state.floors(), time.monotonic_ns(), state.own_pose)
        places = reader.values("litter", source).reshape(-1, 2).tolist()
        return [
            (name, *place)
            for name, place in zip(reader.row_ids(source), places, strict=True)
            if name
        ]

    async def collect(self):
        """Drive to the nearest target, pick it up, and remove it."""
        async with asyncio.timeout(20):
            while True:
                self.claim, ahead_m, left_m = self.targets()[0]
                if math.hypot(ahead_m - GRIPPER_M, left_m) < 0.02:
                    break
                await self.drive(
                    min(2 * (ahead_m - GRIPPER_M), 0.4), 2 * math.atan2(left_m, ahead_m)
                )
        self.yard.pick()
        await self.device.remove_obstacle(self.claim)


@asynccontextmanager
async def rover_among(*pieces, **keys):
    yard = Yard(list(pieces))
    floor = {
        "pose": "pose",
        "remember": ["can"],
        "observers": {"sensor": {"rename": {"cup": "can"}}},
    }
    async with LocalFleet() as fleet:
        camera = Camera(yard, **keys)
        rover = Rover(await fleet.add_device({"device": "r1", "floor": floor}, sensor=camera), yard)
        await rover.drive(seconds=2)
        yield rover


@pytest.mark.long_cases
@pytest.mark.parametrize(
    ("height_m", "x_m", "keys"),
    [
        (0.12, 1.2, {}),
        (0.06, 0.7, {}),
        (0.25, 2.5, {"tilt_error_deg": 2}),
        (0.25, 2, {"tilt_error_deg": -2}),
        (0.4, 2, {"tilt_deg": -14}),
    ],
)
async def test_gripper_below_the_view_meets_the_target_and_late_frames_do_not_restore_it(
    height_m, x_m, keys
):
    async with rover_among(Piece("can", x_m, 0.2, height_m), **keys) as rover:
        await rover.collect()
        assert rover.yard.picks == [True]
        for _ in range(30):
            await rover.drive()
            assert not rover.targets()


@pytest.mark.slow
async def test_target_whose_foot_is_below_the_view_keeps_its_place_for_the_team():
    async with rover_among(Piece("can", 1.6, 0, 0.4), tilt_deg=-14) as rover:
        await rover.drive(0.5, seconds=2)
        await rover.drive(seconds=6)
        ((landmark, _),) = rover.device.world.floor("map").landmarks.values()
        assert landmark.position == pytest.approx((1.6, 0), abs=0.1)


@pytest.mark.slow
async def test_neighbours_of_different_heights_are_collected_one_by_one():
    async with rover_among(Piece("can", 0.7, 0, 0.06), Piece("can", 1.1, 0.05, 0.25)) as rover:
        for left in 2, 1:
            assert len(rover.targets()) == left
            await rover.collect()
            await rover.drive(seconds=1)
        assert (rover.yard.picks, rover.targets()) == ([True, True], [])


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize("label", ["can", "cup"])
async def test_target_stays_where_it_is_too_small_to_detect_and_goes_when_seen_missing(label):
    async with rover_among(Piece("can", 0.6, 0), label=label) as rover:
        await rover.drive(-0.8, seconds=2.5)
        await rover.drive(seconds=3)
        assert len(rover.targets()) == 1
        rover.yard.pieces.clear()
        await rover.drive(0.8, seconds=2)
        await rover.drive(seconds=3)
        assert not rover.targets()


@pytest.mark.long
async def test_camera_searches_only_the_ground_on_which_it_would_find_a_can():
    yard = Yard([], pose=(0.25, 1.25, 0))
    tables = config("r1", size_m=3)
    del tables["floor"]["observers"]
    async with search_fleet() as fleet:
        device = await fleet.add_device(tables, sensor=Camera(yard))
        rover, searcher = Rover(device, yard), Searcher(fleet, tables, 0, 0)
        await rover.drive(seconds=3)
        assert 0.7 < searcher.progress.left < 1
        async with asyncio.timeout(300):
            while rows := searcher.rows():
                rover.claim = max(rows, key=lambda place: rows[place][2])
                bearing = math.atan2(rows[rover.claim][1], rows[rover.claim][0])
                await rover.drive(0.5 * (abs(bearing) < 0.5), max(-1, min(1, 3 * bearing)), 0.2)
        assert searcher.progress.left < 0.1


def test_small_targets_leave_the_coverage_for_people_as_it_is():
    plain, with_cans = (
        FloorView(OPTIONS, WIDTH / HEIGHT, (WIDTH, HEIGHT), targets).scan((), (), ())
        for targets in ((), {"can"})
    )
    assert plain.covers == with_cans.covers
    assert max(x for x, _ in with_cans.small_covers) < 1.6
    assert max(x for x, _ in plain.covers) > 5


@pytest.mark.parametrize(("heights_m", "is_told"), [({}, True), ({"pallet": 1.0}, False)])
def test_camera_that_sees_no_ground_near_enough_for_small_targets_says_so(heights_m, is_told):
    options = Options(source=0, height_m=1.5, tilt_deg=0, view_deg=45, heights_m=heights_m)
    view = FloorView(options, WIDTH / HEIGHT, (WIDTH, HEIGHT), {"pallet"})
    assert ("heights_m" in view.warning) == is_told
