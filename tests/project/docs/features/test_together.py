"""The devices of together.md and inference-server.md in docs/features start, and the program uses their model."""

import asyncio
import math
from contextlib import AsyncExitStack

import msgspec
import pytest

from flockmq.device import Device
from flockmq.features.http.part import HttpPart
from flockmq_agent.contract.errors import NoAnswer
from flockmq_agent.core.config.device_config import load
from tests.agent.inference.workbench import Workbench
from tests.agent.models.follow import good, payload
from tests.features.offloading.classifiers import (
    COLOURS,
    SIGNED,
    camera_and_gateway,
    classifier,
    classify,
    teacher,
)
from tests.features.offloading.fleet import helpers, offered
from tests.project.docs.pages import blocks

HELPER, CALLER, STUDENT = (each.text for each in blocks("docs/features/together.md"))
SERVER, PROGRAM = (each.text for each in blocks("docs/features/inference-server.md"))


def device(folder, text, near=None):
    """Return a device of the page with free ports, linked to the one whose node is `near`."""
    path = folder / "device.toml"
    if near:
        text = text.replace("1884", "0").replace('"127.0.0.1"', f'"127.0.0.1:{near.port}"')
    else:
        text += "port = 0\n[broker]\nport = 0\n"
    path.write_text(text)
    config = load(path)
    return Device(msgspec.structs.replace(config, state=str(folder / config.device)))


@pytest.mark.slow
async def test_devices_share_a_model_with_each_other_and_with_a_program(tmp_path):
    assert SERVER == HELPER + "\n[http]\n"
    draft = good(tmp_path / "models")
    printed = []

    async with AsyncExitStack() as stack:
        helper = await stack.enter_async_context(device(tmp_path, SERVER))
        text = CALLER.replace('"occupancy"\n', f'"occupancy"\ndirectory = "{tmp_path}/models"\n')
        caller = await stack.enter_async_context(device(tmp_path, text, helper.node))
        await caller.publish_model(payload(draft, 1, site="home"))
        await offered(caller, draft.variants[0].content.sha256, helper.node.device)
        assert helpers(helper, "occupancy") == set()
        answer = await caller.infer("occupancy", [[0.1, 0.5, 0.2, 0.9]])
        assert answer.device == "gateway"
        with pytest.raises(NoAnswer, match="has 2 values, but the model takes 4"):
            await caller.infer("occupancy", [0.1, 0.5])
        with pytest.raises(NoAnswer, match="NaN"):
            await caller.infer("occupancy", [[math.nan] * 4])
        with pytest.raises(NoAnswer, match=" other"):
            await caller.infer("other", [0.1, 0.5])
        program = PROGRAM.replace("8080", str(helper._parts.require(HttpPart).port))
        await asyncio.to_thread(exec, program, {"print": lambda *values: printed.extend(values)})

    expected = answer.output
    output, parameters = printed
    assert output == expected.ravel().tolist()
    assert (parameters["device"], parameters["kind"]) == ("gateway", "full")


@pytest.mark.slow
async def test_camera_asks_its_teacher(tmp_path, call):
    workbench = Workbench(tmp_path, call)
    small = workbench.version(classifier(16, [0, 1, 2]), f"--name small {SIGNED}", list(COLOURS))
    tables = STUDENT.replace("deadline_ms = 500", "deadline_ms = 60000")
    tables = tables.replace("[model]", "[model]\ndeadline_ms = 60000")
    async with camera_and_gateway(workbench, tables, [teacher(workbench)], small) as (camera, _):
        result = await classify(camera, "red")
        assert (result["by"], result["best"]) == ("gateway", "red")
