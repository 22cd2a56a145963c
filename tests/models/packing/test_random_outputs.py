"""A policy that draws its action at random runs, and its other outputs are still checked."""

import re

import msgspec
import numpy as np
import pytest

from flockmq.models.packing import builder, random_outputs
from flockmq.models.packing.builder import (
    VersionDescription,
    check_sample,
    load,
    pack,
)
from flockmq_agent.contract.errors import ModelUnusable
from flockmq_agent.engine.model_kinds import Kind
from flockmq_agent.engine.runtimes.tflite_schema import load_schema
from flockmq_agent.models.manifest import RolloutPolicy, Sample
from flockmq_agent.models.rollout.trial import sample_features
from tests.support.paths import DATA

parser = pytest.importorskip("onnx.parser")
pytest.importorskip("onnxruntime")

DESCRIBED = VersionDescription("drive", "1", "steering", RolloutPolicy(), 0.0, 1.0, 1, None)
GAUSSIAN = "noise = RandomNormalLike<seed = 1.0>(mean) action = Add(mean, noise)"
RARE = "draw = RandomUniformLike<high = 1.01, seed = 1.0>(mean) action = Floor(draw)"
"""Each value is 1 in a hundredth of the runs, and otherwise 0."""


def policy(action, *, mean="Tanh", outputs=("action", "mean")):
    """Return an ONNX file with the graph's nodes `action`, in the form that Unity ML-Agents exports."""
    declared = ", ".join(f"float[1,4] {name}" for name in outputs)
    graph = f"g (float[1,4] obs) => ({declared}) {{ mean = {mean}(obs) {action} }}"
    return parser.parse_model(
        f'<ir_version: 8, opset_import: ["" : 17]>{graph}'
    ).SerializeToString()


@pytest.mark.parametrize("action", [GAUSSIAN, RARE], ids=["gaussian", "rare"])
@pytest.mark.parametrize("outputs", [("action", "mean"), ("mean", "action"), ("action",)])
def test_every_draw_passes_the_sample(action, outputs):
    data = policy(action, outputs=outputs)
    draft, _ = pack(DESCRIBED, [("drive.onnx", data)])
    backend = load(data, "drive.onnx", Kind.ONNX)
    features = sample_features(draft.sample, backend.input.shape)
    draws = {tuple(backend.invoke(features).ravel()) for _ in range(200)}
    assert len(draws) > 1
    assert all(map(draft.sample.agrees, draws))


def test_deterministic_output_beside_a_random_one_is_still_checked():
    draft, _ = pack(DESCRIBED, [("drive.onnx", policy(GAUSSIAN))])
    with pytest.raises(ModelUnusable, match="off by"):
        check_sample(draft, Kind.ONNX, policy(GAUSSIAN, mean="Neg"), "drive.onnx")


def test_random_output_does_not_widen_the_tolerance_of_the_others():
    def tolerance(action, outputs):
        return pack(DESCRIBED, [("drive.onnx", policy(action, outputs=outputs))])[
            0
        ].sample.tolerance

    loud = "action = RandomNormalLike<scale = 100.0, seed = 1.0>(mean)"
    alone = tolerance("", ("mean",))
    assert tolerance(loud, ("action", "mean")) == tolerance(loud, ("mean", "action")) == alone


def test_spans_count_all_output_values_and_not_only_the_expected_ones():
    sample = Sample(
        low=0, high=1, expected=(0, 3, 6), tolerance=0, stride=3, random_spans=((2, 6),)
    )
    assert sample.agrees([0, 99, 6])
    assert not sample.agrees([0, 3, 99])


def test_sample_of_a_deterministic_model_is_encoded_as_in_earlier_releases():
    draft, _ = pack(DESCRIBED, [("drive.onnx", policy("action = Neg(mean)"))])
    fields = {"low", "high", "expected", "tolerance", "stride", "seed", "data"}
    assert set(msgspec.to_builtins(draft.sample)) == fields


@pytest.mark.parametrize("outputs", [("action", "mean"), ("action",)])
def test_pack_names_the_random_output(outputs, tmp_path, monkeypatch, call):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "drive.onnx").write_bytes(policy(GAUSSIAN, outputs=outputs))
    status, output, _ = call(
        "model", "pack", "drive.onnx", "--name", "drive", "--version", "1", "--task", "steering"
    )
    assert (status, output.count("is random")) == (0, 1)
    assert "output action is random" in output


def test_random_operator_of_tflite_is_found():
    files = pytest.importorskip("tools.tflite_builder")
    graph, operators = files.Builder(), files.schema.BuiltinOperator
    shape = graph.tensor("shape", (2,), np.int32, data=np.array([1, 4]))
    obs, noise, action = (graph.tensor(name, (1, 4), np.float32) for name in "abc")
    options = files.schema.BuiltinOptions.RandomOptions, files.schema.RandomOptionsT()
    graph.operator(operators.RANDOM_UNIFORM, [shape], [noise], options=options)
    graph.operator(operators.ADD, [obs, noise], [action])
    draft, _ = pack(DESCRIBED, [("drive.tflite", graph.finish([obs], [action]))])
    assert draft.sample.random_spans == ((0, 4),)


def test_file_without_a_random_operator_is_not_searched(monkeypatch):
    pytest.importorskip("ai_edge_litert")
    monkeypatch.delattr(builder, "find_random_spans")
    for data in (policy("", outputs=("mean",)), (DATA / "models/dense.tflite").read_bytes()):
        assert not pack(DESCRIBED, [("drive", data)])[0].sample.random_spans


def test_codes_of_random_operators_are_those_of_the_schema():
    operators = vars(load_schema().BuiltinOperator)
    named = {code for name, code in operators.items() if re.search("RANDOM|MULTINOMIAL|RNG", name)}
    assert named == random_outputs._TFLITE_OPERATORS
