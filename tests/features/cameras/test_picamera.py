"""A Raspberry Pi's camera module, with a stand-in for picamera2."""

import contextlib
import sys
from pathlib import Path

import numpy as np
import pytest

from flockmq.features.cameras.capture import reader as capture
from flockmq.features.cameras.capture.reader import SourceLost
from flockmq.features.cameras.capture.rotation import RotatedSource
from flockmq.features.cameras.capture.source import source_of
from flockmq.features.cameras.frames import FrameSize, ImageFit
from flockmq.features.cameras.sensor import make
from flockmq_agent.contract.errors import SensorError
from tests.features.cameras.lot import OBSTACLE, looking
from tests.features.cameras.picamera2_stand_in import SENSOR, WHOLE
from tests.features.cameras.scripted import DETECTOR, RED, scene
from tests.support.waiting import until


def opened(where="picamera", width=64, height=64, **more):
    from flockmq.features.cameras.capture.picamera import PiCameraSource  # noqa: PLC0415 - it imports the stand-in

    return PiCameraSource(source_of(where), width, height, **more)


def open_files():
    return len(list(Path("/proc/self/fd").iterdir()))


def test_pictures_are_rgb_and_show_the_whole_view(bench):
    with contextlib.closing(opened()) as source:
        (camera,) = bench.opened
        config = camera.camera_configuration()
        assert config["raw"]["size"] == (SENSOR[0] // 2, SENSOR[1] // 2)
        assert config["main"]["preserve_ar"] is False
        assert bench.set == {"ScalerCrop": WHOLE}
        assert source.period_s == 0
        for _ in range(10):  # more than there are buffers
            assert source.grab()
            assert np.array_equal(source.picture(), scene((1, 0, RED)))
    assert bench.opened == []


@pytest.mark.parametrize("size", [(33, 47), (300, 300)])
def test_pictures_have_the_size_of_the_model(bench, size):
    bench.rounded = lambda size: (size[0] // 32 * 32, size[1])
    with contextlib.closing(opened(width=size[0], height=size[1])) as source:
        assert source.grab()
        picture = source.picture()
        assert picture.shape == (size[1], size[0], 3)
        assert tuple(picture[size[1] * 3 // 8, size[0] // 8]) == RED


@pytest.mark.parametrize(("degrees", "stream"), [(0, (160, 96)), (90, (96, 160))])
def test_open_camera_changes_to_the_size_of_another_model(bench, degrees, stream):
    with contextlib.closing(
        RotatedSource(lambda *size: opened("picamera", *size), degrees, 64, 64)
    ) as source:
        (camera,) = bench.opened
        assert source.grab()
        source.resize(FrameSize(160, 96, ImageFit.STRETCHED))
        assert source.grab()
        assert source.picture().shape == (96, 160, 3)
        assert bench.opened == [camera]
        assert camera.camera_configuration()["main"]["size"] == stream


def test_crop_fills_the_frame(bench):
    with contextlib.closing(opened(crop=(0, 0.25, 0.25, 0.5))) as source:
        assert bench.opened[0].camera_configuration()["main"]["size"] == (256, 256)
        assert source.grab()
        assert np.array_equal(source.picture(), np.full((64, 64, 3), RED))


@pytest.mark.parametrize(
    ("whole_side", "crop", "size"),
    [(1920, None, (1640, 1232)), (820, None, (820, 616)), (820, (0, 0.25, 0.05, 0.5), (1280, 962))],
)
def test_whole_frame_is_as_large_as_the_sensor_and_the_crop_allow(bench, whole_side, crop, size):
    with contextlib.closing(opened(whole_side=whole_side, crop=crop)) as source:
        assert source.grab()
        assert tuple(source.picture()[24, 8]) == RED
        assert source.whole.shape[1::-1] == size
        assert tuple(source.whole[size[1] * 3 // 8, size[0] // 8]) == RED[::-1]


def test_second_camera_is_another_one(bench):
    with pytest.raises(SourceLost, match="not connected; cameras found: 1"):
        opened("picamera:1")
    bench.cameras[1] = scene()
    with contextlib.closing(opened("picamera:1")) as source:
        assert source.grab()
        assert not source.picture().any()


def test_silent_camera_is_lost(bench, monkeypatch):
    with contextlib.closing(opened()) as source:
        monkeypatch.setattr("flockmq.features.cameras.capture.picamera.SILENT_S", 0.01)
        assert source.grab()
        bench.cameras[0] = None
        assert not source.grab()


def test_camera_that_cannot_be_opened_leaves_no_files_open(bench):
    bench.busy = True
    before = open_files()
    for _ in range(5):
        with pytest.raises(SourceLost, match=r"cannot be opened: .* Device or resource busy"):
            opened()
    assert open_files() <= before


def test_old_picamera2_is_explained(bench):
    bench.stream_keys.remove("preserve_ar")
    sys.modules["picamera2"].Picamera2.cancel_all_and_flush = None  # it came with 0.3.20
    with pytest.raises(SourceLost, match=r"0\.3\.23 or newer.*apt install python3-picamera2"):
        opened()
    assert bench.opened == []


def test_usb_camera_is_left_to_opencv(bench):
    bench.delivered = "YUYV"
    with pytest.raises(SourceLost, match="its frames are YUYV"):
        opened()
    assert bench.opened == []


@pytest.mark.parametrize("where", ["picamera:", "picamera", "picamera:0"])
def test_first_camera_module_has_three_spellings(where):
    assert source_of(where) == source_of("picamera")


def test_invalid_camera_module_is_explained():
    with pytest.raises(SensorError, match='write "picamera", or "picamera:1"'):
        source_of("picamera:left")


def test_missing_picamera2_is_explained(monkeypatch):
    monkeypatch.setitem(sys.modules, "picamera2", None)
    monkeypatch.delitem(sys.modules, "flockmq.features.cameras.capture.picamera", raising=False)
    with pytest.raises(SensorError, match="needs picamera2, which is not installed") as error:
        make("lot-1", {"source": "picamera", "model": str(DETECTOR)})
    assert "\n" not in str(error.value)


def test_picamera2_for_another_numpy_is_explained(monkeypatch, tmp_path):
    (tmp_path / "picamera2.py").write_text('raise ValueError("numpy.dtype size changed")')
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.delitem(sys.modules, "flockmq.features.cameras.capture.picamera", raising=False)
    with pytest.raises(SensorError, match=r"numpy\.dtype size changed.*pip install 'numpy<2'"):
        make("lot-1", {"source": "picamera", "model": str(DETECTOR)})


@pytest.mark.slow
async def test_device_publishes_what_its_camera_module_sees(bench, tmp_path, monkeypatch):
    """Without OpenCV, and again after the camera was silent."""
    monkeypatch.setitem(sys.modules, "cv2", None)
    monkeypatch.setattr(capture, "PAUSE_S", 0.01)
    path = tmp_path / "device.toml"
    path.write_text(
        f"""
device = "lot-1"
[broker]
port = 0
[sensor]
factory = "flockmq_agent.sensors.camera.sensor:make"
options = {{ source = "picamera", model = "{DETECTOR}", frames_per_s = 50.0 }}
"""
    )

    async with looking(path) as (device, heard):
        assert OBSTACLE in heard
        monkeypatch.setattr("flockmq.features.cameras.capture.picamera.SILENT_S", 0.01)
        picture, bench.cameras[0] = bench.cameras[0], None
        await until(lambda: device.report()["sensor"]["state"] == "away", "it is silent")
        bench.cameras[0] = picture
        await until(lambda: device.report()["sensor"]["state"] == "delivering", "it is back")
        assert device.report()["sensor"]["source"] == "picamera:0"
    assert bench.opened == []
