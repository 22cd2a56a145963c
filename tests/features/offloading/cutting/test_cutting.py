"""Cutting TFLite files: the stages give the whole model's result, and errors say why a cut is impossible."""

import importlib
from itertools import pairwise
from pathlib import Path

import numpy as np
import pytest

from flockmq.features.offloading.cutting.stages import (
    StagePlan,
    cut,
    open_file,
    split_compiled,
)
from flockmq.features.offloading.cutting.tflite_file import TfliteFile
from flockmq.models.packing.builder import VersionDescription, load, pack
from flockmq_agent.contract.errors import ModelUnusable
from flockmq_agent.engine.model_kinds import Kind
from flockmq_agent.engine.runtimes.tflite import RUNTIMES
from flockmq_agent.models.manifest import RolloutPolicy, StageRequirements
from tests.agent.engine import tiny_models
from tests.agent.models.follow import DATA
from tests.support.paths import SHIPPED_MODELS

pytest.importorskip("ai_edge_litert", reason="tflite-runtime has no schema")

FORECASTER = (SHIPPED_MODELS / "forecaster-2/forecaster.tflite").read_bytes()
DETECTOR = (DATA / "detector.tflite").read_bytes()
DESCRIBED = VersionDescription("x", "1", "a test", RolloutPolicy(), 0.0, 1.0, 1, None)


@pytest.fixture
def build(monkeypatch):
    """Return the module that builds tiny models."""
    monkeypatch.syspath_prepend(str(Path(tiny_models.__file__).parent))
    return importlib.import_module("make_tiny_models")


def inputs(backend, count=5):
    random = np.random.default_rng(1)
    return [random.random(backend.input.shape, np.float32) for _ in range(count)]


def chain(pieces, values):
    for piece in pieces:
        values = piece.invoke(values)
    return values


def weights_bytes(file):
    return sum(len(each.data) for each in file._model.buffers if each.data is not None)


@pytest.mark.slow
@pytest.mark.parametrize("data", [FORECASTER, DETECTOR], ids=["forecaster", "detector"])
def test_stages_give_exactly_the_result_of_the_whole_model_at_every_cut(data):
    file, whole = TfliteFile(data, "x"), load(data, "x")
    keys = file.possible()
    assert len(keys) == (8 if data is FORECASTER else 3)
    ends = [(file.source,), *((key,) for key in keys), file.results]
    smallest = [file.extract(taken[0], given) for taken, given in pairwise(ends)]
    rows = [[file.extract(file.source, (key,)), file.extract(key, file.results)] for key in keys]
    for pieces in (smallest, *rows):
        loaded = [load(piece, "a stage") for piece in pieces]
        for features in inputs(whole):
            assert np.array_equal(chain(loaded, features), whole.invoke(features))
        # No weight is in two stages, and none is missing.
        assert sum(weights_bytes(TfliteFile(p, "a stage")) for p in pieces) == weights_bytes(file)


def test_signature_of_a_stage_runs():
    file = TfliteFile(FORECASTER, "x")
    first, second = file.find(["layer4", "layer1"])
    interpreter = importlib.import_module(RUNTIMES[0]).Interpreter(
        model_content=file.extract(first, (second,))
    )
    assert interpreter.get_signature_list() == {
        "serving_default": {"inputs": ["layer1"], "outputs": ["layer4"]}
    }
    run = interpreter.get_signature_runner("serving_default")
    assert run(layer1=np.zeros((1, 58, 4, 48), np.int8))["layer4"].shape == (1, 2, 4, 48)


@pytest.mark.slow
def test_version_in_stages_has_samples_and_needs():
    draft, _ = pack(DESCRIBED, [("f.tflite", FORECASTER)])
    plans = [
        StagePlan("see", StageRequirements(sensor=True)),
        StagePlan("encode"),
        StagePlan("forecast"),
    ]
    files = {Kind.TFLITE: ("f.tflite", FORECASTER)}
    made = cut(draft, DESCRIBED, files, ["layer4", "layer1"], plans)
    see, encode, forecast = made.draft.stages
    assert made.difference == 0
    assert see.needs.sensor
    assert see.output == encode.input
    assert encode.output.name == "layer4"
    assert forecast.output == draft.outputs[0]
    assert encode.sample.low == 0 < encode.sample.high < 10  # what layer1 gives
    assert len(set(encode.sample.expected)) > 10
    assert {each.id for each in made.draft.stages} == set(made.contents)


@pytest.mark.slow
def test_file_compiled_from_a_stage_is_added_to_it():
    file = TfliteFile(FORECASTER, "f.tflite")
    first, second = file.find(["layer1", "layer4"])
    compiled = file.extract(first, (second,)) + b"edgetpu-custom-op"
    whole, stages = split_compiled([("e.tflite", compiled), ("f.tflite", FORECASTER)])
    assert [name for name, _ in whole] == ["f.tflite"]
    draft, _ = pack(DESCRIBED, whole)
    files = {Kind.TFLITE: whole[0]}
    made = cut(draft, DESCRIBED, files, ["layer1", "layer4"], compiled=stages)
    assert [len(stage.variants) for stage in made.draft.stages] == [1, 2, 1]
    with pytest.raises(ModelUnusable, match="neither from the model nor from one of its stages"):
        cut(draft, DESCRIBED, files, ["layer2"], compiled=stages)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("names", "plans", "reason"),
    [
        (["layer9"], (), "has no tensor layer9; did you mean layer"),
        (["layer1", "layer1"], (), "--cut lists layer1 twice"),
        (["history"], (), "it is the model's input or output"),
        (["layer1/weights"], (), "it is a weight"),
        (["layer1"], [StagePlan("a")], "--cut makes 2 stages, but --stage lists 1"),
        (["layer1"], [StagePlan("a"), StagePlan("a")], "--stage lists a twice"),
        (["layer1"], [StagePlan("a"), StagePlan("B")], "--stage B is not a valid id"),
        ([f"layer{n}" for n in range(7)] + ["blocks"], (), "makes 9 stages; a version has at most 8"),
    ],
)  # fmt: skip
def test_impossible_cut_is_refused_with_its_reason(names, plans, reason):
    draft, _ = pack(DESCRIBED, [("f.tflite", FORECASTER)])
    with pytest.raises(ModelUnusable, match=reason):
        cut(draft, DESCRIBED, {Kind.TFLITE: ("f.tflite", FORECASTER)}, names, plans)


def add(build, here, inputs, output):
    options = (build.schema.BuiltinOptions.AddOptions, build.schema.AddOptionsT())
    here.operator(build.schema.BuiltinOperator.ADD, inputs, [output], options=options)


def test_weights_that_an_operator_unpacks_go_to_each_stage_that_needs_them(build):
    """Models with small weights unpack them when they run."""
    schema = build.schema
    here = build.Builder()
    x, w, h, y = (here.tensor(name, (1, 4), np.float32) for name in "xwhy")
    small = here.tensor("small", (1, 4), np.int8, quantised=(0.5, 0), data=np.arange(4))
    options = (schema.BuiltinOptions.DequantizeOptions, schema.DequantizeOptionsT())
    here.operator(schema.BuiltinOperator.DEQUANTIZE, [small], [w], version=2, options=options)
    add(build, here, [x, w], h)
    add(build, here, [h, w], y)
    file = open_file(here.finish([x], [y]), "m.tflite")
    assert [each.tensor for each in file.cuts()] == ["h"]
    (key,) = file.possible()
    pieces = [file.extract(file.source, (key,)), file.extract(key, file.results)]
    loaded = [load(piece, "a stage") for piece in pieces]
    assert chain(loaded, np.zeros((1, 4), np.float32)).tolist() == [[0, 1, 2, 3]]
    with pytest.raises(ModelUnusable, match="cut at w: it is a weight"):
        file.find(["w"])


def test_fused_operators_are_named_by_the_first(build):
    here = build.Builder()
    names = ("x", "relu;add;conv", "y")
    x, h, y = (here.tensor(name, (1, 4), np.float32) for name in names)
    add(build, here, [x, x], h)
    add(build, here, [h, h], y)
    file = open_file(here.finish([x], [y]), "m.tflite")
    assert [each.tensor for each in file.cuts()] == ["relu"]
    assert file.find(["relu;add;conv"]) == file.find(["relu"]) == [h]


def test_no_cut_inside_a_branch(build):
    here = build.Builder()
    x, a, b, y, z = (here.tensor(name, (1, 4), np.float32) for name in "xabyz")
    add(build, here, [x, x], a)
    add(build, here, [a, a], b)
    add(build, here, [a, b], y)
    add(build, here, [y, y], z)
    file = open_file(here.finish([x], [z]), "m.tflite")
    assert [each.tensor for each in file.cuts()] == ["a", "y"]
    with pytest.raises(
        ModelUnusable,
        match="cut at b: 2 tensors would cross the cut, but devices can pass on only one: a, b;",
    ):
        file.find(["b"])


def test_no_cut_where_each_channel_has_a_scale_of_its_own(build):
    here = build.Builder()
    x, h, y = (here.tensor(name, (1, 4), np.int8, quantised=(0.5, 0)) for name in "xhy")
    add(build, here, [x, x], h)
    add(build, here, [h, h], y)
    here.tensors[h].quantization.scale, here.tensors[h].quantization.zeroPoint = [0.5] * 4, [0] * 4
    file = TfliteFile(here.finish([x], [y]), "m.tflite")
    assert not file.cuts()
    with pytest.raises(ModelUnusable, match="int8 with 4 scales, one for each channel; quantise"):
        file.find(["h"])


def test_graph_inside_an_if_stays_whole(build):
    """The outer graph is x + x, then `if condition: h + h else: h + h`, then + again."""
    schema = build.schema
    inner = build.Builder()
    inner.buffers = []
    a, b = (inner.tensor(name, (1, 4), np.float32) for name in "ab")
    here = build.Builder()
    x, h, i, y = (here.tensor(name, (1, 4), np.float32) for name in "xhiy")
    zero = here.tensor("zero", (1,), np.int32, data=np.zeros(1))
    condition = here.tensor("condition", (1,), np.int32)
    here.tensors[condition].type = schema.TensorType.BOOL
    add(build, here, [x, x], h)
    less = (schema.BuiltinOptions.LessOptions, schema.LessOptionsT())
    here.operator(schema.BuiltinOperator.LESS, [zero, zero], [condition], options=less)
    branch = schema.IfOptionsT()
    branch.thenSubgraphIndex = branch.elseSubgraphIndex = 1
    options = (schema.BuiltinOptions.IfOptions, branch)
    here.operator(schema.BuiltinOperator.IF, [condition, h], [i], options=options)
    add(build, here, [i, i], y)
    model = here.model([x], [y])
    graph = schema.SubGraphT()
    add(build, inner, [a, a], b)
    graph.tensors, graph.operators, graph.inputs, graph.outputs = (
        inner.tensors,
        inner.operators,
        [a],
        [b],
    )
    graph.name = "branch"
    model.subgraphs.append(graph)  # its operator is ADD, the first code of the model
    data = importlib.import_module("tools.tflite_builder").packed(model)

    file, whole = open_file(data, "m.tflite"), load(data, "x")
    assert [each.tensor for each in file.cuts()] == ["h", "i"]
    for key in file.possible():
        pieces = [file.extract(file.source, (key,)), file.extract(key, file.results)]
        loaded = [load(piece, "a stage") for piece in pieces]
        features = np.ones((1, 4), np.float32)
        assert np.array_equal(chain(loaded, features), whole.invoke(features))
    with pytest.raises(ModelUnusable, match="cut at b: it is inside an IF or WHILE"):
        file.find(["b"])
