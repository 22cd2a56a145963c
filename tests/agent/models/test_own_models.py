"""Models of users: as scikit-learn exports them, packed, published, and filled from readings."""

import asyncio
import json
import sys
import time
from types import SimpleNamespace

import numpy as np
import orjson
import pytest

from flockmq.device import Device
from flockmq.features.offloading.cutting.stages import open_file
from flockmq.models.packing.builder import VersionDescription, check_sample, pack
from flockmq_agent.contract.errors import ModelUnusable, NoAnswer
from flockmq_agent.core.config.device_config import BrokerConfig, Config, ModelConfig, load
from flockmq_agent.core.config.tables.floor import FloorConfig
from flockmq_agent.core.interfaces.backend import TensorInfo
from flockmq_agent.core.interfaces.sensor import Observation
from flockmq_agent.engine.model_kinds import Kind
from flockmq_agent.engine.tensors.outputs import result_fields
from flockmq_agent.models.manifest import RolloutPolicy
from flockmq_agent.models.packages.package import write_package
from tests.agent.models.follow import SITE, payload
from tests.agent.world.floor_messages import scan, thing
from tests.support.waiting import until

pytest.importorskip("onnx", reason="these models are built with onnx")
if not Kind.ONNX.is_installed:
    pytest.skip("no ONNX Runtime", allow_module_level=True)

from tests.agent.engine import onnx_models

FIELDS = "flockmq_agent.inference.local.field_inputs:make"
FLOWER = [5.9, 3.0, 5.1, 1.8]
TOPIC = f"flock/v1/{SITE}/sensor/a/flower"


def packed(folder, model, version="1"):
    """Write a version, and return its description."""
    described = VersionDescription("own", version, "a test", RolloutPolicy(), 0.0, 7.0, 1, None)
    draft, contents = pack(described, [("own.onnx", model)])
    write_package(folder / f"own-{version}", draft, contents)
    return draft


def device(tmp_path, features=FIELDS, floor=None, **options):
    """Return a device that runs the model."""
    model = ModelConfig(
        name="own",
        features=features,
        directory=str(tmp_path / "models"),
        unsigned=True,
        options=options,
    )
    state = str(tmp_path / "state")
    return Device(
        Config(
            device="a",
            site=SITE,
            state=state,
            broker=BrokerConfig(port=0),
            model=model,
            floor=floor,
        )
    )


def result(each):
    held = each.world.snapshot().inferences.get(("a", "own"))
    return held and held.message


def failure(each):
    return each.report()["worker"]["last_failure"]


def state(each):
    return each.report()["models"].get("own", {}).get("state")


async def run_version(each, draft, counter=1):
    await each.publish_model(payload(draft, counter))
    version = draft.version
    await until(lambda: each.report()["models"].get("own", {}).get("version") == version, version)


@pytest.mark.slow
async def test_settings_alone_run_a_classifier_on_readings(tmp_path):
    draft = packed(tmp_path / "models", onnx_models.classifier())
    inputs = {"float_input": ["sensor/a/flower/sepal", "sensor/a/flower/petal"]}

    async with device(tmp_path, inputs=inputs) as each:
        await run_version(each, draft)
        await each.node.publish(TOPIC, json.dumps({"sepal": FLOWER[:2], "petal": FLOWER[2:]}))
        await until(lambda: result(each), "a result")
        (number,), (probabilities,) = onnx_models.classifier_results(np.array([FLOWER]))
        outputs = result(each).outputs
        assert outputs["output_label"] == [onnx_models.IRIS_CLASSES[number]]
        (published,) = outputs["output_probability"]
        assert list(published) == onnx_models.IRIS_CLASSES
        np.testing.assert_allclose(list(published.values()), probabilities, atol=1e-6)
        assert result(each).forecast == pytest.approx(probabilities, abs=1e-3)

        for reading, reason in (
            ({"sepal": FLOWER, "petal": 1}, "inputs.float_input has 5 values, but the model"),
            ({"sepal": 1, "petal": "long"}, 'sensor/a/flower/petal is text, "long", but the'),
        ):
            await each.node.publish(TOPIC, json.dumps(reading))
            await until(lambda reason=reason: reason in failure(each), reason)


@pytest.mark.slow
async def test_robot_without_a_sensor_decides_from_the_floor(tmp_path):
    draft = packed(tmp_path / "models", onnx_models.echo(1, 2, 2))
    wider = packed(tmp_path / "models", onnx_models.echo(1, 3, 2), "2")
    inputs = {"x": {"nearest": 2, "of": ["x", "y"]}}

    async with device(tmp_path, floor=FloorConfig("hall", "pose"), inputs=inputs) as each:
        await run_version(each, draft)
        assert "no current pose" in failure(each)
        await each.publish_model(payload(wider, 2))
        await until(
            lambda: "write nearest = 3" in each.report()["models"]["own"]["reason"], "a refusal"
        )
        results = []
        each.node.subscribe(results.extend, prefixes=(f"flock/v1/{SITE}/inference/",))
        each.node.publish_nowait(
            f"flock/v1/{SITE}/sensor/a/pose", '{"x_m": 1, "y_m": 1, "heading_rad": 0}'
        )  # in the scan's turn, since a pose alone gives a result without objects
        report = scan(thing(1, 4, 3), ttl_ms=60_000, delay_ms=1250).payload
        await each.node.publish(f"flock/v1/{SITE}/tracks/a/door", report)
        await until(lambda: result(each), "a result")
        assert result(each).outputs == {"y": [[[3, 2], [0, 0]]]}
        assert result(each).rows == {"x": (thing(1, 4, 3).object, None)}
        assert result(each).state_age_ms >= 1250
        # The scan is older than deadline_ms, which limits only the wait for the model.
        assert json.loads(results[0].payload)["latency_ms"] >= 1250
        runs = each.report()["worker"]["inferences"]
        await until(
            lambda: each.report()["worker"]["inferences"] > runs + 1, "runs without messages"
        )


@pytest.mark.slow
async def test_first_version_that_does_not_fit_the_floor_inputs_runs_once_they_are_corrected(
    tmp_path,
):
    draft = packed(tmp_path / "models", onnx_models.echo(1, 8, 5))
    floor = FloorConfig("hall", "pose")

    async with device(tmp_path, floor=floor, inputs={"x": {"nearest": 4}}) as each:
        await each.publish_model(payload(draft, 1))
        await until(lambda: state(each) in {"failed", "watched", "active"}, "the end of the trial")
        status = each.report()["models"]["own"]
        assert (status["state"], status["version"]) == ("failed", None)
        assert "write nearest = 8" in status["reason"]

    async with device(tmp_path, floor=floor, inputs={"x": {"nearest": 8}}) as each:
        await until(lambda: state(each) in {"watched", "active"}, "the same version")
        assert "no current pose" in failure(each)


@pytest.mark.slow
def test_texts_and_windows_come_from_readings(tmp_path):
    draft = packed(tmp_path / "models", onnx_models.door())
    inputs = {
        "state": "sensor/a/flower/state",
        "room": {"value": "hall"},
        "celsius": "sensor/a/flower/celsius",
    }

    async def door():
        async with device(tmp_path, inputs=inputs) as each:
            await run_version(each, draft)
            assert "there is no value at sensor/a/flower/state" in failure(each)
            await each.node.publish(TOPIC, json.dumps({"state": "open", "celsius": 21.5}))
            await until(lambda: result(each), "a result")
            assert result(each).outputs == {"cold": [[33.5]]}
            await each.node.publish(TOPIC, json.dumps({"state": "ajar", "celsius": 21.5}))
            reason = 'inputs.state: the model does not know "ajar", only closed, open'
            await until(lambda: reason in failure(each), reason)
            assert each.report()["models"]["own"]["state"] == "active"

    asyncio.run(door())
    window = packed(tmp_path / "models", onnx_models.echo(None, 3, 2), "2")
    inputs = {"x": {"last": 3, "of": ["sensor/a/flower/x", "sensor/a/flower/y"]}}

    async def vibration():
        async with device(tmp_path, inputs=inputs) as each:
            await run_version(each, window, 2)
            for x in range(5):
                await each.node.publish(TOPIC, json.dumps({"x": x, "y": -x}))
                if x == 0:
                    await until(lambda: "1 of 3 readings" in failure(each), "the reason")
            wanted = [[[2, -2], [3, -3], [4, -4]]]
            await until(lambda: result(each) and result(each).outputs["y"] == wanted, "a result")
            assert not failure(each)

    asyncio.run(vibration())


@pytest.mark.slow
async def test_features_with_fill_refuse_text(tmp_path):
    draft = packed(tmp_path / "models", onnx_models.door())

    async with device(tmp_path, "flockmq.examples.occupancy_features:make") as each:
        await each.publish_model(payload(draft, 1))
        await until(lambda: each.report()["models"].get("own", {}).get("version"), "a version")
        each._inference.observe(Observation(time.monotonic_ns(), SimpleNamespace(standing=[1])))
        await until(lambda: "the features need inputs()" in failure(each), "the reason")


@pytest.mark.slow
async def test_version_with_an_input_that_nothing_configures_fails_even_as_the_first(tmp_path):
    classifier = packed(tmp_path / "models", onnx_models.classifier())
    outliers = packed(tmp_path / "models", onnx_models.outlier_detector(), "2")
    reason = "inputs.float_input is missing; add its values, or rename the closest key, inputs.X"

    async with device(tmp_path, inputs={"X": ["sensor/a/flower/x"]}) as each:
        await each.publish_model(payload(classifier, 1))
        await until(
            lambda: reason in each.report()["models"].get("own", {}).get("reason", ""), reason
        )
        await run_version(each, outliers, 2)
        await each.node.publish(TOPIC, json.dumps({"x": [1, 2]}))
        await until(lambda: result(each), "a result")
        await each.publish_model(payload(classifier, 3))
        await until(lambda: each.report()["models"]["own"]["state"] == "failed", "a result")
        status = each.report()["models"]["own"]
        assert status["version"] == "2"
        assert reason in status["reason"]


@pytest.mark.slow
async def test_model_that_uses_its_own_result_does_not_run_for_ever(tmp_path):
    draft = packed(tmp_path / "models", onnx_models.outlier_detector())
    paths = ["sensor/a/flower/x", "inference/a/own/outputs.scores.0"]

    async with device(tmp_path, inputs={"X": paths}) as each:
        await run_version(each, draft)
        submitted = []
        loop = each._inference._own_model._loop
        loop.submit_nowait = submitted.append
        topic = f"flock/v1/{SITE}/inference/a/own"
        await each.node.publish(topic, json.dumps({"outputs": {"scores": [1]}}))
        await each.node.publish(TOPIC, json.dumps({"x": 1}))
        await until(lambda: submitted, "the reading")
        assert len(submitted) == 1


class Batches:
    """Features that give two rows for each observation."""

    horizon_s = 0.0

    def note(self, observation, world):
        self.rows = observation.reading

    def inputs(self):
        return {"X": self.rows}

    def state_age_ns(self):
        return 0


@pytest.mark.slow
async def test_features_of_a_program_give_batches_by_name(tmp_path, monkeypatch):
    module = SimpleNamespace(make=lambda device, options: Batches())
    monkeypatch.setitem(sys.modules, "batches", module)
    draft = packed(tmp_path / "models", onnx_models.outlier_detector())

    async with device(tmp_path, "batches:make") as each:
        await run_version(each, draft)
        each._inference.observe(Observation(time.monotonic_ns(), [[1, 2], [9, 5]]))
        await until(lambda: result(each), "a result")
        assert result(each).outputs == {"label": [[1], [-1]], "scores": [[7.0], [-4.0]]}


def test_packages_describe_tensors_and_compare_a_sample(tmp_path):
    draft = packed(tmp_path, onnx_models.two_inputs())
    assert draft.inputs == draft.outputs == draft.tensor_names == ()
    assert [(each.name, each.shape, each.dtype) for each in draft.tensors.inputs] == [
        ("picture", (1, 2, 2), "float32"),
        ("factor", (1,), "int64"),
    ]
    assert [each.name for each in draft.tensors.outputs] == ["product", "exact"]
    assert "is off by 0;" in check_sample(draft, Kind.ONNX, onnx_models.two_inputs(), "it")
    with pytest.raises(Exception, match=r"takes X \(any, 2\), but its manifest says picture"):
        check_sample(draft, Kind.ONNX, onnx_models.outlier_detector(), "it")


def test_file_without_the_length_of_a_row_cannot_be_packed(tmp_path):
    with pytest.raises(
        ModelUnusable, match=r"does not specify how many values a row of X has; add --length"
    ):
        packed(tmp_path, onnx_models.outlier_detector([None, None]))


@pytest.mark.slow
def test_size_of_pictures_can_be_given_if_the_file_leaves_it_open(tmp_path, call):
    (tmp_path / "photos.onnx").write_bytes(onnx_models.photo_classifier())
    (tmp_path / "flower.onnx").write_bytes(onnx_models.classifier())
    described = "--name", "own", "--version", "1", "--task", "a test", "-o", tmp_path / "own"

    def pack_photos(*options, file="photos.onnx"):
        return call("model", "pack", tmp_path / file, *described, *options)

    assert "of pixel_values are; add --size 224 224, the width" in pack_photos().err
    done = pack_photos("--size", 40, 30)
    assert "input pixel_values: (1, 3, 30, 40) float32\noutput logits: (1, 3)" in done.out
    (tmp_path / "photos.onnx").write_bytes((tmp_path / "own" / "own.onnx").read_bytes())
    assert (
        "expects images of [40, 30], not [30, 40]; remove --size"
        in pack_photos("--size", 30, 40).err
    )
    told = pack_photos("--size", 40, 30, file="flower.onnx").err
    assert "--size is for ONNX files with image input, and flower.onnx is not one" in told


def test_models_with_several_outputs_cannot_be_cut():
    with pytest.raises(ModelUnusable, match=r"own\.onnx cannot be cut, because"):
        open_file(onnx_models.classifier(), "own.onnx")


@pytest.mark.slow
async def test_others_are_told_why_they_cannot_ask(tmp_path):
    draft = packed(tmp_path / "models", onnx_models.classifier())
    toml = tmp_path / "device.toml"
    toml.write_text(
        f'device = "a"\nsite = "{SITE}"\n[broker]\nport = 0\n[share]\nunsigned = true\nmodels = ["own"]\n[ask]\n'
    )

    async with Device(load(toml)) as each:
        await each.node.publish(f"flock/v1/{SITE}/model/own", payload(draft, 1))
        with pytest.raises(
            NoAnswer, match="own cannot be run on other devices: devices share only models"
        ):
            await each.infer("own", [[1, 2, 3, 4]])


def named_outputs(outputs, tensors):
    tensors = tensors or [TensorInfo(each.shape, each.dtype.name) for each in outputs.values()]
    fields = result_fields(np.zeros(1), outputs, tensors)
    return orjson.loads(orjson.dumps(fields.outputs)), fields.too_large


def test_outputs_are_published_completely_or_not_at_all():
    numbers = np.float32([[0.1, 1e-30, 123456.79]])
    large, text = np.zeros((1, 4096)), np.array(["größer"])
    outputs = {"a": numbers, "b": large, "c": text, "d": np.array([2**60])}
    published, left_out = named_outputs(outputs, ())
    assert left_out == ["b"]
    assert published == {"a": [[0.1, 1e-30, 123456.79]], "c": ["größer"], "d": [2**60]}
    assert np.float32(published["a"]).tobytes() == numbers.tobytes()

    labelled = (TensorInfo((1, 3), "float32", name="a", labels=("x", "y", "z")),)
    published, _ = named_outputs({"a": numbers}, labelled)
    assert published["a"] == [{"x": 0.1, "y": 1e-30, "z": 123456.79}]

    doubles = np.random.default_rng(1).random(4096)
    assert named_outputs({"a": doubles}, ()) == ({}, ["a"])  # more than a payload of 64 KiB
    (numbers,) = named_outputs({"a": doubles.astype(np.float32)}, ())[0].values()
    assert len(numbers) == 4096


@pytest.mark.slow
def test_pack_prints_which_categories_a_model_knows(tmp_path, call):
    described = "--name", "own", "--version", "1", "--task", "a test"
    for name, model, line in (
        ("numbers", onnx_models.regressor(["N"]), "input features: (1, 2) float32\n"),
        ("text", onnx_models.door(), "input state: (any, 1) text, such as closed, open\n"),
        ("codes", onnx_models.ordinal_encoder(), "input x: (1, 1) float32, such as 7, 21.5\n"),
    ):
        (tmp_path / f"{name}.onnx").write_bytes(model)
        done = call("model", "pack", tmp_path / f"{name}.onnx", *described, "-o", tmp_path / name)
        assert line in done.out
        assert "rows at once" not in done.out


def test_pack_says_that_a_model_takes_the_batch_of_its_training(tmp_path, call):
    """Keras exports such models if they have no Input, and PyTorch without dynamic axes."""
    (tmp_path / "batch.onnx").write_bytes(onnx_models.echo(32, 2))
    described = "--name", "own", "--version", "1", "--task", "a test"
    done = call("model", "pack", tmp_path / "batch.onnx", *described, "-o", tmp_path / "own")
    assert "the model takes 32 rows at once, as it did in training" in done.out
