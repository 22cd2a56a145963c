"""docs/models.md and docs/python.md: a device fills a model from readings, and a class gives it several rows."""

import asyncio
import re
import shlex
import sys
import time
from types import ModuleType

import msgspec
import numpy as np
import pytest

from flockmq_agent.core.config.device_config import load
from flockmq_agent.core.interfaces.sensor import Observation
from flockmq_agent.device import Device
from flockmq_agent.inference.engine.runtimes.onnx import is_installed
from flockmq_agent.inference.models.manifest import RolloutPolicy
from flockmq_agent.inference.models.packages.package import read_package, write_package
from flockmq_agent.inference.models.packing.builder import VersionDescription, pack
from tests.agent.inference.models.follow import payload
from tests.support.paths import ROOT
from tests.support.program import output_of
from tests.support.waiting import until

pytest.importorskip("onnx", reason="the model is built with onnx")
pytestmark = pytest.mark.skipif(not is_installed(), reason="no ONNX Runtime")

DOCS = ROOT / "docs"
PAGE = (DOCS / "models.md").read_text() + (DOCS / "teaching.md").read_text()
TOML, TEXT, WINDOW, *OTHERS = re.findall(r"```toml\n(.*?)```", PAGE, re.DOTALL)
PHOTOS = next(each for each in OTHERS if 'device = "shelf"' in each)
PACK, PHOTO, TEACH = (
    shlex.split(re.search(rf"^{command} .*{word}.*", PAGE, re.MULTILINE)[0], comments=True)
    for command, word in (
        ("flockmq model pack", "--size"),
        ("mosquitto_pub", "saved"),
        ("flockmq model teach", "shelf"),
    )
)
(TOPIC, READING), _ = re.findall(r"mosquitto_pub -t (\S+) -m '(.*)'", PAGE)
(FEATURES,) = [
    block
    for block in re.findall(r"```python\n(.*?)```", (DOCS / "python.md").read_text(), re.DOTALL)
    if "def make(" in block
]


def device(folder, text):
    """Return a device of the page with a free port."""
    path = folder / "device.toml"
    path.write_text(text.replace("[model]", '[broker]\nport = 0\n\n[model]\ndirectory = "."'))
    config = load(path)
    return Device(msgspec.structs.replace(config, state=str(folder / "state")))


def packed(folder, kind="outlier_detector", *shape, name="vibration"):
    """Pack a model with the inputs and outputs of the page's."""
    from tests.agent.inference.engine import onnx_models  # noqa: PLC0415 - it needs onnx

    described = VersionDescription(name, "1", "a test", RolloutPolicy(), 0.0, 1.0, 1, None)
    draft, contents = pack(described, [("own.onnx", getattr(onnx_models, kind)(*shape))])
    write_package(folder / f"{name}-1", draft, contents)
    return draft


async def publish(each, draft):
    """Publish the model, and wait until it runs."""
    await each.publish_model(payload(draft, 1, site="home"))
    await until(lambda: each.report()["models"].get(draft.name, {}).get("version"), "version 1")


def outputs(each, device="pump", model="vibration"):
    held = each.world.snapshot().inferences.get((device, model))
    return held and held.message.outputs


async def test_device_fills_a_model_from_a_reading(tmp_path):
    draft = packed(tmp_path)

    async with device(tmp_path, TOML) as each:
        await publish(each, draft)
        await each.node.publish(TOPIC, READING)
        await until(lambda: outputs(each), "a result")
        assert outputs(each) == {"label": [[1]], "scores": [[pytest.approx(7.1)]]}


async def test_device_fills_a_model_with_text(tmp_path):
    draft = packed(tmp_path, "door", name="heating")
    text = re.sub("inputs = .*\n", "", TOML) + TEXT
    text = text.replace('"pump"', '"gateway"').replace('"vibration"', '"heating"')

    async with device(tmp_path, text) as each:
        await publish(each, draft)
        topic = "flock/v1/home/sensor/gateway/house"
        await each.node.publish(f"{topic}-door", '{"state": "open"}')
        await each.node.publish(f"{topic}-hall", '{"celsius": 21.5}')
        await until(lambda: outputs(each, "gateway", "heating"), "a result")
        assert outputs(each, "gateway", "heating") == {"cold": [[33.5]]}


@pytest.mark.parametrize("shape", [(None, 64, 3), (1, 3, 64), (None, 192), (None, 3)])
async def test_device_fills_a_model_with_the_last_readings(tmp_path, shape):
    draft = packed(tmp_path, "echo", *shape)
    text = re.sub("inputs = .*\n", "", TOML) + WINDOW.replace("X =", "x =")

    async with device(tmp_path, text) as each:
        await publish(each, draft)
        for x in range(70):
            await each.node.publish(TOPIC, msgspec.json.encode({"x": x, "y": -x, "z": 0}))
        rows = np.array([[x, -x, 0] for x in range(6, 70)])
        found = (rows.T if shape[1] == 3 and len(shape) == 3 else rows).ravel().tolist()
        await until(
            lambda: outputs(each) and np.ravel(outputs(each)["y"]).tolist() == found, "them"
        )


async def test_robot_of_the_page_waits_for_its_pose(tmp_path):
    async with device(tmp_path, next(each for each in OTHERS if "nearest" in each)) as robot:
        assert "no current pose" in robot.report()["worker"]["problem"]


async def test_class_gives_the_last_readings_as_rows(tmp_path, monkeypatch):
    module = ModuleType("last_readings")
    exec(FEATURES, module.__dict__)
    monkeypatch.setitem(sys.modules, "last_readings", module)
    text = re.sub("inputs = .*", 'features = "last_readings:make"', TOML)

    draft = packed(tmp_path)

    async with device(tmp_path, text) as each:
        await publish(each, draft)
        for rms in (1, 9):
            reading = {"rms": rms, "peak": 2}
            each._inference.observe(Observation(time.monotonic_ns(), reading))
        await until(lambda: outputs(each), "a result")
        await until(lambda: outputs(each)["label"] == [[1], [-1]], "both rows")


def test_device_learns_what_photos_show(tmp_path, monkeypatch):
    """With a model that has the inputs and outputs of Hugging Face's classifiers."""
    cv2 = pytest.importorskip("cv2", reason="no OpenCV here; pip install -e '.[camera]'")
    from tests.agent.inference.engine import onnx_models  # noqa: PLC0415 - it needs onnx

    monkeypatch.chdir(tmp_path)
    for folder in ("resnet18", "photos"):
        (tmp_path / folder).mkdir()
    (tmp_path / PACK[3]).write_bytes(onnx_models.photo_classifier())
    output_of(*PACK[1:], cwd=tmp_path)
    draft = read_package(tmp_path / "photos-1").draft
    assert draft.inputs[0].shape == (1, 3, 224, 224)
    _, _, topic, _, photo = PHOTO

    def result(each):
        held = each.world.snapshot().inferences.get(("shelf", "photos"))
        return held and held.message

    async def show(each, colour):
        cv2.imwrite(str(tmp_path / "photos" / photo), np.full((300, 400, 3), colour, np.uint8))
        before = result(each)
        await each.node.publish(topic, photo)
        await until(lambda: result(each) is not before, "a result")

    async def story():
        async with device(tmp_path, PHOTOS) as each:
            await publish(each, draft)
            await show(each, (0, 0, 200))
            await until(lambda: each._learner.report()["version"], "that it can learn")
            await each.teach(TEACH[3])
            await each.node.publish(topic, "nowhere.jpg")
            await show(each, (0, 0, 220))
            assert result(each).label == "shelf empty"
            assert result(each).outputs["logits"][0][0] == pytest.approx(1.65, abs=0.01)

    asyncio.run(story())
