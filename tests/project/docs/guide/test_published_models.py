"""docs/guide/published-models.md: each recipe runs as printed, with a small model of the same kind."""

import json
import shlex
import shutil
from contextlib import asynccontextmanager

import numpy as np
import pytest

from flockmq_agent.models.packages.package import read_package
from tests.agent.inference import model_kinds as kinds
from tests.agent.inference.workbench import Workbench
from tests.features.cameras.scripted import DETECTOR, GREEN, RED, film, scene
from tests.project.docs.pages import blocks, commands
from tests.support.waiting import until

PAGE = "docs/guide/published-models.md"
pytestmark = pytest.mark.slow


@pytest.fixture
def recipe(tmp_path, call, monkeypatch):
    monkeypatch.chdir(tmp_path)

    @asynccontextmanager
    async def run(heading, model):
        _, *words = shlex.split(*commands(PAGE, heading))
        (tmp_path / words[2]).write_bytes(model)
        assert call(*words)[0] == 0
        tables = blocks(PAGE, heading)[0].text.replace("camera = 0", 'camera = "frame.jpg"')
        tables = tables.replace("source = 0", 'source = "feeder.avi"')
        async with Workbench(tmp_path, call).device(tables) as pi:
            assert not await pi.publish(read_package(*tmp_path.glob("*-1")).draft)
            yield pi
            assert not pi.problems

    return run


async def test_camera_raises_an_alert_on_a_class(recipe, tmp_path):
    cv2 = pytest.importorskip("cv2")
    cv2.imwrite("frame.jpg", np.full((48, 64, 3), (0, 100, 250), np.uint8))
    (tmp_path / "labels.txt").write_text("goose\ndrake\nhen\n")
    async with recipe("Images", kinds.tflite_colour_means()) as pi:
        (result,) = await pi.results(1)
        assert (result["best"], list(result["classes"])) == ("goose", ["goose", "drake", "hen"])
        await until(lambda: pi.device.world.snapshot().alerts, "the alert")


async def test_alert_lasts_while_a_jay_is_at_the_feeder(recipe, tmp_path):
    """The detector calls red things birds and green ones cats. The classifier calls a red picture a jay."""
    shutil.copy(DETECTOR, "ssd_mobilenet.tflite")
    (tmp_path / "coco.txt").write_text("bird\ncat\ndog\n")
    (tmp_path / "birds.txt").write_text("jay\nrobin\nwren\n")
    cat = (2, 3, GREEN)
    film("feeder.avi", [scene((1, 1, RED), cat)] * 10 + [scene(cat)] * 20)
    async with recipe("A detector, then a classifier", kinds.tflite_colour_softmax()) as pi:

        def alert():
            return [each.message.state for each in pi.device.world.snapshot().alerts.values()]

        (jay,) = await pi.results(1)
        assert (jay["best"], jay["object"]["camera"], jay["object"]["kind"]) == (
            "jay",
            "feeder",
            "bird",
        )
        await until(lambda: alert() == ["on"], "the alert")
        await until(lambda: alert() == ["off"], "the end of the alert")


async def test_every_frame_of_a_sound_continues_the_state(recipe):
    sound = np.random.default_rng(1).random(3000)
    async with recipe("Sound", kinds.voice_detector()) as pi:
        assert "there is no value at local/mic/pcm" in pi.worker["problem"]
        for each in np.split(sound, [100, 1700]):
            await pi.device.node.publish("local/mic", json.dumps({"pcm": each.tolist()}))
        found = [each["outputs"]["output"][0][0] for each in await pi.results(5)]
    sums = [sound[at : at + 576].sum() for at in range(0, 5 * 512, 512)]
    assert found == pytest.approx(16000 * np.cumsum(sums), rel=1e-4)


async def test_each_window_of_a_time_series_begins_anew(recipe):
    rows, model = kinds.weights(42, 2), kinds.lstm(28)
    async with recipe("A time series", model) as pi:
        pi.send(*({"rms": rms, "peak": peak} for rms, peak in rows.tolist()), sensor="motor")
        for at, result in zip((0, 7, 14), await pi.results(3), strict=True):
            expected = kinds.bare(model)({"x": rows[None, at : at + 28]})["y"]
            assert np.array(result["outputs"]["y"]) == pytest.approx(expected)
