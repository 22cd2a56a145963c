"""The remedy for a missing library is the one that works in this place."""

import sys

import pytest

from flockmq.features.cameras.capture import libraries
from flockmq.features.cameras.capture.source import SourceKind
from flockmq_agent.contract.errors import SensorError


@pytest.mark.parametrize(
    ("place", "kind", "remedy"),
    [
        ("laptop", SourceKind.DEVICE, "; pip install opencv-python-headless"),
        ("laptop", SourceKind.PI_CAMERA, "; apt install python3-picamera2"),
        ("container", SourceKind.FILE, "docker compose up -d --build"),
        ("board", SourceKind.DEVICE, "sudo deploy/pi/install '.[camera]'"),
        ("board", SourceKind.PI_CAMERA, "sudo deploy/pi/install --camera"),
    ],
)
def test_remedy_suits_the_place(place, kind, remedy, tmp_path, monkeypatch):
    (tmp_path / place).touch()
    monkeypatch.setattr(libraries, "INSTALLERS_PINS", tmp_path / "board")
    monkeypatch.setattr(libraries, "CONTAINER_MARKS", [tmp_path / "container"])
    for library in libraries.OPENCV, libraries.PICAMERA2:
        monkeypatch.setitem(sys.modules, library.module, None)
    with pytest.raises(SensorError) as raised:
        libraries.opener_for(kind)
    assert remedy in str(raised.value)
