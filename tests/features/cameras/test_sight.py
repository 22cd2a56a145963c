"""A camera claims only what it can see."""

import msgspec
import numpy as np
import pytest
from msgspec.structs import replace

from flockmq.features.cameras.detection.detections import Detection
from flockmq.features.cameras.detection.letterbox import Masks
from flockmq.features.cameras.floor_view import FloorView
from flockmq.features.cameras.frames import Frame
from flockmq.features.cameras.options import Options
from flockmq.features.cameras.sight.blindness import Blindness
from flockmq.features.cameras.sight.check import SightCheck
from flockmq.features.cameras.sight.view_file import ViewFile
from flockmq_agent.core.interfaces.sensor import Observation
from flockmq_agent.world.floor.geometry import contains
from tests.features.cameras.hall import FLOOR, hall, noisy

OPTIONS = Options(source=0, floor=FLOOR)
HALL = hall(1)
TURNED = np.roll(HALL, 5, axis=1)
VIEW = FloorView(OPTIONS, 4 / 3)
PERSON = Detection("person", 0.9, (0.2, 0.7, 0.8, 0.8))
ON_THE_LEFT, ON_THE_RIGHT = (2.2, 1.0), (2.2, -1.0)


class Camera:
    def __init__(self, views, options=OPTIONS):
        self.check, self.now_ns = SightCheck(options, views), 10**10
        self.masks, self.blindness = Masks(options.masks), Blindness(lambda: None)

    def sees(self, picture, frames=8, *, boxes=(), gap_s=0.2, noise=noisy, **more):
        """Return the fault after some frames."""
        for _ in range(frames):
            self.now_ns += int(gap_s * 1e9)
            frame = Frame(self.masks.apply(noise(picture)), self.now_ns, **more)
            self.check.see(self.blindness.see(frame), boxes)
        self.claims()
        return self.check.state or None

    def claims(self, *detections):
        seen = Observation(0, {"person": len(detections)}, (), floor=VIEW.scan(detections, (), ()))
        return self.check.credible([seen], VIEW)[0]

    def watches(self, place):
        scan = self.claims().floor
        return scan.is_whole and not any(contains(each, *place) for each in scan.blind)


@pytest.fixture
def camera():
    camera = Camera({})
    assert camera.sees(HALL) is None
    return camera


def left(share, other, rest=HALL):
    return np.where(np.arange(128)[:, None] < 128 * share, other, rest)


def blurred(picture):
    for axis in (0, 1) * 3:
        picture = sum(np.roll(picture, step, axis) for step in range(-2, 3)) / 5
    return picture


ANYWHERE = {
    "dark": HALL * 0.05,
    "dazzled": HALL * 3 + 150,
    "covered": HALL * 0 + np.linspace(60, 160, 128)[:, None],
    "blurred": blurred(HALL),
}
FIXED = {"turned": TURNED, "turned or covered": hall(2)}


@pytest.mark.slow_cases
@pytest.mark.parametrize("fault", ANYWHERE | FIXED)
def test_fault_counts_from_its_first_frame_until_its_cause_has_gone(camera, fault):
    assert camera.sees((ANYWHERE | FIXED)[fault], 1) == fault
    claims = camera.claims(PERSON)
    assert (claims.reading, claims.floor.is_whole) == (None, False)
    assert claims.floor.detections == VIEW.scan([PERSON], (), ()).detections != ()
    assert claims.floor.unplaced == (("person",) if fault == "turned" else ())
    assert camera.sees(HALL, 1) == fault
    assert camera.sees(HALL, 3) is None


@pytest.mark.slow_cases
@pytest.mark.parametrize("fault", ANYWHERE)
def test_camera_that_starts_blind_or_moves_needs_no_known_view(fault):
    fixed, robot = Camera({}), Camera(None)
    assert fixed.sees(ANYWHERE[fault]) == robot.sees(ANYWHERE[fault]) == fault
    assert fixed.sees(HALL) is robot.sees(HALL) is robot.sees(hall(2)) is None


@pytest.mark.slow_cases
@pytest.mark.parametrize("change", [np.exp(0.05j), np.exp(-0.05j), 0.95])
def test_roll_and_zoom_are_turns(camera, change):
    rows, columns = np.indices((96, 128))
    at = ((columns - 63.5) + 1j * (rows - 47.5)) * change + (64 + 48j)
    assert camera.sees(HALL[at.imag.astype(int) % 96, at.real.astype(int) % 128], 4) == "turned"


@pytest.mark.slow
def test_light_and_crowds_are_no_fault(camera):
    for picture in (HALL * 0.3, HALL * 1.3, left(0.5, HALL * 0.4), HALL * (1, 0.8, 0.5)):
        assert camera.sees(picture, 3) is None
    for share in (0.75, 1):
        assert camera.sees(left(share, hall(2)), boxes=[(0, 0, 1, share)]) is None


@pytest.mark.parametrize("door", [hall(2), HALL * 0 + 230])
def test_door_above_the_floor_takes_nothing_away(camera, door):
    opened = HALL.copy()
    opened[:29] = door[:29]
    assert camera.sees(opened) is None
    assert camera.claims(PERSON).reading == {"person": 1}


@pytest.mark.slow
@pytest.mark.parametrize("load", [hall(2), (165, 125, 80), 40])
@pytest.mark.parametrize("floor", [HALL[56:], 110])
def test_load_takes_away_only_the_ground_behind_it_for_as_long_as_it_stands(
    load, floor, monkeypatch
):
    monkeypatch.setattr("flockmq.features.cameras.sight.known_view.FOLLOW_S", 1)
    camera, empty = Camera({}), HALL.copy()
    empty[56:] = floor
    camera.sees(empty)
    for frames in (1, 5):
        assert camera.sees(left(0.4, load, empty), frames, gap_s=1) == "partly covered"
        assert (camera.watches(ON_THE_LEFT), camera.watches(ON_THE_RIGHT)) == (False, True)
    assert "only a part of its area" in camera.check.problem("eye").what
    assert camera.claims(PERSON).floor.detections
    camera.check.configure(replace(OPTIONS, delay_ms=5))
    assert camera.sees(left(0.4, load, empty), 1) == "partly covered"
    camera.sees(left(0.4, load, empty), 3, boxes=[(0, 0, 1, 0.5)])
    assert not camera.watches(ON_THE_LEFT)
    assert camera.sees(empty, 3) is None


def test_hidden_zone_ends_the_counts():
    camera = Camera({}, replace(OPTIONS, zones={"press": ((0, 0.5), (0.3, 0.5), (0.3, 1))}))
    camera.sees(HALL)
    camera.sees(left(0.6, HALL, hall(2)))
    assert camera.claims().reading is not None
    camera.sees(left(0.4, hall(2)))
    assert camera.claims().reading is None


def test_robot_takes_away_no_ground(camera):
    with_robot = HALL.copy()
    with_robot[68:86, 20:44] = (250, 120, 0)
    assert camera.sees(with_robot) is None


def test_ground_behind_somebody_is_learnt_when_they_leave():
    camera = Camera({})
    camera.sees(left(0.4, hall(2)), boxes=[(0, 0, 1, 0.41)])
    assert camera.sees(HALL) is None
    assert camera.sees(left(0.4, hall(2))) == "partly covered"


@pytest.mark.slow
def test_mount_may_not_sag(camera, monkeypatch):
    monkeypatch.setattr("flockmq.features.cameras.sight.known_view.FOLLOW_S", 2)
    for share in np.linspace(0, 1, 8):
        camera.sees((1 - share) * HALL + share * TURNED, 3, gap_s=1)
    assert camera.sees(TURNED, gap_s=1) == "turned"


def test_clock_is_no_detail_and_hides_no_turn():
    def with_clock(picture):
        return np.concatenate([hall(3)[40:48], picture[8:]])

    camera = Camera({})
    assert camera.sees(with_clock(ANYWHERE["covered"])) == "covered"
    assert camera.sees(with_clock(HALL)) is None
    assert camera.sees(with_clock(hall(2))) == "turned or covered"


def test_repeated_picture_is_frozen_within_two_seconds_unless_it_is_recorded(camera):
    assert camera.sees(HALL, 6, noise=np.uint8) is None
    assert camera.sees(HALL, 2, noise=np.uint8) == "frozen"
    assert camera.sees(HALL, noise=np.uint8, is_live=False) is None


@pytest.mark.parametrize(
    ("keys", "frames"), [({}, 2), ({"frozen_ms": 3_000}, 3), ({"floor": (), "height_m": None}, 20)]
)
def test_video_may_pause_until_its_next_key_frame_unless_it_watches_ground(keys, frames):
    camera = Camera(None, replace(OPTIONS, **keys))
    stream = {"gap_s": 1, "noise": np.uint8, "is_stamped": True}
    assert (camera.sees(HALL, frames, **stream), camera.check.is_old) == (None, False)
    assert camera.sees(HALL, 1, **stream) == "frozen"


def test_repeated_snapshot_is_old_while_frozen_ms_allows_it():
    camera = Camera(None, replace(OPTIONS, frozen_ms=10_000))
    assert (camera.sees(HALL, 3, gap_s=1, noise=np.uint8), camera.check.is_old) == (None, True)


def test_mask_is_neither_darkness_nor_detail():
    camera = Camera({}, replace(OPTIONS, masks=(((0, 0), (0.75, 0), (0.75, 1), (0, 1)),)))
    assert camera.sees(HALL) is None
    assert camera.sees(HALL * 0 + 120) == "covered"


@pytest.mark.slow
async def test_turn_outlasts_restarts_and_ends_only_with_an_operators_word(tmp_path):
    file = ViewFile(tmp_path / "view")
    Camera(file.views).sees(HALL)
    await file.write()
    camera = Camera(ViewFile(tmp_path / "view").views)
    assert camera.sees(TURNED, 1) == "turned"
    for change, fault in (
        ({"delay_ms": 5}, "turned"),
        ({"view_checked": "today"}, None),
        ({"floor": FLOOR[::-1]}, None),
        ({}, "turned"),
    ):
        camera.check.configure(replace(OPTIONS, **change))
        assert camera.sees(TURNED, 12) == fault


@pytest.mark.slow
async def test_file_of_release_0_6_still_knows_its_view(tmp_path):
    views = {}
    Camera(views).sees(HALL)
    (known,) = views.values()
    view = known.first.edges.astype("<f2").tobytes(), np.ones((12, 16), "<f2").tobytes()
    (tmp_path / "view").write_bytes(msgspec.msgpack.encode(dict.fromkeys(views, (view, view))))
    camera = Camera(ViewFile(tmp_path / "view").views)
    pictures = TURNED, HALL, left(0.4, 40)
    assert [camera.sees(each, 4) for each in pictures] == ["turned", None, "partly covered"]


def test_damaged_file_is_named(tmp_path, caplog):
    (tmp_path / "view").write_bytes(b"\x81\xa1a")
    assert not ViewFile(tmp_path / "view").views
    assert "check that the camera was not turned" in caplog.text


def test_late_camera_keeps_its_detections(camera):
    assert camera.sees(HALL, lag_ns=2 * 10**9) == "late"
    assert camera.claims(PERSON).floor == VIEW.scan([PERSON], (), ())._replace(is_whole=False)
