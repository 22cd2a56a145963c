"""A camera asks a teacher on a gateway, while one of the two runs the last release."""

import asyncio
import json

import aiomqtt
import pytest

from tests.agent.inference.workbench import Workbench
from tests.features.offloading.classifiers import (
    CAMERA,
    COLOURS,
    SIGNED,
    TOPIC,
    asking,
    classifier,
    classify,
    photo,
    student,
    teacher,
)
from tests.features.offloading.fleet import offered
from tests.release.old_devices import old_device
from tests.support.releases import LAST
from tests.support.waiting import DEADLINE_S, until

pytestmark = pytest.mark.slow
ASKS = CAMERA + asking('teacher = "large"\nteacher_share = 1')
SHARES = '[share]\nmodels = ["large"]\n'


async def upload_once_followed(workbench, draft, device):
    """Upload a version as soon as a device answers that follows its model; the helper may still be starting."""
    async with asyncio.timeout(120):
        while True:
            try:
                return await workbench.upload(draft, device)
            except AssertionError as error:
                if "no other device with a model answers" not in str(error):
                    raise
                await asyncio.sleep(0.2)


async def test_old_helper_answers_a_new_caller(tmp_path, call):
    workbench = Workbench(tmp_path, call)
    versions = teacher(workbench), student(workbench)
    async with workbench.device(ASKS) as camera, old_device(LAST, tmp_path, SHARES, camera):
        for draft in versions:
            await upload_once_followed(workbench, draft, camera)
        await offered(camera.device, "large", "old")
        await until(
            lambda: camera.device._inference.own_model.versions.in_use, "the camera's model"
        )
        for colour in COLOURS:
            result = await classify(camera, colour)
            assert (result["by"], result["best"]) == ("old", colour)
        assert not camera.problems


@pytest.mark.long
async def test_old_caller_is_answered_by_a_helper_that_offers_jpeg(tmp_path, call):
    workbench = Workbench(tmp_path, call)
    alike = workbench.version(classifier(16, [0, 1, 2]), f"--name large {SIGNED}", list(COLOURS))
    versions = alike, student(workbench)
    async with (
        workbench.device(SHARES, "gateway") as gateway,
        old_device(LAST, tmp_path, ASKS, gateway) as port,
        aiomqtt.Client("127.0.0.1", port) as client,
    ):
        for draft in versions:
            await workbench.upload(draft, gateway)
        shared, results = gateway.device._inference.shared_inference, []

        async def note_results():
            await client.subscribe("flock/v1/home/inference/old/m")
            async for message in client.messages:
                results[:] = [json.loads(message.payload)]

        noting = asyncio.create_task(note_results())
        async with asyncio.timeout(DEADLINE_S):
            while not (results and results[-1].get("by")):
                await client.publish(TOPIC, photo("green"))
                await asyncio.sleep(0.2)
        noting.cancel()
        assert (results[-1]["by"], results[-1]["best"]) == ("gateway", "green")
        assert shared.runner.served("large").offer().jpeg
