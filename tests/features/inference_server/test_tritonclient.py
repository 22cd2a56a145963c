"""Triton's own client works with a device: all calls of the standard, and a clear refusal of the others."""

import asyncio
import json
from pathlib import Path

import msgspec
import numpy as np
import pytest

from flockmq.features.http.part import HttpPart
from flockmq.features.inference_server.part import KServePart
from flockmq.models.packing.builder import VersionDescription, pack
from flockmq_agent.core.config.device_config import HttpConfig
from flockmq_agent.core.optional_names.offloading import ShareConfig
from flockmq_agent.models.manifest import RolloutPolicy
from flockmq_agent.models.packages.package import write_package
from tests.agent.models.follow import good, payload
from tests.features.offloading.fleet import MODEL, devices, runner
from tests.support.paths import ROOT
from tests.support.waiting import DEADLINE_S, until

PROGRAM = Path(__file__).with_name("triton_program.py")
TEXTS = PROGRAM.with_name("triton_texts.py")
PYTHON = ROOT / ".venv-triton" / "bin" / "python"

pytestmark = pytest.mark.skipif(
    not PYTHON.exists(), reason="needs tools/check_tritonclient.sh, which installs the client"
)


async def answer(program, protocol, port):
    """Run a program, and return what it prints."""
    started = await asyncio.create_subprocess_exec(
        PYTHON, program, protocol, str(port), "occupancy", stdout=asyncio.subprocess.PIPE
    )
    said, _ = await asyncio.wait_for(started.communicate(), DEADLINE_S)
    return json.loads(said)


@pytest.mark.parametrize("protocol", ["http", "grpc"])
async def test_every_call_of_tritonclient(tmp_path, protocol):
    draft = good(tmp_path / "models")
    stocked = msgspec.structs.replace(MODEL, directory=str(tmp_path / "models"))
    http = HttpConfig(port=0, grpc_port=0)

    async with devices(tmp_path, a={"model": stocked, "share": ShareConfig(), "http": http}) as f:
        device = f["a"]
        await device.publish_model(payload(draft, 1))
        await until(lambda: runner(device).served("occupancy").id, "the model")
        port = (
            device._parts.require(HttpPart).port
            if protocol == "http"
            else device._parts.require(KServePart).grpc_port
        )
        said = await answer(PROGRAM, protocol, port)
        own = device._inference._own_model.client
        values = np.float32([[0.1, 0.5, 0.2, 0.9]])
        _, here = await own.infer_filled(lambda into: np.copyto(into, values))
        found, expected = said, here.output.tolist()
    assert found["live"]
    assert found["ready"]
    assert found["model_ready"] == [True, False]
    assert "binary_tensor_data" in found["server"]
    assert "FP32" in found["model"]
    assert len(found["outputs"]) >= 5
    assert all(output == expected for output in found["outputs"])
    assert "shape" in found["wrong"]
    unclear = {name: said for name, said in found["outside"].items() if "not supported" not in said}
    assert not unclear


@pytest.mark.parametrize("protocol", ["http", "grpc"])
async def test_tritonclient_sends_and_gets_texts(tmp_path, protocol):
    from onnx import TensorProto  # noqa: PLC0415 - only this test needs it

    from tests.agent.engine import onnx_models  # noqa: PLC0415 - it needs onnx

    model = onnx_models.echo(None, 2, element=TensorProto.STRING)
    described = VersionDescription("occupancy", "1", "a test", RolloutPolicy(), 0.0, 1.0, 1, None)
    draft, contents = pack(described, [("own.onnx", model)])
    write_package(tmp_path / "models" / "occupancy-1", draft, contents)
    stocked = msgspec.structs.replace(MODEL, directory=str(tmp_path / "models"))
    http = HttpConfig(port=0, grpc_port=0)

    async with devices(tmp_path, a={"model": stocked, "share": ShareConfig(), "http": http}) as f:
        device = f["a"]
        await device.publish_model(payload(draft, 1))
        await until(lambda: runner(device).served("occupancy").id, "the model")
        port = (
            device._parts.require(HttpPart).port
            if protocol == "http"
            else device._parts.require(KServePart).grpc_port
        )
        said = await answer(TEXTS, protocol, port)
        assert said
        assert all(each == ["größe", ""] for each in said)
