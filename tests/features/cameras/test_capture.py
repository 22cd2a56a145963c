"""The capture thread of a camera: newest frame, lost sources, blocked drivers."""

import asyncio
import itertools
import logging
import threading
import time
from random import Random
from types import SimpleNamespace

import pytest

from flockmq.features.cameras.capture import reader as capture
from flockmq.features.cameras.capture.reader import ABANDONED_MAX, Capture, SourceLost
from tests.features.cameras.scripted import DEADLINE_S, Scripted, endless, held, scene
from tests.support.waiting import until

PICTURE = scene()


@pytest.fixture(autouse=True)
def short_pauses(monkeypatch):
    monkeypatch.setattr(capture, "PAUSE_S", 0.001)
    monkeypatch.setattr(capture, "PAUSE_MAX_S", 0.004)


async def run(source, story, *, frames_per_s=1e6, hang_s=20.0):
    """Run `story(capture, frames)` with a capture."""
    frames = []

    async with asyncio.timeout(DEADLINE_S):
        camera = Capture("yard", source.open, frames_per_s, frames.append, hang_s=hang_s)
        camera.start()
        try:
            await story(camera, frames)
        finally:
            await camera.close()


async def test_frames_have_their_time_of_capture():
    done = threading.Event()
    source = Scripted([PICTURE, held(done)])

    async def story(camera, frames):
        await until(lambda: frames, "a frame")
        assert frames[0].picture is PICTURE
        assert frames[0].captured_ns > 0
        assert camera.statistics().state == "delivering"
        done.set()

    await run(source, story)
    assert source.closed == source.opened


async def test_newest_frame_replaces_older_ones_while_the_device_is_busy():
    first, second, third = (scene((0, column, (255, 0, 0))) for column in range(3))
    all_given, done = threading.Event(), threading.Event()

    def say_so():
        all_given.set()
        return held(done)()

    source = Scripted([first, second, third, say_so])

    async def story(camera, frames):
        assert all_given.wait(DEADLINE_S)  # and the event loop stands still
        await until(lambda: frames, "a frame")
        assert [frame.picture is third for frame in frames] == [True]
        assert camera.statistics().superseded == 2
        done.set()

    await run(source, story)


async def test_skipped_frames_are_not_decoded():
    passed, done = threading.Event(), threading.Event()

    def say_so():
        passed.set()
        return held(done)()

    source = Scripted([*[PICTURE] * 20, say_so])

    async def story(camera, frames):
        await until(passed.is_set, "all frames")
        await until(lambda: frames, "a frame")
        assert len(frames) == source.made == 1
        done.set()

    await run(source, story, frames_per_s=0.001)


@pytest.mark.parametrize("camera_fps", [5, 12, 30])
async def test_unsteady_camera_delivers_the_configured_rate(monkeypatch, camera_fps):
    moments, random = [], Random(1)

    def tick():
        moments.append(len(moments) / camera_fps + random.uniform(0, 0.02))
        return PICTURE

    source = Scripted(tick for _ in range(20 * camera_fps))
    clock = SimpleNamespace(
        monotonic_ns=lambda: int(moments[-1] * 1e9) if moments else 0, sleep=time.sleep
    )
    monkeypatch.setattr(capture, "time", clock)

    async def story(camera, _):
        await until(lambda: source.closed, "the end of the stream")
        assert 95 <= source.made <= 101

    await run(source, story, frames_per_s=5)


async def test_stream_that_ends_is_reopened(caplog):
    stream = [PICTURE] * 2
    source = Scripted(stream, stream, SourceLost("no answer"), stream)

    async def story(camera, frames):
        await until(lambda: camera.statistics().lost > 5, "it is unplugged in the end")
        await until(lambda: len(frames) + camera.statistics().superseded == 6, "the last frame")
        statistics = camera.statistics()
        assert (statistics.state, statistics.last_problem) == ("away", "it is unplugged")
        assert statistics.opened == 3
        assert statistics.frames + statistics.superseded == 6

    with caplog.at_level(logging.INFO, "flockmq.features.cameras.capture.reader"):
        await run(source, story)
    said = [record.getMessage() for record in caplog.records]
    assert said.count("camera yard is silent: it is unplugged; trying again") == 1
    assert said.count("camera yard is silent: it has stopped delivering frames; trying again") == 3


async def test_recording_restarts_without_a_warning(caplog):
    done = threading.Event()
    source = Scripted([PICTURE], [PICTURE], [PICTURE, held(done)], period_s=0.001)

    async def story(camera, frames):
        with caplog.at_level(logging.WARNING, "flockmq.features.cameras.capture.reader"):
            await until(lambda: camera.statistics().opened == 3, "the third time")
            assert camera.statistics().lost == 0
        done.set()

    await run(source, story)
    assert not [record for record in caplog.records if record.levelno >= logging.WARNING]


async def test_address_of_a_single_picture_is_read_again_without_a_warning(caplog):
    done = threading.Event()
    source = Scripted([PICTURE], [PICTURE], [PICTURE], [PICTURE, held(done)])

    async def story(camera, frames):
        await until(lambda: camera.statistics().opened == 4, "the fourth picture")
        statistics = camera.statistics()
        assert (statistics.state, statistics.lost) == ("delivering", 0)
        assert [record.getMessage() for record in caplog.records] == ["camera yard delivers frames"]
        done.set()

    with caplog.at_level(logging.INFO, "flockmq.features.cameras.capture.reader"):
        await run(source, story)


async def test_camera_that_repeats_one_picture_is_away_until_another_comes(monkeypatch, caplog):
    monkeypatch.setattr(capture, "FROZEN_S", 0.05)
    pictures = itertools.cycle([PICTURE, scene((0, 2, (255, 0, 0)))])
    moves = threading.Event()

    def look():
        time.sleep(0.001)
        return next(pictures) if moves.is_set() else PICTURE

    source = Scripted(*[endless(look)] * 9_999)

    async def story(camera, frames):
        await until(lambda: camera.statistics().state == "away", "its problem")
        assert "its image has not changed" in camera.statistics().last_problem
        await asyncio.sleep(0)  # the last frame before may still be on its way to the loop
        given = len(frames)
        await until(lambda: source.opened > 3, "other attempts")
        assert camera.statistics().state == "away"
        assert len(frames) == given, "the old picture is no news"
        moves.set()
        await until(lambda: camera.statistics().state == "delivering", "another picture")

    await run(source, story)
    assert caplog.text.count("has not changed") == 1


async def test_recording_may_repeat_one_picture(monkeypatch):
    monkeypatch.setattr(capture, "FROZEN_S", 0)
    source = Scripted(*[[PICTURE] * 3] * 9_999, period_s=0.001)

    async def story(camera, frames):
        await until(lambda: len(frames) > 5, "frames")
        assert not camera.statistics().lost

    await run(source, story)


async def test_recording_without_a_frame_is_reported():
    source = Scripted([], period_s=0.04)

    async def story(camera, frames):
        await until(lambda: camera.statistics().lost, "it is told")
        assert camera.statistics().last_problem in {"it delivers no frames", "it is unplugged"}

    await run(source, story)


async def test_damaged_frames_are_counted_and_skipped():
    done = threading.Event()
    source = Scripted([None, None, PICTURE, held(done)])

    async def story(camera, frames):
        await until(lambda: frames, "the frame that is whole")
        assert camera.statistics().damaged == 2
        done.set()

    await run(source, story)


async def test_exception_of_a_driver_is_handled_without_its_text(caplog):
    done = threading.Event()
    source = Scripted([ValueError("rtsp://anna:secret@camera/")], [PICTURE, held(done)])

    async def story(camera, frames):
        await until(lambda: frames, "a frame after all")
        assert camera.statistics().last_problem == "its driver raised ValueError"
        done.set()

    await run(source, story)
    assert "secret" not in caplog.text


async def test_blocked_driver_is_abandoned_and_the_camera_recovers():
    stuck = threading.Event()
    before, late, after = (scene((0, column, (255, 0, 0))) for column in range(3))

    def comes_back_late():
        stuck.wait(DEADLINE_S)
        return late

    def look():
        time.sleep(0.005)
        return after

    source = Scripted([before, comes_back_late], endless(look))

    async def story(camera, frames):
        await until(lambda: camera.statistics().hung, "it is noticed")
        camera._hang_ns = int(DEADLINE_S * 1e9)  # whatever else takes long is only a busy machine
        await until(lambda: frames and frames[-1].picture is after, "the camera is back")
        statistics = camera.statistics()
        assert statistics.hung == 1
        assert "has not answered" in statistics.last_problem
        assert statistics.state == "delivering"
        stuck.set()
        await until(lambda: source.closed, "the first thread has let go")
        assert not any(frame.picture is late for frame in frames)

    await run(source, story, hang_s=0.5)


async def test_number_of_blocked_threads_is_limited():
    stuck = [threading.Event() for _ in range(ABANDONED_MAX + 2)]
    source = Scripted(*([held(event)] for event in stuck))

    async def story(camera, frames):
        await until(lambda: source.opened == ABANDONED_MAX + 1, "the last that may hang")
        assert camera.statistics().hung == ABANDONED_MAX
        stuck[0].set()
        await until(lambda: camera.statistics().hung == ABANDONED_MAX + 1, "one has come back")
        for event in stuck:
            event.set()

    await run(source, story, hang_s=0.1)


async def test_blocked_camera_is_away_even_if_no_thread_can_replace_it():
    stuck = [threading.Event() for _ in range(ABANDONED_MAX + 1)]
    *first, last = ([held(event)] for event in stuck)
    source = Scripted(*first, [PICTURE, *last])

    async def story(camera, frames):
        await until(lambda: frames, "a frame from the last thread")
        await until(lambda: camera.statistics().state == "away", "it is reported")
        for event in stuck:
            event.set()

    await run(source, story, hang_s=0.1)
