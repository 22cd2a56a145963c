"""The `source` option of a camera, and what may be shown of it."""

import pytest

from flockmq.features.cameras.capture.source import SourceKind, source_of
from flockmq_agent.contract.errors import SensorError


@pytest.mark.parametrize("where", [0, 3, "0"])
def test_number_is_a_camera_of_this_machine(where):
    assert source_of(where) == (SourceKind.DEVICE, int(where), f"/dev/video{where}")


def test_path_under_dev_is_a_camera():
    assert source_of("/dev/video9").kind is SourceKind.DEVICE


def test_path_in_shared_memory_is_a_file():
    with pytest.raises(SensorError, match=r"there is no file /dev/shm/none/yard\.avi"):
        source_of("/dev/shm/none/yard.avi")


def test_path_is_a_file(tmp_path):
    path = tmp_path / "yard.avi"
    with pytest.raises(SensorError, match=r"there is no file .*yard\.avi"):
        source_of(str(path))
    path.touch()
    assert source_of(str(path)) == (SourceKind.FILE, str(path), str(path))


@pytest.mark.parametrize(
    ("address", "shown"),
    [
        ("rtsp://192.0.2.40/stream", "rtsp://192.0.2.40"),
        ("rtsp://anna:hunter2@192.0.2.40:8554/live/hunter2", "rtsp://192.0.2.40:8554"),
        ("rtsps://camera:7441/hunter2?enableSrtp", "rtsps://camera:7441"),
        ("http://[2001:db8::1]:80/mjpg?password=hunter2", "http://[2001:db8::1]:80"),
        ("rtsp://anna:hunter2@hunter2@camera/", "rtsp://camera"),
    ],
)
def test_secrets_of_an_address_are_not_shown(address, shown):
    source = source_of(address)
    assert source.kind is SourceKind.ADDRESS
    assert source.where == address
    assert source.shown == shown
    assert "hunter2" not in repr(source) + str(source)


def test_spaces_and_upper_case_in_an_address_are_corrected():
    assert source_of(" RTSP://Camera/Live ").where == "rtsp://Camera/Live"
    assert source_of("/dev/video9\n").where == "/dev/video9"


@pytest.mark.parametrize(
    "address", ["ftp://anna:hunter2@camera/", "rtsp://", "rtsp://[hunter2", "rtsp://a:hunter2/"]
)
def test_invalid_address_of_a_camera_is_not_shown(address):
    with pytest.raises(SensorError, match="rtsp://") as error:
        source_of(address)
    assert "hunter2" not in str(error.value)
    assert error.value.__cause__ is None


@pytest.mark.parametrize("sign", "#/?")
def test_special_character_in_a_password_is_explained(sign):
    for password in (f"hunter2{sign}x", f"{sign}hunter2"):
        with pytest.raises(SensorError, match="write %23, %2F or %3F") as error:
            source_of(f"rtsp://anna:{password}@camera/stream")
        assert "hunter2" not in str(error.value)
    with pytest.raises(SensorError, match="write %23"):
        source_of("rtsp://anna:12#hunter2@camera/stream")
