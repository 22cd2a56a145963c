"""A camera claims only what it can see."""

import numpy as np
import pytest
from msgspec.structs import replace

from flockmq_agent.core.interfaces.sensor import FloorDetection, FloorScan, Observation
from flockmq_agent.sensors.camera.capture.reader import Frame
from flockmq_agent.sensors.camera.detection.letterbox import Masks
from flockmq_agent.sensors.camera.options import Options
from flockmq_agent.sensors.camera.sight.check import SightCheck
from flockmq_agent.sensors.camera.sight.view_file import ViewFile
from tests.agent.sensors.camera.hall import FLOOR, hall, noisy

OPTIONS = Options(source=0, floor=FLOOR)
HALL = hall(1)
TURNED = np.roll(HALL, 5, axis=1)


class Camera:
    def __init__(self, views, options=OPTIONS):
        self.check, self.now_ns = SightCheck(options, views), 10**10
        self.masks = Masks(options.masks)

    def sees(self, picture, frames=8, *, boxes=(), gap_s=0.2, noise=noisy, **more):
        """Return the fault after some frames."""
        for _ in range(frames):
            self.now_ns += int(gap_s * 1e9)
            self.check.see(Frame(self.masks.apply(noise(picture)), self.now_ns, **more), boxes)
        return self.check.fault and self.check.fault.state


@pytest.fixture
def camera():
    camera = Camera({})
    assert camera.sees(HALL) is None
    return camera


def left(share, other):
    return np.where(np.arange(128)[:, None] < 128 * share, other, HALL)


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
FIXED = {"turned": TURNED, "turned or covered": hall(2), "partly covered": left(0.4, 90)}


@pytest.mark.parametrize("fault", ANYWHERE | FIXED)
def test_fault_counts_from_its_first_frame_until_its_cause_has_gone(camera, fault):
    assert camera.sees((ANYWHERE | FIXED)[fault], 1) == fault
    assert camera.sees(HALL, 1) == fault
    assert camera.sees(HALL, 3) is None


@pytest.mark.parametrize("fault", ANYWHERE)
def test_camera_that_starts_blind_or_moves_needs_no_known_view(fault):
    fixed, robot = Camera({}), Camera(None)
    assert fixed.sees(ANYWHERE[fault]) == robot.sees(ANYWHERE[fault]) == fault
    assert fixed.sees(HALL) is robot.sees(HALL) is robot.sees(hall(2)) is None


@pytest.mark.parametrize("change", [np.exp(0.05j), np.exp(-0.05j), 0.95])
def test_roll_and_zoom_are_turns(camera, change):
    rows, columns = np.indices((96, 128))
    at = ((columns - 63.5) + 1j * (rows - 47.5)) * change + (64 + 48j)
    assert camera.sees(HALL[at.imag.astype(int) % 96, at.real.astype(int) % 128], 4) == "turned"


def test_light_and_crowds_are_no_fault(camera):
    for picture in (HALL * 0.3, HALL * 1.3, left(0.5, HALL * 0.4), left(0.3, hall(2))):
        assert camera.sees(picture, 3) is None
    for share in (0.75, 1):
        assert camera.sees(left(share, hall(2)), boxes=[(0, 0, 1, share)]) is None


def test_goods_may_change_bit_by_bit_but_the_mount_may_not_sag(camera, monkeypatch):
    monkeypatch.setattr("flockmq_agent.sensors.camera.sight.known_view.FOLLOW_S", 2)
    sagging = Camera({})
    for share in np.linspace(0, 1, 8):
        assert camera.sees(left(share, hall(2)), 3, gap_s=1) is None
        sagging.sees((1 - share) * HALL + share * TURNED, 3, gap_s=1)
    assert sagging.sees(TURNED, gap_s=1) == "turned"


def test_repeated_picture_is_frozen_within_two_seconds_unless_it_is_recorded(camera):
    assert camera.sees(HALL, 6, noise=np.uint8) is None
    assert camera.sees(HALL, 2, noise=np.uint8) == "frozen"
    assert camera.sees(HALL, noise=np.uint8, is_live=False) is None


@pytest.mark.parametrize("is_video", [True, False])
def test_usual_pause_is_no_fault_but_a_repeated_snapshot_is_old(camera, is_video):
    stream = {"gap_s": 1, "noise": np.uint8, "is_stamped": is_video}
    assert [camera.sees(noisy(HALL), 4, **stream) for _ in range(4)][2:] == [None, None]
    assert camera.check.is_old != is_video
    assert camera.sees(noisy(HALL), 7, **stream) == "frozen"


@pytest.mark.parametrize(("moved", "sound_frames"), [(0.1, 0), (0, 5)])
def test_pauses_that_hide_movement_or_come_singly_never_become_usual(camera, moved, sound_frames):
    for number in range(4):
        camera.sees(HALL, sound_frames, gap_s=1)
        picture = noisy(left(moved, hall(number)))
        assert camera.sees(picture, 3, gap_s=1, noise=np.uint8, is_stamped=True) == "frozen"


def test_mask_is_neither_darkness_nor_detail():
    camera = Camera({}, replace(OPTIONS, masks=(((0, 0), (0.75, 0), (0.75, 1), (0, 1)),)))
    assert camera.sees(HALL) is None
    assert camera.sees(HALL * 0 + 120) == "covered"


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


def test_damaged_file_is_named(tmp_path, caplog):
    (tmp_path / "view").write_bytes(b"\x81\xa1a")
    assert not ViewFile(tmp_path / "view").views
    assert "check that the camera was not turned" in caplog.text


def test_late_camera_keeps_its_detections_and_a_turned_one_does_not(camera):
    scan = FloorScan(detections=(FloorDetection("person", 1, 1, (1, 0, 1)),))
    seen = [Observation(0, {"person": 1}, (), floor=scan)]
    assert camera.check.credible(seen) == seen
    assert camera.sees(HALL, lag_ns=2 * 10**9) == "late"
    assert camera.check.credible(seen) == [
        Observation(0, None, (), floor=scan._replace(is_whole=False))
    ]
    camera.sees(TURNED)
    assert camera.check.credible(seen) == [
        Observation(0, None, floor=FloorScan(detections=(), is_whole=False))
    ]
