"""docs/features/teaching.md: its commands teach a device a label."""

import asyncio
import re
import shlex

import msgspec
import numpy as np
import pytest

from flockmq.device import Device
from flockmq_agent.core.config.device_config import load
from flockmq_agent.models.packages.package import read_package
from tests.project.docs.features.devices import device, publish
from tests.project.docs.pages import blocks
from tests.support.paths import ROOT
from tests.support.program import output_of
from tests.support.waiting import until

PAGE = (
    (ROOT / "docs/features/teaching.md")
    .read_text()
    .partition("## Teaching labels")[2]
    .partition("\n## ")[0]
)
(TOML,) = re.findall(r"```toml\n(.*?)```", PAGE, re.DOTALL)
PACK, PUBLISH, MEASURE, TEACH, LABELS = re.search(r"```sh\n(flockmq.*?)```", PAGE, re.DOTALL)[
    1
].splitlines()
MODEL = ROOT / re.search(r"copy `(.*?)`", PAGE)[1]
_, _, TOPIC, _, READING = shlex.split(MEASURE)


def result(each):
    held = each.world.snapshot().inferences.get(("pump", "motion"))
    return held and held.message


@pytest.mark.slow
async def test_the_five_commands_teach_a_label(tmp_path):
    (tmp_path / "motion.tflite").write_bytes(MODEL.read_bytes())
    path = tmp_path / "device.toml"
    path.write_text(TOML.replace("[model]", "[broker]\nport = 0\n\n[model]"))

    async def run(command, *options):
        arguments = shlex.split(command, comments=True)[1:]
        return await asyncio.to_thread(output_of, *arguments, *options, cwd=tmp_path)

    async def measure(each):
        before = result(each)
        await each.node.publish(TOPIC, READING)
        await until(lambda: result(each) is not before, "a result")

    async def story():
        await run(PACK)
        config = load(path)
        async with Device(msgspec.structs.replace(config, state=str(tmp_path / "state"))) as each:
            port = "-p", str(each.node.port)
            await run(PUBLISH, *port)
            await until(lambda: each.report()["models"].get("motion", {}).get("version"), "1")
            await measure(each)
            await until(lambda: each._learner.report()["version"], "that it can learn")
            await run(TEACH, *port)
            await measure(each)
            assert result(each).label == "bearing worn"
            assert "bearing worn" in await run(LABELS, *port)

    await story()


@pytest.mark.slow
def test_device_learns_what_photos_show(tmp_path, monkeypatch):
    """With a model that has the inputs and outputs of Hugging Face's classifiers."""
    cv2 = pytest.importorskip("cv2", reason="no OpenCV here; pip install -e '.[camera]'")
    pytest.importorskip("onnx", reason="the model is built with onnx")
    pytest.importorskip("onnxruntime")
    from tests.agent.engine import onnx_models  # noqa: PLC0415 - it needs onnx

    export, toml, use = blocks("docs/features/teaching.md", "A model from Hugging Face")
    *_, pack, _, announce, teach = map(shlex.split, export.lines + use.lines)
    monkeypatch.chdir(tmp_path)
    for folder in ("resnet18", "photos"):
        (tmp_path / folder).mkdir()
    (tmp_path / pack[3]).write_bytes(onnx_models.photo_classifier())
    output_of(*pack[1:], cwd=tmp_path)
    draft = read_package(tmp_path / "photos-1").draft
    assert draft.inputs[0].shape == (1, 3, 224, 224)
    _, _, topic, _, photo = announce

    def result(each):
        held = each.world.snapshot().inferences.get(("shelf", "photos"))
        return held and held.message

    async def show(each, colour):
        cv2.imwrite(str(tmp_path / "photos" / photo), np.full((300, 400, 3), colour, np.uint8))
        before = result(each)
        await each.node.publish(topic, photo)
        await until(lambda: result(each) is not before, "a result")

    async def story():
        async with device(tmp_path, toml.text) as each:
            await publish(each, draft)
            await show(each, (0, 0, 200))
            await until(lambda: each._learner.report()["version"], "that it can learn")
            await each.teach(teach[3])
            await each.node.publish(topic, "nowhere.jpg")
            await show(each, (0, 0, 220))
            assert result(each).label == "shelf empty"
            assert result(each).outputs["logits"][0][0] == pytest.approx(1.65, abs=0.01)

    asyncio.run(story())
