"""Whole devices whose camera fails: which models lose their results, and what agents and the status are told."""

import asyncio
import json
import time
from contextlib import asynccontextmanager
from itertools import count
from types import SimpleNamespace

import numpy as np
import pytest

from flockmq.features.cameras import sensor
from flockmq.features.cameras.capture.reader import SourceLost
from flockmq.features.cameras.model_pictures import part
from flockmq_agent.contract.local_topics import STOP_TOPIC
from tests.agent.inference import model_kinds as kinds
from tests.agent.inference.workbench import MODEL, Workbench
from tests.features.cameras.scripted import DETECTOR, Scripted, endless, yard
from tests.support.waiting import DEADLINE_S, until

cv2 = pytest.importorskip("cv2")
onnx = pytest.importorskip("onnx")

pytestmark = pytest.mark.slow

MEANS = kinds.colour_means([1, 64, 64, 3], [1, 2])
COUNTER = f'[[sensor]]\nname = "front"\nsource = 0\nmodel = "{DETECTOR}"\nframes_per_s = 20\nfrozen_ms = 300\n'
CAMERA = "inputs.input = { camera = 0, frames_per_s = 20, frozen_ms = 300 }\n"
TOPIC = 'inputs.input = { pictures = "local/photo", frozen_ms = 600_000 }\ninputs.value = "sensor/pi/s/x"\n'


def summing(inputs):
    """Return a model that gives its input `value`, and takes these further inputs."""
    text = f"m ({inputs} float[1,1] value) => (float[1,1] y) {{ y = Identity(value) }}"
    return onnx.parser.parse_model(
        f'<ir_version: 8, opset_import: ["": 13]> {text}'
    ).SerializeToString()


@pytest.fixture
def workbench(tmp_path, call):
    (tmp_path / "rover.toml").touch()
    return Workbench(tmp_path, call)


@pytest.fixture
def lens(monkeypatch):
    """The camera of every device. It shows what `state` says."""
    lens, noise = SimpleNamespace(state=""), np.random.default_rng(0)

    def look():
        time.sleep(1.1 if lens.state == "too slow" else 0.05)  # the interval between frames
        if lens.state == "silent":
            return SourceLost("it is unplugged")
        grain = noise.integers(0, 4, (64, 64, 3), np.uint8) * (lens.state != "frozen")
        return yard() // (64 if lens.state == "dark" else 1) + grain

    def open_source(*_, **__):
        return Scripted(endless(look)).open()

    for module in (sensor, part):
        monkeypatch.setattr(module, "opener_for", lambda _: open_source)
    return lens


def rover(workbench, tables):
    """Return a device of a swarm's folder."""
    return workbench.device(tables, top='swarm = "."')


def stop_reason(pi):
    return json.loads(pi.device.node.ingress.retained_entry(STOP_TOPIC).payload).get("model", "")


def findings(pi):
    return [
        (each.what, each.level)
        for each in pi.device._parts.require(part.ModelPicturesPart).problems()
    ]


@asynccontextmanager
async def driving(pi):
    """Keep sending a pose, and a reading that runs the model."""

    async def send():
        for number in count():
            pi.send({"x": number})
            pi.send({"x_m": 0, "y_m": 0, "heading_rad": 0}, sensor="pose")
            await asyncio.sleep(0.05)

    sending = asyncio.create_task(send())
    try:
        yield
    finally:
        sending.cancel()


async def next_result(pi):
    before = pi.device._inference.count_results()
    await until(lambda: pi.device._inference.count_results() > before, "a result")


async def stands_without_results(pi, why):
    await until(lambda: why in stop_reason(pi) and why in pi.worker["last_failure"], "the stop")
    failed = pi.worker["failed"]
    await until(lambda: pi.worker["failed"] > failed, "the end of a run from before the stop")
    decided, failed = pi.device._inference.count_results(), pi.worker["failed"]
    await until(lambda: pi.worker["failed"] > failed + 2, "further runs")
    assert pi.device._inference.count_results() == decided


async def stands_while_blind(pi, lens, camera):
    async with driving(pi):
        await next_result(pi)
        for state in ("dark", "frozen", "silent", "too slow"):
            lens.state = state
            await stands_without_results(pi, f"{camera} is {state}")
            lens.state = ""
            await next_result(pi)
            await until(lambda: not stop_reason(pi), "the end of the stop")


async def test_pilot_requires_its_camera_although_another_input_runs_it(workbench, lens):
    async with rover(workbench, f'{MODEL}{CAMERA}inputs.value = "sensor/pi/s/x"') as pi:
        assert not stop_reason(pi), "without a version, it may be driven by hand"
        await pi.publish(workbench.version(summing("uint8[1,64,64,3] input,")))
        await stands_while_blind(pi, lens, "the camera of inputs.input")
        lens.state = "dark"
        what = "the camera of inputs.input is dark, so the model gives no results"
        await until(lambda: findings(pi) == [(what, "bad")], "the problem")
        await pi.publish(workbench.version(summing("")))
        await until(lambda: not (stop_reason(pi) or findings(pi)), "a version without pictures")


@pytest.mark.long_cases
@pytest.mark.parametrize("place", ["", "height_m = 0.3\ntilt_deg = 0\nview_deg = 45\n"])
async def test_requires_honours_a_detectors_camera(workbench, lens, place):
    tables = f'{MODEL}inputs.value = "sensor/pi/s/x"\nrequires = ["{{device}}/front"]\n'
    async with workbench.device(f'[floor]\npose = "pose"\n{tables}{COUNTER}{place}') as pi:
        await pi.publish(workbench.version(summing("")))
        await stands_while_blind(pi, lens, "the camera pi/front")


async def test_requires_honours_the_counting_camera_of_another_device(workbench, lens):
    model = f'{MODEL}inputs.value = "sensor/pi/s/x"\nrequires = ["gate/front"]\n'
    async with (
        workbench.device(COUNTER, "gate") as gate,
        workbench.device(model, beside=gate) as pi,
    ):
        await pi.publish(workbench.version(summing("")))
        lens.state = "dark"
        await until(lambda: "the camera gate/front is dark" in stop_reason(pi), "the stop")
        lens.state = ""
        await until(lambda: not stop_reason(pi), "the end of the stop")


async def test_command_falls_back_while_its_counting_camera_is_dark(workbench, lens):
    command = '[[command]]\ntopic = "local/speed"\nfallback = 0\nrequires = ["{device}/front"]\n'
    model = f'{MODEL}inputs.value = "count/samples"\n'
    async with workbench.device(f"{model}{COUNTER}{command}") as pi:

        def why():
            return pi.device.report()["commands"][0]["why"]

        await pi.publish(workbench.version(summing("")))
        await until(lambda: not why(), "the model's value")
        lens.state = "dark"
        await until(lambda: why() == "the camera pi/front is dark", "the fallback")


async def test_classifier_of_a_robot_requires_the_camera_of_its_objects(workbench, lens):
    async with rover(workbench, f'{MODEL}inputs.input = {{ objects = "front" }}\n{COUNTER}') as pi:
        await pi.publish(workbench.version(MEANS, "--deviation 1"))
        lens.state = "dark"
        await until(lambda: stop_reason(pi) == "the camera of inputs.input is dark", "the stop")
        lens.state = ""
        await until(lambda: not stop_reason(pi), "the end of the stop")


async def test_photo_keeps_a_pilot_driving(workbench):
    cv2.imwrite(str(workbench.folder / "room.png"), yard())
    table = 'inputs.input = { camera = "room.png", frozen_ms = 100 }'
    async with rover(workbench, f"{MODEL}{table}") as pi:
        await pi.publish(workbench.version(MEANS, "--deviation 1"))
        await pi.results(3)
        assert (pi.worker["failed"], stop_reason(pi)) == (0, "")


async def test_fixed_camera_keeps_its_results_at_night(workbench, lens):
    lens.state = "dark"
    async with workbench.device(f"{MODEL}{CAMERA}") as pi:
        await pi.publish(workbench.version(MEANS, "--deviation 1"))
        await until(lambda: findings(pi) == [("the camera of inputs.input is dark", "note")], "it")
        await pi.results(10)
        assert (pi.worker["failed"], stop_reason(pi)) == (0, "")


async def show_photos(pi):
    """Publish pictures until the model has run on one."""
    for level in count():
        await pi.device.node.publish(
            "local/photo", cv2.imencode(".png", yard() + level % 32)[1].tobytes()
        )
        await asyncio.sleep(0.05)
        if pi.device._inference.count_results():
            return


@pytest.mark.parametrize(
    ("top", "command"),
    [('swarm = "."', ""), ("", '[[command]]\ntopic = "local/speed"\nfallback = 0')],
)
async def test_robot_stands_when_the_pictures_on_its_topic_cease(workbench, top, command):
    async with workbench.device(f"{MODEL}{TOPIC}{command}", top=top) as pi, driving(pi):
        await pi.publish(workbench.version(summing("uint8[1,64,64,3] input,")))
        await asyncio.wait_for(show_photos(pi), DEADLINE_S)
        await stands_without_results(pi, "on local/photo is silent")


async def test_doorbell_keeps_its_results_on_a_rare_and_dark_picture(workbench):
    async with workbench.device(f"{MODEL}{TOPIC}") as pi, driving(pi):
        await pi.publish(workbench.version(summing("uint8[1,64,64,3] input,")))
        await pi.device.node.publish("local/photo", cv2.imencode(".png", yard() // 64)[1].tobytes())
        await pi.results(30)  # these take longer than a robot would wait for its next picture
        assert not stop_reason(pi)


@pytest.mark.parametrize("file", ["drive.mp4", "room.jpg"])
@pytest.mark.parametrize("has_detector", [False, True])
async def test_advice_for_an_unreadable_file_is_about_the_file(workbench, file, has_detector):
    def advice():
        problems = pi.device.report()["problems"]
        return [each["do"] for each in problems if each["what"].endswith("is silent")]

    (workbench.folder / file).write_bytes(b"\xff\xd8\xff cut off")
    tables = f'{MODEL}inputs.input = {{ camera = "{file}" }}'
    if has_detector:
        tables = COUNTER.replace("source = 0", f'source = "{file}"')
    async with workbench.device(tables) as pi:
        if not has_detector:
            await pi.publish(workbench.version(MEANS, "--deviation 1"))
        await until(advice, "the problem")
        assert advice() == [
            f"save a complete video, or a JPEG or PNG photo, as {workbench.folder / file}"
        ]
