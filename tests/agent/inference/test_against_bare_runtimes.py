"""Each way to run a model gives the bare runtime's results, or a command has said why it does not run that way."""

import json
import time
from contextlib import AsyncExitStack
from typing import NamedTuple

import aiohttp
import numpy as np
import pytest
from onnx import TensorProto

from flockmq.features.http.part import HttpPart
from flockmq_agent.contract.errors import NoAnswer
from flockmq_agent.models.packages.package import read_package
from tests.agent.inference import model_kinds as kinds
from tests.agent.inference.workbench import MODEL
from tests.features.offloading.fleet import offered, runner
from tests.support.waiting import until

ROW = {"x": ((1, 4), "float32")}
ASK = "[ask]\ndeadline_ms = 60000\n"
NOT_SHARED = "the whole model cannot be offloaded"
CLASSES = ("Speech", "Bell, chime", 'A "B" C', "Dog")
TABLE = (
    "index,mid,display_name",
    "0,/m/0,Speech",
    '1,/m/1,"Bell, chime"',
    '2,/m/2,"A ""B"" C"',
    "3,/m/3,Dog",
)


class Kind(NamedTuple):
    model: bytes
    inputs: dict = ROW
    options: str = ""
    quantised: tuple = (0, 0)
    streams: bool = False
    can_be_cut: bool = False
    bound: tuple = ()
    """The first values of the inputs that the package fills."""
    spread: int = 25
    """How far integer inputs lie from the middle."""
    labels: tuple = ()
    """The lines of a label file for the classes CLASSES."""
    can_be_refitted: bool = False

    @property
    def given(self):
        """Three inputs, in the types of the model's file."""
        random, middle = np.random.default_rng(1), self.quantised[1]
        return [
            {
                name: np.array(
                    middle + random.uniform(-1, 1, shape) * (self.spread if "int" in dtype else 1)
                ).astype(dtype)
                for name, (shape, dtype) in self.inputs.items()
            }
            for _ in range(3)
        ]

    @property
    def readings(self):
        return [
            {name: kinds.real(each, self.quantised) for name, each in inputs.items()}
            for inputs in self.given
        ]

    def expected(self):
        """Yield the outputs as the model's maker computes them."""
        run = kinds.bare(self.model)
        more = dict(self.bound)
        for inputs in self.given:
            outputs = (run if self.streams else kinds.bare(self.model))(inputs | more)
            if "state" in more:
                more["state"] = outputs.pop("stateN")
            if "--softmax" in self.options:
                powers = np.exp(np.float64(outputs["y"]))
                outputs["y"] = powers / powers.sum()
            yield outputs

    def check(self, results):
        for outputs, expected in zip(results, self.expected(), strict=True):
            assert list(outputs) == list(expected)
            for name, array in expected.items():
                assert np.shape(outputs[name]) == array.shape
                np.testing.assert_allclose(outputs[name], array, rtol=1e-5, atol=1e-6)


def quantised(dtype, form):
    return Kind(
        kinds.tflite_quadrupling(dtype, form),
        {"x": ((1, 4), dtype)},
        quantised=form,
        can_be_cut=True,
    )


def floats(**shapes):
    return {name: (shape, "float32") for name, shape in shapes.items()}


KINDS = {
    "tflite uint8": quantised("uint8", (1 / 128, 128)),
    "tflite lstm": Kind(kinds.lstm(), floats(x=(1, 4, 2)), can_be_cut=True),
    "onnx joining": Kind(kinds.joining(), floats(queues=(1, 3), x=(1, 4)), can_be_cut=True),
    "onnx feedback": Kind(
        kinds.voice_detector(),
        floats(input=(1, 6)),
        "--length 6 --state stateN=state --constant sr=2",
        bound=(("state", np.zeros((2, 1), np.float32)), ("sr", np.array(2))),
        streams=True,
    ),
    "tflite variables": Kind(kinds.accumulator(), floats(x=(1, 1)), streams=True),
    "tflite stateful lstm": Kind(kinds.lstm(), floats(x=(1, 4, 2)), "--state keep", streams=True),
    "tflite int8": quantised("int8", (0.25, -3)),
    "tflite int32": Kind(kinds.tflite_quadrupling("int32"), {"x": ((1, 4), "int32")}),
    "tflite int16": Kind(
        kinds.tflite_sigmoid_16(), {"x": ((1, 4), "int16")}, quantised=(1 / 4096, 0), spread=20_000
    ),
    "tflite int8 logits": quantised("int8", (0.02, -3))._replace(options="--softmax", labels=TABLE),
    "tflite dense": Kind(
        kinds.tflite_dense(), options="--softmax", labels=TABLE, can_be_refitted=True
    ),
    "onnx dense": Kind(kinds.linear(kinds.weights(4, 4), "y"), can_be_refitted=True),
    "onnx logits": Kind(kinds.two_layers(), options="--softmax", can_be_cut=True),
    "onnx joining logits": Kind(
        kinds.joining(),
        floats(queues=(1, 3), x=(1, 4)),
        "--softmax",
        labels=TABLE[:4],
        can_be_cut=True,
    ),
    "tflite open length": Kind(
        kinds.tflite_quadrupling("float32", is_open=True), options="--length 4"
    ),
    "tflite joining": Kind(
        kinds.tflite_joining(), floats(x=(1, 3), queues=(1, 3)), can_be_cut=True
    ),
    "onnx float32": Kind(kinds.two_layers(), can_be_cut=True),
    "onnx float64": Kind(kinds.doubling(TensorProto.DOUBLE), {"x": ((1, 4), "float64")}),
    "onnx float16": Kind(kinds.doubling(TensorProto.FLOAT16), {"x": ((1, 4), "float16")}),
    "onnx scalar": Kind(kinds.with_scalar(), ROW | {"sr": ((), "int64")}),
    "onnx open length": Kind(kinds.filtering(), floats(x=(1, 9)), "--length 9"),
    "onnx branches": Kind(
        kinds.branching(), options="--length 4 --constant wide=1", bound=(("wide", np.array(True)),)
    ),
    "onnx flat waveform": Kind(
        kinds.doubling(kinds.FLOAT, ["n"]), floats(x=(300,)), "--length 300"
    ),
}
pytestmark = [pytest.mark.slow, pytest.mark.parametrize("name", KINDS)]


def paths(names, device="pi"):
    return "".join(f'inputs.{name} = "sensor/{device}/s/{name}"\n' for name in names)


class Features:
    horizon_s = 0.0

    def __init__(self, device, options):
        self.kind = KINDS[options["kind"]]

    def note(self, observation, world):
        self.at = observation.reading["at"]

    def state_age_ns(self):
        return 0


class Named(Features):
    def inputs(self):
        return self.kind.given[self.at]


class Filling(Features):
    def fill(self, into):
        into.flat = np.concatenate([*self.kind.readings[self.at].values()], axis=None)


@pytest.mark.long_cases
@pytest.mark.parametrize("features", ["Named", "Filling"])
async def test_features(workbench, name, features):
    kind = KINDS[name]
    tables = (
        f'{MODEL}features = "{__name__}:{features}"\noptions.kind = "{name}"\nqueue = 3\n'
        '[sensor]\nreadings = [{ topic = "go", name = "go" }]'
    )
    async with workbench.device(tables) as pi:
        assert not await pi.publish(workbench.version(kind.model, kind.options, kind.labels))
        for at in range(3):
            await pi.device.node.publish("go", f'{{"at": {at}}}')
        kind.check([each["outputs"] for each in await pi.results(3)])


async def over_http(device, inputs):
    """Return the outputs, or the reason for a refusal."""
    tensors = [
        {
            "name": name,
            "shape": each.shape,
            "datatype": each.dtype.name.upper().replace("FLOAT", "FP"),
            "data": each.ravel().tolist(),
        }
        for name, each in inputs.items()
    ]
    address = f"http://127.0.0.1:{device._parts.require(HttpPart).port}/v2/models/m/infer"
    async with aiohttp.request("POST", address, json={"inputs": tensors}) as response:
        answer = await response.json()
    return answer.get("error") or {
        each["name"]: np.reshape(each["data"], each["shape"]) for each in answer["outputs"]
    }


@pytest.mark.long_cases
async def test_settings_helper_program_and_http(workbench, name, monkeypatch):
    kind = KINDS[name]
    draft, printed = workbench.pack(kind.model, kind.options, kind.labels)
    async with AsyncExitStack() as stack:
        pi = await stack.enter_async_context(workbench.device(MODEL + paths(kind.inputs) + ASK))
        assert not await pi.publish(draft)
        results = [await pi.ask(each) for each in kind.readings]
        kind.check([each["outputs"] for each in results])
        for result, expected in zip(results, kind.expected(), strict=True) if kind.labels else ():
            scores = dict(zip(CLASSES, expected["y"][0], strict=False))
            assert result["classes"] == pytest.approx(scores, rel=1e-5)

        shares = '[share]\nmodels = ["m"]\n[http]\nport = 0'
        helper = (await stack.enter_async_context(workbench.device(shares, "helper", pi))).device
        await until(lambda: runner(helper).served("m").id, "the helper's model")
        answers = [await over_http(helper, each) for each in kind.given]
        if draft.options.feedback:
            assert "runs only in [model]" in printed and "runs only in [model]" in answers[0]
        else:
            kind.check(answers)

        if NOT_SHARED in printed:
            assert runner(helper).served("m").offer() is None
            with pytest.raises(NoAnswer, match="cannot be run on other devices"):
                await pi.device.infer("m", [0])
            return
        await offered(pi.device, "m", "helper")
        for inputs in (kind.given,) if kind.streams else (kind.given, kind.readings):
            kind.check(
                [
                    {"y": (await pi.device.infer("m", each["x"], timeout=60)).output}
                    for each in inputs
                ]
            )
        monkeypatch.setattr("flockmq.features.offloading.client.OffloadingClient.own_ms", 10_000)
        results = [await pi.ask(each) for each in kind.readings]
        if kind.streams:
            assert "[ask] does not offload it" in printed
            assert all(each.get("by") != "helper" for each in results)
            return
        assert {each["by"] for each in results} == {"helper"}
        kind.check([each["outputs"] for each in results])


@pytest.mark.long_cases
async def test_stages(workbench, name):
    kind = KINDS[name]
    draft, printed = workbench.pack(
        kind.model, f"{kind.options} --cut h --stage see --stage decide", kind.labels
    )
    if not kind.can_be_cut:
        assert draft is None
        assert "cannot be cut" in printed or "has no tensor h" in printed
        return
    asks = f'{MODEL}{paths("x")}{ASK}stages = ["see"]\ndecide_at = "light"'
    shares = f'[share]\nmodels = ["m/decide"]\n{paths(kind.inputs.keys() - {"x"}, "light")}'
    async with workbench.device(asks) as pi, workbench.device(shares, "light", pi) as light:
        await workbench.upload(draft, pi, "--wait-for 2")
        await offered(pi.device, draft.stages[1].id, "light")
        seems_quick(pi.device)
        results = []
        for reading in kind.readings:
            light.send(reading)
            await until(lambda x=reading["x"]: heard(light.device, x), "the light's reading")
            pi.send(reading)
            results += await light.results(1)
        kind.check([each["outputs"] for each in results])


@pytest.mark.long_cases
def test_refit(workbench, name):
    """The first two classes are to tell the sign of the first value."""
    kind, folder = KINDS[name], workbench.folder
    classes = [f"c{at}" for at in range(next(iter(next(kind.expected()).values())).size)]
    workbench.version(kind.model, kind.options, classes if kind.can_be_refitted else kind.labels)
    taught, unseen = np.random.default_rng(1).uniform(-1, 1, (2, 200, 1, 4)).astype(np.float32)
    for best in (0, 1):
        (folder / f"examples/c{best}").mkdir(parents=True)
        np.save(folder / f"examples/c{best}/rows.npy", taught[(taught[:, 0, 0] > 0) == best])

    words = (
        f"model refit {folder}/m-1 --version 2 -o {folder}/m-2 --examples {folder}/examples --json"
    )
    status, out, errors = workbench.call(*words.split())

    if not kind.can_be_refitted:
        assert status and "m cannot be refitted, because it" in " ".join(errors.split())
        return
    assert status == 0, errors
    told, (file,) = json.loads(out)["accuracy"], read_package(folder / "m-2").paths.values()
    run = kinds.bare(file.read_bytes())
    right = np.mean([run({"x": x})["y"].argmax() == (x[0, 0] > 0) for x in unseen])
    assert told["before"] < told["low"] <= right <= told["high"]


def heard(light, x):
    reading = light.world.reading("light", "s")
    return reading and reading.message["x"] == x.tolist()


def seems_quick(device):
    """Give the whole model a known time, without which it would start at once as the fallback."""
    device._inference.shared_inference._client._usual.add(1, time.monotonic())
