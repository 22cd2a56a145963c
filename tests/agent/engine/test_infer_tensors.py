"""Models with several inputs or outputs, of other types, or in batches: through a worker, against numpy."""

import asyncio

import numpy as np
import pytest

from flockmq.models.packing.builder import VersionDescription, check_sample, pack
from flockmq_agent.core.interfaces.backend import NoRoom, OutputNotFinite
from flockmq_agent.engine.failover_client import FailoverClient
from flockmq_agent.engine.limits import InferenceLimits
from flockmq_agent.engine.model_kinds import Kind
from flockmq_agent.engine.results import InputRefused, WorkerLost
from flockmq_agent.engine.tensors.image_input import Pixels
from flockmq_agent.engine.tensors.shared_arrays import SharedArrays
from flockmq_agent.engine.versions import ModelFile
from flockmq_agent.models.manifest import RolloutPolicy
from tests.agent.engine import tiny_models
from tests.agent.engine.named_inputs import infer, run
from tests.support.waiting import DEADLINE_S

onnx_models = pytest.importorskip(
    "tests.agent.engine.onnx_models", reason="these models are built with onnx"
)
pytestmark = pytest.mark.skipif(not Kind.ONNX.is_installed, reason="no ONNX Runtime")

RNG = np.random.default_rng(3)
FLOWERS = RNG.uniform(0, 7, (256, 4)).astype(np.float32)


@pytest.mark.slow_cases
@pytest.mark.parametrize("maps", [True, False])
@pytest.mark.parametrize("text", [True, False])
def test_classifier_gives_labels_and_probabilities_of_a_batch(text, maps):
    async def scenario(client, info):
        label, probability = info.outputs
        assert (label.name, label.dtype) == ("output_label", "str" if text else "int64")
        names = onnx_models.IRIS_CLASSES if text else ["0", "1", "2"]
        assert probability.labels == (tuple(names) if maps else ())
        numbers, probabilities = onnx_models.classifier_results(FLOWERS)
        for count in (1, 256, 3):
            outputs = (await infer(client, float_input=FLOWERS[:count])).outputs
            wanted = numbers[:count]
            labels = [names[number] for number in wanted] if text else wanted.tolist()
            assert outputs["output_label"].tolist() == labels
            np.testing.assert_allclose(outputs[probability.name], probabilities[:count], atol=1e-6)

    run(scenario, onnx_models.classifier(text=text, maps=maps))


@pytest.mark.parametrize("shape", [["N"], [32, 1]], ids=["CatBoost", "PyTorch"])
def test_output_may_have_another_shape_than_its_file_says(shape):
    """CatBoost leaves out a dimension, and PyTorch writes the batch of its example."""
    model = onnx_models.regressor(shape)
    described = VersionDescription("heat", "1", "a test", RolloutPolicy(), 0.0, 1.0, 1, None)
    draft, _ = pack(described, [("model.onnx", model)])
    assert draft.outputs[0].shape == (1, 1)
    assert "is off by 0;" in check_sample(draft, Kind.ONNX, model, "it")

    async def scenario(client, info):
        assert (info.is_single_tensor, info.output.shape) == (True, (1, 1))
        for values, heat in (([0.7, 0], 21.5), ([0.2, 0], 18.0)):
            assert (await client.infer(np.float32([values]))).output.tolist() == [[heat]]
        outputs = (await infer(client, features=[[0.2, 0], [0.7, 0]])).outputs
        assert outputs["predictions"].tolist() == [[18.0], [21.5]]

    run(scenario, model)


def test_features_without_names_fill_a_row_of_any_model():
    """This is how programs of earlier releases and samples use a model."""

    async def scenario(client, info):
        assert info.input.shape == (1, 4)
        assert info.output.shape == (4,)
        result = await client.infer(FLOWERS[:1])
        numbers, probabilities = onnx_models.classifier_results(FLOWERS[:1])
        wanted = [*numbers, *probabilities[0]]
        np.testing.assert_allclose(result.output, wanted, atol=1e-6)
        assert result.outputs["output_label"].tolist() == numbers.tolist()

    run(scenario, onnx_models.classifier(text=False))


def test_two_inputs_and_outputs_keep_their_types():
    picture = RNG.random((1, 2, 2), np.float32)

    async def scenario(client, info):
        assert [(each.name, each.dtype) for each in info.inputs] == [
            ("picture", "float32"),
            ("factor", "int64"),
        ]
        outputs = (await infer(client, factor=[3], picture=picture.tolist())).outputs
        assert {name: str(each.dtype) for name, each in outputs.items()} == {
            "product": "float32",
            "exact": "float64",
        }
        np.testing.assert_array_equal(outputs["product"], picture * np.float32(3))
        row = np.array([*picture.ravel(), 3], np.float32)
        assert info.input.shape == row.shape
        np.testing.assert_array_equal((await client.infer(row)).outputs["exact"], outputs["exact"])

    run(scenario, onnx_models.two_inputs())


def test_first_input_may_be_a_picture_of_pixels():
    picture = np.array([[[0, 255], [100, 20]]], np.uint8)

    async def scenario(client, _):
        result = await infer(client, picture=picture, factor=[2])
        wanted = (picture - 100.0) / 50 * 2
        np.testing.assert_allclose(result.outputs["product"], wanted, rtol=1e-6)
        with pytest.raises(InputRefused, match="picture has values that are not valid uint8"):
            await infer(client, picture=wanted, factor=[2])

    run(scenario, onnx_models.two_inputs(), pixels=Pixels(100.0, 50.0))


def test_sizes_that_the_file_leaves_open_may_change():
    async def scenario(client, info):
        assert info.inputs[0].open == (0, 1)
        for shape in ((4, 5), (1, 1), (30, 2)):
            picture = RNG.random(shape, np.float32)
            places = (await infer(client, picture=picture)).outputs["places"]
            np.testing.assert_array_equal(places, np.argwhere(picture > 0.5))
        row = (await infer(client, picture=[0.1, 0.9, 0.2])).outputs["places"]
        assert row.tolist() == [[0, 1]]
        nothing = (await infer(client, picture=np.zeros((4, 5)))).outputs["places"]
        assert nothing.shape == (0, 2)

    run(scenario, onnx_models.detector())


@pytest.mark.slow
@pytest.mark.parametrize(
    ("inputs", "reason"),
    [
        ({}, "inputs.float_input is missing; add its values"),
        ({"X": [[1, 2, 3, 4]]}, "inputs.X is not an input of the model; write float_input"),
        ({"float_input": [1, 2, 3]}, "has 3 values, but the model takes 4; add or remove some"),
        ({"float_input": [[1, 2, 3]]}, r"has the shape \(1, 3\), but the model takes \(any, 4\)"),
        ({"float_input": np.zeros((0, 4))}, r"has the shape \(0, 4\)"),
        ({"float_input": np.zeros((257, 4))}, "has 257 rows; give at most 256 at once"),
        ({"float_input": ["a", "b", "c", "d"]}, "contains text or other values; give numbers"),
        ({"float_input": [[1, 2, 3, None]]}, "contains text or other values; give numbers"),
        ({"float_input": [[1, 2], [3]]}, "has rows of different lengths; make them equal"),
        ({"float_input": [1, 2, 3, float("nan")]}, "contains NaN or infinity; leave such"),
        ({"float_input": [1, 2, 3, 1e300]}, "contains NaN or infinity; leave such values out"),
    ],
)
def test_wrong_inputs_are_refused_with_their_name(inputs, reason):
    async def scenario(client, _):
        with pytest.raises(InputRefused, match=reason):
            await infer(client, **inputs)
        assert len((await infer(client, float_input=FLOWERS)).outputs["output_label"]) == 256
        assert client.statistics().workers_lost == 0

    run(scenario, onnx_models.classifier())


def test_integers_are_not_rounded():
    async def scenario(client, _):
        with pytest.raises(
            InputRefused, match="factor has values that are not valid int64; convert them"
        ):
            await infer(client, picture=np.ones((1, 2, 2)), factor=[1.5])

    run(scenario, onnx_models.two_inputs())


def test_too_large_inputs_and_outputs_are_refused():
    async def scenario(client, _):
        with pytest.raises(InputRefused, match="the inputs have 14400 bytes; the limit is 9600"):
            await infer(client, picture=np.ones((60, 60)))
        with pytest.raises(Exception, match="its outputs have 16000 bytes; the limit is 9600"):
            await infer(client, picture=np.ones((20, 50)))
        assert len((await infer(client, picture=np.ones((10, 10)))).outputs["places"]) == 100

    run(scenario, onnx_models.detector(), limits=InferenceLimits(tensor_bytes_max=9600))


def test_infinite_output_is_reported():
    async def scenario(client, _):
        with pytest.raises(OutputNotFinite, match="the output product contains NaN or infinity"):
            await infer(client, picture=np.full((1, 2, 2), 3e38), factor=[9])

    run(scenario, onnx_models.two_inputs())


def test_restarted_worker_and_new_model_go_on():
    async def scenario(client, _):
        assert len((await infer(client, float_input=FLOWERS[:7])).outputs["output_label"]) == 7
        client._worker.kill("was killed by the test")
        assert len((await infer(client, float_input=FLOWERS[:9])).outputs["output_label"]) == 9
        other = tiny_models.read("dense")
        await client.load(other, tiny_models.sha256(other))
        x = tiny_models.features(1, 2, 3, 4)
        np.testing.assert_allclose((await client.infer(x)).output, tiny_models.dense(x))

    run(scenario, onnx_models.classifier())


def test_missing_memory_is_reported(monkeypatch):
    def full(*_):
        raise OSError(28, "No space left on device")

    async def scenario(client, _):
        with monkeypatch.context() as patch:
            patch.setattr(SharedArrays, "write", full)
            with pytest.raises(NoRoom, match="No space left"):
                await infer(client, float_input=FLOWERS)
        await infer(client, float_input=FLOWERS)

    run(scenario, onnx_models.classifier())


@pytest.mark.slow
def test_worker_that_lies_about_its_outputs_is_replaced(monkeypatch):
    async def scenario(client, _):
        with monkeypatch.context() as patch:
            patch.setattr(SharedArrays, "read", lambda *_: ([], 0))
            with pytest.raises(WorkerLost, match="sent 0 outputs instead of 2"):
                await infer(client, float_input=FLOWERS)
        await infer(client, float_input=FLOWERS)

    run(scenario, onnx_models.classifier())


async def test_failover_client_runs_named_inputs():
    model = onnx_models.outlier_detector()

    async with FailoverClient() as client, asyncio.timeout(DEADLINE_S):
        files = {Kind.ONNX: ModelFile(model, tiny_models.sha256(model))}
        client.use(await client.prepare(files))
        result = await infer(client, X=[[1, 2], [9, 5]])
        assert result.outputs["label"].tolist() == [[1], [-1]]
        assert result.outputs["scores"].tolist() == [[7], [-4]]
