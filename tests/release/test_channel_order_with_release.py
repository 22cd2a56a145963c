"""Devices of release 0.14.0, which know only RGB, meet a version that takes BGR."""

import asyncio
import json
import subprocess
import sys

import aiomqtt
import pytest

from tests.agent.inference.workbench import Workbench
from tests.agent.optional.offloading import classifiers
from tests.agent.optional.offloading.classifiers import (
    CAMERA,
    COLOURS,
    SIGNED,
    TOPIC,
    asking,
    classifier,
    photo,
    student,
)
from tests.release.old_devices import old_device
from tests.support.releases import environment
from tests.support.waiting import DEADLINE_S

pytestmark = pytest.mark.slow
RELEASE = "0.14.0"
RESULTS = "flock/v1/home/inference/old/m"
STATUS = "flock/v1/home/model-status/old/m"


async def photograph_until(port, topic, condition):
    """Send red photos to the old device until a message fulfils a condition. Return its results until then."""
    results = []

    async def send():
        while True:
            await client.publish(TOPIC, photo("red"))
            await asyncio.sleep(0.2)

    async with aiomqtt.Client("127.0.0.1", port) as client, asyncio.timeout(DEADLINE_S):
        await client.subscribe([(each, 0) for each in {topic, RESULTS}])
        sending = asyncio.create_task(send())
        try:
            async for message in client.messages:
                if message.topic.matches(RESULTS):
                    results.append(json.loads(message.payload))
                if message.topic.matches(topic) and condition(message.payload.decode()):
                    return results
        finally:
            sending.cancel()


async def test_old_device_refuses_the_version_and_keeps_its_own(tmp_path, call):
    workbench, model = Workbench(tmp_path, call), classifier(16, [0, 1, 2])
    rgb, bgr = (
        workbench.version(model, f"{SIGNED} --channels {order}", list(COLOURS))
        for order in ("rgb", "bgr")
    )
    async with workbench.device(CAMERA) as new, old_device(RELEASE, tmp_path, CAMERA, new) as port:
        await workbench.upload(rgb, new, "--wait-for 2")
        await workbench.upload(bgr, new, "--wait-for 1")
        assert (await classifiers.classify(new, "red"))["best"] == "blue"
        await photograph_until(port, STATUS, lambda text: "unreadable" in text)
        with pytest.raises(AssertionError, match="old cannot read a published version"):
            await workbench.upload(bgr, new, "--wait-for 2 --within 3")
        *_, result = await photograph_until(port, RESULTS, bool)
        assert (result["version"], result["best"]) == (rgb.version, "red")


async def test_old_caller_does_not_ask_a_teacher_that_takes_bgr(tmp_path, call, monkeypatch):
    monkeypatch.setattr(
        "flockmq_agent.optional.offloading.serving.served_model.load_codec", lambda: False
    )
    workbench = Workbench(tmp_path, call)
    options = f"--name large {SIGNED} --channels bgr"
    teacher = workbench.version(classifier(16, [2, 1, 0]), options, list(COLOURS))
    asks = CAMERA + asking('teacher = "large"\nteacher_share = 1')
    async with (
        workbench.device('[share]\nmodels = ["large"]\n', "gateway") as gateway,
        old_device(RELEASE, tmp_path, asks, gateway) as port,
    ):
        for draft in teacher, student(workbench):
            await workbench.upload(draft, gateway)
        results = await photograph_until(
            port, "flock/v1/home/resources/old", lambda text: "does not describe it" in text
        )
    assert results
    assert not any(result.get("by") for result in results)


@pytest.mark.parametrize("options", ["", "--mean 1,2,3 --deviation 255"])
def test_version_without_the_option_is_packed_as_before(tmp_path, options):
    (tmp_path / "model.onnx").write_bytes(classifier(16, [0, 1, 2]))
    words = f"-P -m flockmq model pack model.onnx --name m --version 1 --task test {options} -o"
    packages = []
    for name, env in ("old", environment(RELEASE, tmp_path / "release")), ("new", None):
        command = [sys.executable, *words.split(), name]
        subprocess.run(command, env=env, cwd=tmp_path, check=True, capture_output=True)
        packages.append({file.name: file.read_bytes() for file in (tmp_path / name).iterdir()})
    assert packages[0] == packages[1]
