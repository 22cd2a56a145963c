"""The device.toml of counting.md, with a small model in place of the one that it names."""

from pathlib import Path

import pytest

from flockmq.device import Device
from flockmq_agent.core.config.device_config import load
from tests.project.docs.pages import blocks
from tests.support.waiting import until

pytest.importorskip("cv2", reason="no OpenCV here; pip install -e '.[camera]'")
pytest.importorskip("onnx", reason="a model is built with onnx")


@pytest.fixture
def here(tmp_path, monkeypatch):
    """Return a folder with the files that the page names."""
    from tests.features.cameras.detection_graphs import yolox  # noqa: PLC0415 - it needs onnx
    from tests.features.cameras.figures import film  # noqa: PLC0415 - it needs OpenCV

    monkeypatch.chdir(tmp_path)
    Path("yolox_nano.onnx").write_bytes(yolox())
    Path("coco.names").write_text("person\ncar\ndog")
    film("street.avi", [None] * 20)
    return tmp_path


async def test_people_at_a_door_are_counted(here):
    text = blocks("docs/features/counting.md")[0].text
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
