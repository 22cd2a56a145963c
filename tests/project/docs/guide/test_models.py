"""docs/guide/models.md: a model is rolled out as printed, and each kind of input fills a model."""

import re
import shutil

import msgspec
import numpy as np
import pytest

from flockmq.device import Device
from flockmq.models.packing.builder import VersionDescription, pack
from flockmq_agent.contract.errors import ConfigError
from flockmq_agent.core.config.device_config import load
from flockmq_agent.core.config.factories import call_factory
from flockmq_agent.core.interfaces.features import INSTEAD, Features
from flockmq_agent.engine.model_kinds import Kind
from flockmq_agent.models.manifest import RolloutPolicy
from flockmq_agent.models.packages.package import write_package
from tests.agent.models.follow import payload
from tests.project.docs.pages import (
    append,
    blocks,
    commands,
    export,
    running_on,
    save_files,
    section,
    wait_for,
)
from tests.support.networks import two_machines
from tests.support.waiting import until

pytest.importorskip("onnx", reason="the model is built with onnx")
pytestmark = pytest.mark.skipif(not Kind.ONNX.is_installed, reason="no ONNX Runtime")

PAGE = "docs/guide/models.md"
MODEL, _, TEXT, WINDOW = (each.text for each in blocks(PAGE) if each.language == "toml")
TOML = f'device = "pump"\n{MODEL}unsigned = true\n'
TOPIC, READING = "flock/v1/home/sensor/pump/motor", '{"rms": 0.4, "peak": 2.5}'


def device(folder, text):
    """Return a device of the page with a free port."""
    path = folder / "device.toml"
    path.write_text(text.replace("[model]", '[broker]\nport = 0\n\n[model]\ndirectory = "."'))
    config = load(path)
    return Device(msgspec.structs.replace(config, state=str(folder / "state")))


def packed(folder, kind="outlier_detector", *shape, name="vibration"):
    """Pack a model with the inputs and outputs of the page's."""
    from tests.agent.engine import onnx_models  # noqa: PLC0415 - it needs onnx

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


@pytest.mark.slow
async def test_device_fills_a_model_with_text(tmp_path):
    draft = packed(tmp_path, "door", name="heating")
    text = re.sub("inputs.X = .*\n", "", TOML) + TEXT
    text = text.replace('"pump"', '"gateway"').replace('"vibration"', '"heating"')

    async with device(tmp_path, text) as each:
        await publish(each, draft)
        topic = "flock/v1/home/sensor/gateway/house"
        await each.node.publish(f"{topic}-door", '{"state": "open"}')
        await each.node.publish(f"{topic}-hall", '{"celsius": 21.5}')
        await until(lambda: outputs(each, "gateway", "heating"), "a result")
        assert outputs(each, "gateway", "heating") == {"cold": [[33.5]]}


@pytest.mark.slow
@pytest.mark.parametrize("shape", [(None, 64, 3), (1, 3, 64), (None, 192), (None, 3)])
async def test_device_fills_a_model_with_the_last_readings(tmp_path, shape):
    draft = packed(tmp_path, "echo", *shape)
    text = re.sub("inputs.X = .*\n", "", TOML) + WINDOW.replace("X =", "x =")

    async with device(tmp_path, text) as each:
        await publish(each, draft)
        for x in range(70):
            await each.node.publish(TOPIC, msgspec.json.encode({"x": x, "y": -x, "z": 0}))
        rows = np.array([[x, -x, 0] for x in range(6, 70)])
        found = (rows.T if shape[1] == 3 and len(shape) == 3 else rows).ravel().tolist()
        await until(
            lambda: outputs(each) and np.ravel(outputs(each)["y"]).tolist() == found, "them"
        )


@pytest.mark.long
@pytest.mark.timeout(300)
@pytest.mark.skipif(shutil.which("ip") is None, reason="no iproute2")
def test_model_is_rolled_out_and_back(tmp_path):
    """A small model stands in for that of scikit-learn."""
    from tests.agent.engine import onnx_models  # noqa: PLC0415 - it needs onnx

    init, issue, identity, run, sensor, *rest = commands(PAGE)
    with two_machines(tmp_path) as (pump, _):
        save_files(PAGE, pump)
        (pump.folder / "train.py").write_text("")
        (pump.folder / "vibration.onnx").write_bytes(onnx_models.outlier_detector())
        (pump.folder / "sensor").write_text(sensor)
        pump.shell(f"{init}; {issue}")
        append(pump.folder / "device.toml", MODEL)
        # `timeout` passes the final signal on to the whole pipeline.
        with running_on(pump, run), running_on(pump, "timeout 300 bash sensor"):
            export(pump, identity)
            shown = "".join(map(pump.shell, rest))
            wait_for(pump, "flockmq model status | tr -s ' '", "vibration 1 1 active")
        assert re.search(r'"label": ?\[\[1\]\]', shown)
        assert re.search("vibration +2 +2 +active", shown)
        with np.load(pump.folder / "inputs.npz") as arrays:
            assert len(arrays["inputs/X"]) == len(arrays["time_ms"]) > 0


def test_examples_of_paths_are_valid_inputs(tmp_path):
    def make_features(paths):
        file = tmp_path / "device.toml"
        file.write_text(f'device = "r1"\n[model]\nname = "m"\nunsigned = true\ninputs.x = {paths}')
        model = load(file).model
        return call_factory(model.features, "r1", model.options, Features, INSTEAD)

    examples = re.findall(r"`([\w(]+/[^`]+)`", section(PAGE, "Inputs"))
    assert len(examples) == 4
    assert make_features(examples)
    with pytest.raises(ConfigError, match="sets/tasks"):
        make_features([*examples, "sets/tasks/size"])
