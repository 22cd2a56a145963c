"""One table gives each pretended rover its film, and a board its camera."""

from contextlib import aclosing

import pytest

from flockmq.features.cameras.capture.source import for_device
from flockmq.features.cameras.sensor import make
from flockmq_agent.contract.errors import SensorError
from tests.features.cameras.scripted import DETECTOR, film, yard

cv2 = pytest.importorskip("cv2")


@pytest.fixture
def table(tmp_path, monkeypatch):
    monkeypatch.setenv("FLOCKMQ_PRETEND", "1")
    film = str(tmp_path / "{device}.avi")
    return {"source": 0, "resolution": [640, 480], "film": film, "model": str(DETECTOR)}


def test_each_pretended_rover_plays_its_own_film(table, tmp_path):
    (tmp_path / "r1.avi").touch()
    assert make("r1", table).report().source == str(tmp_path / "r1.avi")
    with pytest.raises(SensorError, match=f"film in .*no file {tmp_path}/r2.avi"):
        make("r2", table)


def test_board_neither_plays_nor_needs_the_film(table, tmp_path, monkeypatch):
    monkeypatch.delenv("FLOCKMQ_PRETEND")
    (tmp_path / "r1.avi").touch()
    assert {make(name, table).report().source for name in ("r1", "r2")} == {"/dev/video0"}


def test_pretended_rover_without_a_film_keeps_its_source(table):
    del table["film"]
    assert make("r1", table).report().source == "/dev/video0"


def test_source_names_the_device_only_where_that_text_meant_nothing_before(tmp_path):
    path, address = str(tmp_path / "{device}.avi"), "rtsp://anna:{device}@127.0.0.1/{device}"
    assert for_device(path, "r1") == str(tmp_path / "r1.avi")
    (tmp_path / "{device}.avi").touch()
    assert (for_device(path, "r1"), for_device(address, "r1")) == (path, address)


@pytest.mark.slow
@pytest.mark.parametrize("name", ["r1.avi", "r1.png"])
async def test_still_film_or_photo_keeps_a_rover_seeing(table, tmp_path, name):
    film(tmp_path / "r1.avi", [yard()] * 2)
    cv2.imwrite(str(tmp_path / "r1.png"), yard())
    measures = {"height_m": 0.3, "tilt_deg": 0, "view_deg": 50}
    sensor = make("r1", table | measures | {"film": str(tmp_path / name)})
    sensor.install(tmp_path, moves=True)
    async with aclosing(sensor.observations()) as observations:
        scans = [(await anext(observations)).floor for _ in range(8)]
    assert any(scan.is_whole and scan.covers for scan in scans[-2:])
