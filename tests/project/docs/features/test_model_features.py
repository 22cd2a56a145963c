"""The class of docs/features/model-features.md gives a model several rows."""

import asyncio
import sys
from types import ModuleType

import pytest

from flockmq_agent.models.packages.package import read_package
from tests.project.docs.features.devices import device, publish
from tests.project.docs.pages import blocks
from tests.support.program import output_of
from tests.support.waiting import until

pytest.importorskip("onnx", reason="the model is built with onnx")
pytest.importorskip("onnxruntime")


async def test_class_gives_the_last_readings_as_rows(tmp_path, monkeypatch):
    from tests.agent.engine import onnx_models  # noqa: PLC0415 - it needs onnx

    code, toml = blocks("docs/features/model-features.md")
    module = ModuleType("last_readings")
    exec(code.text, module.__dict__)
    monkeypatch.setitem(sys.modules, "last_readings", module)
    (tmp_path / "own.onnx").write_bytes(onnx_models.outlier_detector())
    pack = "model pack own.onnx --name vibration --version 1 --task test -o vibration-1"
    await asyncio.to_thread(output_of, *pack.split(), cwd=tmp_path)

    def labels():
        held = pump.world.snapshot().inferences.get(("pump", "vibration"))
        return held and held.message.outputs["label"]

    async with device(tmp_path, toml.text) as pump:
        await publish(pump, read_package(tmp_path / "vibration-1").draft)
        for rms in (1, 9):
            await pump.publish("pump/motor", {"rms": rms, "peak": 2})
        await until(lambda: labels() == [[1], [-1]], "both rows")
