"""The device.toml files of camera.md and forecaster.md, with small models in place of those that they name."""

import asyncio
import re
import shlex
import shutil
from pathlib import Path

import pytest

from flockmq_agent.core.config.device_config import load
from flockmq_agent.core.config.factories import call_factory
from flockmq_agent.core.interfaces.sensor import Sensor
from flockmq_agent.device import Device
from tests.support.paths import DATA, ROOT
from tests.support.program import output_of
from tests.support.waiting import until

pytest.importorskip("cv2", reason="no OpenCV here; pip install -e '.[camera]'")
pytest.importorskip("onnx", reason="a model is built with onnx")

PAGE = "".join(
    (ROOT / "docs" / name).read_text() for name in ("camera.md", "developers/forecaster.md")
)
TOMLS = re.findall(r"```toml\n(.*?)```", PAGE, re.DOTALL)
(PUBLISH,) = re.findall(r"`flockmq (model publish \S+)`", PAGE)


@pytest.fixture
def here(tmp_path, monkeypatch):
    """Return a folder with the files that the page names."""
    from tests.agent.sensors.camera.detection_graphs import yolox  # noqa: PLC0415 - it needs onnx
    from tests.agent.sensors.camera.figures import film  # noqa: PLC0415 - it needs OpenCV

    monkeypatch.chdir(tmp_path)
    for name in re.findall(r'"(\S+\.tflite)"', PAGE):
        shutil.copy(DATA / "models" / "detector.tflite", name)
    Path("coco_labels.txt").write_text("person\ncar\ntruck\nbus\nmotorcycle\nbicycle")
    Path("yolox_nano.onnx").write_bytes(yolox())
    Path("coco.names").write_text("person\ncar\ndog")
    film("street.avi", [None] * 20)
    return tmp_path


def test_every_camera_can_be_made(here):
    assert len(TOMLS) == 2
    for text in TOMLS:
        (here / "device.toml").write_text(text)
        (sensor,) = load(here / "device.toml").sensors
        assert call_factory(sensor.factory, "one", sensor.options, Sensor)


async def test_people_at_a_door_are_counted(here):
    (text,) = (text for text in TOMLS if "entry" in text)
    text = text.replace("source = 0", 'source = "street.avi"').replace("[http]", "[http]\nport = 0")
    (here / "device.toml").write_text(f"{text}\n[broker]\nport = 0\n")

    def reading(device):
        heard = device.world.snapshot().all_readings.get(("shop", "door"))
        return heard and heard.message

    async def story():
        async with Device(load(here / "device.toml")) as device:
            await until(lambda: (reading(device) or {}).get("person") == 1, "a person")
            return reading(device)

    seen = await story()
    assert seen["zones"] == {"till": {"person": 0}}
    assert seen["lines"] == {"entry": {"in": 0, "out": 0}}
    assert seen["crossings"] == {"entry": {"person": {"in": 0, "out": 0}}}


async def test_camera_at_a_road_junction_feeds_the_forecaster(here):
    (text,) = (text for text in TOMLS if "forecaster" in text)
    text = text.replace("source = 0", 'source = "street.avi"')
    (here / "device.toml").write_text(f"{text}\n[broker]\nport = 0\n")

    async with Device(load(here / "device.toml")) as device:
        publish = *shlex.split(PUBLISH), "-p", device.node.port
        await asyncio.to_thread(output_of, *publish)
        results = device.world.snapshot
        await until(lambda: ("crossing", "forecaster") in results().inferences, "a forecast")
        assert len(results().inferences["crossing", "forecaster"].message.forecast) == 4
