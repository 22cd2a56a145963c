"""Files, absent cameras and streams, read by OpenCV."""

import contextlib
import http.server
import json
import math
import random
import socket
import threading
from types import SimpleNamespace

import numpy as np
import pytest

from flockmq.features.cameras.capture.reader import SourceLost
from flockmq.features.cameras.capture.source import source_of
from flockmq.features.cameras.detection.formats import FORMATS, Format
from tests.features.cameras.lot import OBSTACLE, looking
from tests.features.cameras.scripted import DETECTOR, RED, scene
from tests.support.ports import closed_port

cv2 = pytest.importorskip("cv2", reason="no OpenCV here; pip install -e '.[camera]'")
opencv = pytest.importorskip("flockmq.features.cameras.capture.opencv")
RtspCamera = pytest.importorskip("tests.features.cameras.rtsp_camera").RtspCamera

SECRET = "hunter2"
FRAMES = 5
FPS = 20


@pytest.fixture
def video(tmp_path):
    """Return the path of a short video with a red thing."""
    path = tmp_path / "yard.avi"
    writer = cv2.VideoWriter(str(path), cv2.VideoWriter.fourcc(*"MJPG"), FPS, (64, 64))
    assert writer.isOpened()
    for _ in range(FRAMES):
        writer.write(cv2.cvtColor(scene((1, 1, RED)), cv2.COLOR_RGB2BGR))
    writer.release()
    return path


def opened(where, width=64, height=64):
    return opencv.OpenCvSource(source_of(where), width, height)


def frames(source):
    """Return all frames to the end."""
    found = []
    with contextlib.closing(source):
        while source.grab():
            found.append(source.picture())
    return found


def test_file_delivers_its_frames_and_ends(video):
    source = opened(str(video))
    assert source.period_s == pytest.approx(1 / FPS)
    pictures = frames(source)
    assert len(pictures) == FRAMES
    for picture in pictures:
        assert picture.shape == (64, 64, 3)
        red, green, blue = picture[24, 24]
        assert red > 200 and green < 60 and blue < 60
        assert picture[56, 56].max() < 60


def test_pictures_are_scaled_for_the_model(video):
    pictures = frames(opened(str(video), width=32, height=48))
    assert {picture.shape for picture in pictures} == {(48, 32, 3)}


@pytest.mark.parametrize("name", ["detr", "rtdetr", "dfine"])
def test_pictures_for_a_detr_are_those_of_pillow(name):
    picture = np.uint8(np.arange(5 * 8 * 3) ** 2 * 11 % 256).reshape(5, 8, 3)
    prepared = opencv.prepared(picture[..., ::-1], (3, 4), FORMATS[Format(name)].placing)
    assert prepared.tolist() == [
        [[96, 125, 39], [141, 100, 90], [137, 109, 76], [175, 159, 122]],
        [[122, 111, 114], [147, 160, 112], [129, 152, 102], [98, 169, 158]],
        [[84, 137, 128], [116, 166, 138], [85, 121, 165], [83, 117, 131]],
    ]


@pytest.mark.parametrize(
    ("cameras", "needed", "threads"), [(1, 1, 1), (1, 2, 2), (1, 8, 4), (2, 8, 2), (16, 8, 1)]
)
def test_decoder_gets_the_threads_that_it_needs_within_its_share(
    tmp_path, monkeypatch, cameras, needed, threads
):
    monkeypatch.setattr(opencv, "THREAD_PIXELS_PER_S", 64 * 64 * FPS / needed)
    path = str(tmp_path / "yard.mp4")
    writer = cv2.VideoWriter(path, cv2.VideoWriter.fourcc(*"mp4v"), FPS, (64, 64))
    writer.write(scene())
    writer.release()
    monkeypatch.setattr(opencv.os, "sched_getaffinity", lambda _: set(range(8)))
    source = opencv.OpenCvSource(source_of(path), 64, 64, cameras=cameras)
    assert source._capture.get(cv2.CAP_PROP_N_THREADS) == threads


def test_damaged_file_delivers_fewer_frames_or_is_lost(video, tmp_path):
    """Never raises anything but SourceLost."""
    whole, chance = video.read_bytes(), random.Random(1)
    damaged = [
        b"",
        bytes(1000),
        whole[: len(whole) // 2],
        whole[:100],
        chance.randbytes(len(whole)),
    ]
    for _ in range(10):
        flipped = bytearray(whole)
        for _ in range(50):
            flipped[chance.randrange(len(flipped))] = chance.randrange(256)
        damaged.append(bytes(flipped))
    for number, data in enumerate(damaged):
        path = tmp_path / f"damaged-{number}.avi"
        path.write_bytes(data)
        try:
            pictures = frames(opened(str(path)))
        except SourceLost:
            continue
        assert len(pictures) <= 2 * FRAMES
        assert all(picture is None or picture.shape == (64, 64, 3) for picture in pictures)


def test_file_with_a_time_in_its_name_is_read(video, monkeypatch):
    monkeypatch.chdir(video.parent)
    video.rename("2026-12-22T10:30:00.avi")
    assert len(frames(opened("2026-12-22T10:30:00.avi"))) == FRAMES


def test_file_that_is_no_whole_video_is_explained(tmp_path):
    path = tmp_path / "yard.mp4"
    path.write_bytes(b"not yet")
    with pytest.raises(SourceLost, match="incomplete, or not a video that OpenCV can read"):
        opened(str(path))
    source = source_of(str(path))
    path.unlink()
    with pytest.raises(SourceLost, match="cannot be opened: No such file"):
        opencv.OpenCvSource(source, 64, 64)


def test_too_large_picture_is_refused(video, monkeypatch):
    monkeypatch.setattr(opencv, "PIXELS_MAX", 64 * 64 - 1)
    with pytest.raises(SourceLost, match="4096 pixels"):
        opened(str(video))


@pytest.mark.parametrize("where", [250, "/dev/video250"])
def test_absent_camera_is_lost(where):
    with pytest.raises(SourceLost, match="cannot be opened: No such file"):
        opened(where)


def test_busy_camera_is_lost():
    with pytest.raises(SourceLost, match="another program is using it"):
        opened("/dev/null")


def test_refused_stream_is_lost_without_showing_secrets(capfd):
    with closed_port() as port, pytest.raises(SourceLost, match="Connection refused") as lost:
        opened(f"rtsp://anna:{SECRET}@127.0.0.1:{port}/{SECRET}")
    written = capfd.readouterr()
    assert SECRET not in written.out + written.err + str(lost.value)


def test_silent_stream_is_lost_after_a_timeout(monkeypatch):
    monkeypatch.setattr(opencv, "OPEN_MS", 300)
    with (
        socket.create_server(("127.0.0.1", 0)) as silent,
        pytest.raises(SourceLost, match="the host responds, but sends no video"),
    ):
        opened(f"rtsp://127.0.0.1:{silent.getsockname()[1]}/live")


def numbered(number):
    """Return a grey frame whose brightness tells its number."""
    return np.full((64, 64, 3), number % 50 * 5, np.uint8)


def next_number(source):
    assert source.grab()
    return round(source.picture().mean() / 5)


def test_dead_camera_does_not_keep_another_from_opening(video):
    def open_in_vain():
        with contextlib.suppress(SourceLost):
            opened(f"rtsp://127.0.0.1:{dead.getsockname()[1]}/live")

    with socket.create_server(("127.0.0.1", 0)) as dead:
        waiting = threading.Thread(target=open_in_vain)
        waiting.start()
        with dead.accept()[0] as client:
            assert client.recv(4096).startswith(b"OPTIONS")
            assert len(frames(opened(str(video)))) == FRAMES
            client.setblocking(False)
            with pytest.raises(BlockingIOError):  # OpenCV has not given up on the dead one yet
                client.recv(4096)
    waiting.join()


def test_small_stream_has_no_threads_that_hold_frames_back():
    with RtspCamera(numbered, 100) as camera, contextlib.closing(opened(camera.address)) as source:
        assert source._capture.get(cv2.CAP_PROP_N_THREADS) == 1
        assert camera.clients == 1


def test_damaged_packets_do_not_end_a_stream():
    with (
        RtspCamera(numbered, 200, damaged={24, 25, 26}) as camera,
        contextlib.closing(opened(camera.address)) as source,
    ):
        while next_number(source) < 40:
            pass


def test_stream_ends_when_its_camera_hangs_up():
    with RtspCamera(numbered, 200) as camera:
        source = opened(camera.address)
    assert len(frames(source)) <= len(camera.sent_s)


@pytest.mark.slow
def test_stream_that_falls_silent_ends_after_one_timeout(monkeypatch):
    monkeypatch.setattr(opencv, "READ_MS", 300)
    ended = threading.Event()

    def look(number):
        if number == 30:
            ended.wait()
        return numbered(number)

    with RtspCamera(look, 200) as camera:
        try:
            assert len(frames(opened(camera.address))) <= 30
        finally:
            ended.set()


@pytest.mark.slow
@pytest.mark.parametrize(
    "habit",
    [{"answer_s": 1.5}, {"first": 1, "key_every": 220}],
    ids=["slow answers", "late key frame"],
)
def test_slow_camera_opens(habit):
    with (
        RtspCamera(numbered, 20, **habit) as camera,
        contextlib.closing(opened(camera.address)) as source,
    ):
        assert next_number(source) == habit.get("key_every", 0) % 50


class _Stream(http.server.BaseHTTPRequestHandler):
    """A camera with an HTTP stream: sends JPEG pictures, then closes the connection."""

    def do_GET(self):
        self.send_response(200)
        self.send_header("Content-Type", "multipart/x-mixed-replace; boundary=frame")
        self.end_headers()
        picture = cv2.cvtColor(scene((1, 1, RED)), cv2.COLOR_RGB2BGR)
        jpeg = cv2.imencode(".jpg", picture)[1].tobytes()
        for _ in range(FRAMES):
            head = f"--frame\r\nContent-Type: image/jpeg\r\nContent-Length: {len(jpeg)}\r\n\r\n"
            self.wfile.write(head.encode() + jpeg + b"\r\n")

    def log_message(self, *_):
        pass


def test_stream_delivers_its_frames_before_it_ends():
    with http.server.HTTPServer(("127.0.0.1", 0), _Stream) as server:
        serving = threading.Thread(target=server.serve_forever, daemon=True)
        serving.start()
        source = opened(f"http://127.0.0.1:{server.server_port}/stream.mjpg")
        assert source.period_s == 0
        pictures = frames(source)
        server.shutdown()
        serving.join()
    assert 1 <= len(pictures) <= FRAMES
    assert pictures[0][24, 24, 0] > 200


async def test_device_publishes_obstacles_from_a_file(video, tmp_path):
    path = tmp_path / "device.toml"
    path.write_text(
        f"""
device = "lot-1"
[broker]
port = 0
[sensor]
factory = "flockmq_agent.sensors.camera.sensor:make"
options = {{ source = "{video}", model = "{DETECTOR}", frames_min = 2, frames_per_s = 20.0 }}
"""
    )

    async with looking(path) as (device, heard):
        assert json.loads(heard[OBSTACLE])["kind"] == "class-0"
        report = device.report()["sensor"]
        assert report["source"] == str(video)


def test_rtsp_frames_have_the_streams_time_stamps():
    with (
        RtspCamera(lambda _: scene(), 50) as camera,
        contextlib.closing(opened(camera.address)) as source,
    ):
        stamps = [source.grab() and source.stamp_ns for _ in range(6)]
    assert stamps[-1] - stamps[-2] == 20_000_000


def test_usb_camera_gets_its_resolution_or_names_the_nearest(monkeypatch):
    state = {}
    driver = SimpleNamespace(
        set=state.__setitem__, get=lambda key: min(state.get(key, 0), 1280), release=state.clear
    )
    monkeypatch.setattr(opencv, "open_capture", lambda *_, **__: driver)
    opencv.OpenCvSource(source_of(0), 64, 64, resolution=(1280, 720))
    assert state[cv2.CAP_PROP_FRAME_HEIGHT] == 720
    with pytest.raises(SourceLost, match=r"write \[1280, 1080\]"):
        opencv.OpenCvSource(source_of(0), 64, 64, resolution=(1920, 1080))


class UsbDriver:
    """A simulated camera that states 30 frames a second. A frame needs a buffer that was free when it began."""

    def __init__(self):
        self.now, self.exposed = 0.0, 0
        """In frames: the time, and when the grabbed frame was complete."""
        self._free_since = []
        self._holds = False

    def isOpened(self):  # noqa: N802 - as in OpenCV
        return True

    def set(self, key, value):
        assert key == cv2.CAP_PROP_BUFFERSIZE
        self._free_since = [0.0] * value

    def get(self, key):
        return 30 if key == cv2.CAP_PROP_FPS else 0

    def grab(self):
        if self._holds:
            self._free_since.append(self.now)
        self.exposed = max(self.exposed, math.ceil(self._free_since.pop(0))) + 1
        self.now, self._holds = max(self.now, self.exposed), True
        return True


@pytest.mark.parametrize(
    ("real_fps", "work", "interval_max"),
    [(30, 0.2, 1), (30, 0.9, 1), (30, 1.5, 2), (30, 15, 18), (3, 0.3, 1), (3, 0.7, 1), (3, 15, 18)],
)
def test_usb_camera_gives_its_full_rate_and_no_stale_frame(
    monkeypatch, real_fps, work, interval_max
):
    """In dim light, a camera delivers fewer frames than it states. `work` is the pause after each, in frames."""
    driver = UsbDriver()
    monkeypatch.setattr(cv2, "VideoCapture", lambda *_: driver)
    monkeypatch.setattr(opencv, "time", SimpleNamespace(monotonic=lambda: driver.now / real_fps))
    source = opencv.OpenCvSource(source_of(0), 64, 64)
    for _ in range(20):
        before = driver.exposed
        assert source.grab()
        assert driver.now - driver.exposed <= 1
        assert driver.exposed - before <= interval_max
        driver.now += work
