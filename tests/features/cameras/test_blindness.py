"""The rule that says when a camera is blind, on virtual time."""

import asyncio
import time
from contextlib import asynccontextmanager
from unittest.mock import Mock

import numpy as np
import pytest

from flockmq.features.cameras.frames import Frame
from flockmq.features.cameras.options import Options
from flockmq.features.cameras.sensor import CameraSensor
from flockmq.features.cameras.sight.blindness import Blindness
from tests.features.cameras.hall import hall, noisy
from tests.features.cameras.scripted import DETECTOR

pytestmark = pytest.mark.virtual_time

HALL = hall(1)
STILL = noisy(HALL)
FLOOR = ((0, 1, 0, 0), (1, 1, 4, 0), (1, 0.5, 6, 6), (0, 0.5, -2, 6))


class Camera:
    """Feeds a `Blindness`, and notes each state with its time after the last frame."""

    def __init__(self, keys):
        self.changes, self._last_s = [], time.monotonic()
        self.blindness = Blindness(self._note)
        self.blindness.configure(deadline_ms=1_000, **{"frozen_ms": None} | keys)

    def _note(self):
        self.changes.append((self.state, time.monotonic() - self._last_s))

    @property
    def state(self):
        return self.blindness.fault and self.blindness.fault.state

    async def shows(self, look=lambda: noisy(HALL), frames=8, gap_s=0.2, *, examined=True, **more):
        for _ in range(frames):
            await asyncio.sleep(gap_s)
            frame, self._last_s = Frame(look(), time.monotonic_ns(), **more), time.monotonic()
            self.blindness.arrivals.note(frame.captured_ns, is_live=frame.is_live)
            self.blindness.see(frame)
            if examined:
                self.blindness.confirm()
        return self.state


@asynccontextmanager
async def working(gap_s=0.2, **keys):
    camera = Camera(keys)
    assert camera.state == "silent"
    watching = asyncio.create_task(camera.blindness.run())
    assert await camera.shows(gap_s=gap_s) is None
    camera.changes.clear()
    yield camera
    watching.cancel()
    await asyncio.wait([watching])
    assert camera.state == "silent"


@pytest.mark.parametrize(
    ("gap_s", "keys", "within_s"),
    [
        (0.04, {}, 0.9),
        (0.55, {}, 0.9),
        (2, {}, 3.1),
        (0.2, {"frozen_ms": 5_000}, 0.9),
        (0.2, {"patience_ms": 5_000}, 5.1),
    ],
)
async def test_camera_is_silent_soon_after_its_last_picture(gap_s, keys, within_s):
    async with working(gap_s, **keys) as camera:
        for _ in range(3):  # outages do not make it a slow camera
            await camera.shows(gap_s=gap_s)
            camera.changes.clear()
            await camera.shows(frames=1, gap_s=within_s - 0.15)
            await asyncio.sleep(10)
            ((state, after_s),) = camera.changes
            assert (state, after_s < within_s) == ("silent", True)
        assert await camera.shows(frames=1) is None


async def test_camera_that_slows_down_is_steadily_blind_until_it_speeds_up():
    async with working() as camera:
        assert await camera.shows(frames=3, gap_s=4) == "too slow"
        assert all(after_s < 0.9 for _, after_s in camera.changes)
        camera.changes.clear()
        await camera.shows(frames=30, gap_s=4)
        assert not camera.changes
        assert camera.blindness.fault.why == "it has slowed down to one frame in 4.0 s"
        await asyncio.sleep(13)
        assert camera.state == "silent"
        assert await camera.shows(frames=7) is None


async def test_known_loss_is_not_awaited():
    async with working(gap_s=2) as camera:
        camera.blindness.arrivals.note_loss()
        await asyncio.sleep(0.3)
        camera.blindness.confirm()  # a late result of the detector
        assert camera.state == "silent"


def dark_with_a_clock():
    picture = noisy(HALL * 0.05)
    picture[:8, :24] = 255
    return picture


@pytest.mark.parametrize(
    ("state", "frames", "keys"),
    [
        ("dark", 1, {"look": lambda: noisy(HALL * 0.05)}),
        ("dark", 1, {"look": dark_with_a_clock}),
        ("frozen", 9, {"look": lambda: STILL}),
        ("late", 1, {"lag_ns": 2 * 10**9}),
    ],
)
async def test_fault_of_the_picture_lasts_until_good_ones_have_come(state, frames, keys):
    async with working() as camera:
        assert await camera.shows(frames=frames, **keys) == state
        assert await camera.shows(frames=1) == state
        assert await camera.shows(frames=3) is None


def taped_floor():
    picture = np.zeros((96, 128, 3))
    picture[:, 60:68] = 255
    return picture


@pytest.mark.parametrize(
    "picture", [HALL * 0.3, HALL * 0 + 100, HALL[:4, :6] * 0 + 100, taped_floor()]
)
async def test_dim_room_bare_floor_and_line_on_a_black_mat_are_not_dark(picture):
    async with working() as camera:
        assert await camera.shows(lambda: noisy(picture)) is None


async def test_photo_as_a_film_neither_freezes_nor_pauses():
    async with working() as camera:
        await camera.shows(lambda: STILL, frames=20, is_live=False)
        await asyncio.sleep(5)
        assert not camera.changes


@pytest.mark.parametrize(("takes_s", "within_s"), [(0.02, 0.7), (1, 3.1)])
async def test_detector_may_be_slow_but_not_hang(takes_s, within_s):
    async with working() as camera:
        camera.blindness.expect_result(int(takes_s * 1e9))
        await camera.shows(frames=10, gap_s=takes_s / 5, examined=False)
        camera.blindness.confirm()
        assert not camera.changes
        for _ in range(10):
            camera.blindness.expect_result(int(takes_s * 1e9))
            await camera.shows(frames=1, gap_s=within_s / 10, examined=False)
        assert camera.state == "without its detector"
        assert await camera.shows(frames=1) is None


@pytest.mark.parametrize(("waited_s", "state"), [(0.1, "without its detector"), (1.5, "")])
async def test_slow_detector_is_not_awaited_after_a_failure_but_may_skip_an_old_frame(
    waited_s, state
):
    sensor, states = CameraSensor(Options(source=0, model=str(DETECTOR)), None), []
    sensor.report_blindness_to(states.append)
    sensor._rate.note_result(time.monotonic_ns(), time.monotonic_ns() + 4 * 10**9)
    sensor._blindness.arrivals.note(time.monotonic_ns(), is_live=False)
    sensor._blindness.confirm()
    watching = asyncio.create_task(sensor._blindness.run())
    sensor._take(Frame(STILL, time.monotonic_ns()))
    await asyncio.sleep(waited_s)
    sensor._failed("no result")
    await asyncio.sleep(0.9)
    assert states[-1] == state
    watching.cancel()


@pytest.mark.parametrize(
    ("keys", "first_gap_s", "level"),
    [
        ({"floor": FLOOR}, 0.2, "bad"),
        ({}, 0.2, "note"),
        ({"floor": FLOOR}, 4, None),
        ({"floor": FLOOR, "frozen_ms": 5_000}, 0.2, None),
        ({"floor": FLOOR, "frames_per_s": 0.25}, 0.2, None),
    ],
)
async def test_detectors_camera_may_be_slow_only_from_the_start_or_by_its_keys(
    keys, first_gap_s, level
):
    sensor = CameraSensor(Options(source=0, model=str(DETECTOR), **keys), None)
    for gap_s in [first_gap_s] * 12 + [4] * 8:
        await asyncio.sleep(gap_s)
        sensor._blindness.arrivals.note(time.monotonic_ns())
        sensor._take(Frame(noisy(HALL), time.monotonic_ns()))
    await asyncio.sleep(1.5)
    problem = sensor._sight_problem("front")
    assert (problem and problem.level) == level
    assert sensor._is_stalled == (level == "bad")


@pytest.mark.parametrize(
    ("takes_s", "is_reported"),
    [
        ([0.05] * 9 + [4] * 2, True),
        ([0.05 * 1.02**step for step in range(200)], True),
        ([4] * 9 + [0.05] * 9 + [4] * 9, True),
        ([4] * 20, False),
        ([0.05] * 9 + [4], False),
        ([0.05] * 9 + [0.6] * 9, False),
        ([0.8] * 9 + [2] * 9, False),
        ([0.05] * 9 + [4] * 9 + [0.05] * 2, False),
        ([0.05] * 9 + ["another model"] + [4] * 9, False),
    ],
)
async def test_detector_that_slows_down_is_a_problem(monkeypatch, takes_s, is_reported):
    sensor = CameraSensor(Options(source=0, model=str(DETECTOR), floor=FLOOR), None)
    monkeypatch.setattr(sensor, "_observe", lambda _: None)
    sensor._detector.model = Mock()
    for each_s in takes_s:
        if each_s == "another model":
            sensor._detector.model = Mock()
            continue
        frame = Frame(STILL, time.monotonic_ns())
        await asyncio.sleep(each_s)
        sensor._decided(Mock(reading=frame, latency_ns=0))
    levels = [each.level for each in sensor.find_problems() if "slowed down" in each.what]
    assert levels == ["bad"] * is_reported
