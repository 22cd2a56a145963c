"""docs/features/refit.md: its devices and commands lead from a teacher to a better version."""

import asyncio
import re
import shlex

import msgspec
import pytest

from flockmq.device import Device
from flockmq.features.learning.refit import fitter_process
from flockmq_agent.core.config.device_config import load
from tests.features.learning.refit import classifiers
from tests.features.offloading.fleet import offered
from tests.project.docs.pages import blocks, commands
from tests.support.program import output_of, run_cli
from tests.support.waiting import until

PAGE = "docs/features/refit.md"
GATEWAY, CAMERA, TABLE = (each.text for each in blocks(PAGE) if each.language != "sh")
ON_FOLDER, *PREPARE, TEACH, REFIT, PUBLISH = (shlex.split(line)[1:] for line in commands(PAGE))
TOPIC = re.search(r'pictures = "(.*?)"', CAMERA)[1]


def device(folder, text, near=None):
    """Return a device of the page with a free port, and with the time that a busy machine needs."""
    text = text.replace("deadline_ms = 1000", "deadline_ms = 60000") + "[broker]\nport = 0\n"
    text = text.replace("[model]\n", "[model]\ndeadline_ms = 60000\n")
    if near is not None:
        text += f'[[neighbour]]\nname = "{near.device}"\nhost = "127.0.0.1:{near.port}"\n'
    (folder / "device.toml").write_text(text)
    config = load(folder / "device.toml")
    return Device(msgspec.structs.replace(config, state=str(folder / config.device)))


@pytest.mark.long
async def test_camera_learns_from_its_teacher(tmp_path, monkeypatch):
    cv2 = pytest.importorskip("cv2", reason="no OpenCV here; pip install -e '.[camera]'")
    monkeypatch.setattr(
        fitter_process, "lower_priority", lambda *_, **__: None
    )  # tests leave no idle time
    (tmp_path / "small.tflite").write_bytes(classifiers.tflite("int8", per_channel=True))
    (tmp_path / "large.onnx").write_bytes(classifiers.teacher())
    (tmp_path / "labels.txt").write_text("\n".join(classifiers.NAMES))

    async def run(words, runner=output_of):
        port = () if words[1] == "pack" else ("-p", camera.node.port)
        return await asyncio.to_thread(runner, *words, *port, cwd=tmp_path)

    def result():
        held = camera.world.snapshot().inferences.get(("door", "small"))
        return held and held.message

    async def show(picture):
        before = result()
        await camera.node.publish(TOPIC, cv2.imencode(".png", picture[..., ::-1])[1].tobytes())
        await until(lambda: result() is not before, "a result")
        return result()

    async def own_accuracy():
        some, shown = classifiers.pictures(60, seed=7)
        results = [(await show(each), at) for each, at in zip(some, shown, strict=True)]
        right = [each.best == classifiers.NAMES[at] for each, at in results if not each.by]
        return sum(right) / len(right)

    async with (
        device(tmp_path, GATEWAY) as gateway,
        device(tmp_path, CAMERA, gateway.node) as camera,
    ):
        for words in PREPARE:
            await run(words)
        await offered(camera, "large", "gateway")
        await until(lambda: camera._learner.report()["version"] or camera._learner.wake(), "labels")
        await show(classifiers.pictures(1, classes=[2])[0][0])
        assert "fox: learnt from 1 example" in await run([*TEACH, "--seconds", 60])
        before = await own_accuracy()
        early = await run(REFIT, run_cli)
        assert "nothing was written" in early.err and not (tmp_path / "small-2").exists()

        for picture in classifiers.pictures(600)[0]:
            await show(picture)
        printed = await run(REFIT)
        await run(PUBLISH)
        await until(lambda: camera.report()["models"]["small"]["version"] == "2", "version 2")

        assert await own_accuracy() > before + 0.15
    assert TABLE.split()[:7] == printed[printed.index("device  ") :].split()[:7]
    assert re.search(r"\ndoor +\d+ +\d+ +\d+ -> \d+ +[\d.]+ -> [\d.]+ +yes", printed)
    assert re.search(r"\d+% -> \d+% on \d+ held-back examples.*expect \d+% to \d+%", printed)
    assert "forget" not in printed
    assert "would now suffice, instead of 20%" in printed
    assert "delta from version 1" in printed


@pytest.mark.slow
def test_folder_needs_no_device(tmp_path):
    cv2 = pytest.importorskip("cv2", reason="no OpenCV here; pip install -e '.[camera]'")
    classifiers.package(tmp_path, classifiers.tflite())
    for number, (picture, best) in enumerate(zip(*classifiers.pictures(110), strict=True)):
        (folder := tmp_path / "photos" / classifiers.NAMES[best]).mkdir(parents=True, exist_ok=True)
        cv2.imwrite(str(folder / f"{number}.jpg"), picture[..., ::-1])

    assert "created small-2" in output_of(*ON_FOLDER, cwd=tmp_path)
