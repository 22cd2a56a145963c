"""Cutting ONNX files, alone and together with the TFLite file of the same model."""

import importlib
from importlib.util import find_spec

import numpy as np
import pytest

from flockmq.features.offloading.cutting.onnx_file import OnnxFile
from flockmq.features.offloading.cutting.stages import cut, open_file
from flockmq.models.packing.builder import VersionDescription, load, pack
from flockmq_agent.contract.errors import ModelUnusable
from flockmq_agent.engine.model_kinds import Kind
from flockmq_agent.engine.runtimes.onnx import find_runtime
from flockmq_agent.models.manifest import RolloutPolicy

pytest.importorskip("onnxruntime", reason="runs the stages")
pytestmark = pytest.mark.skipif(
    find_spec("onnx") is None, reason="operators install it to cut ONNX files"
)

DESCRIBED = VersionDescription("x", "1", "a test", RolloutPolicy(), -1.0, 1.0, 1, None)


def onnx():
    """Return the package; it is imported by tests only, since that takes a second of processor time."""
    return importlib.import_module("onnx")


def node(kind, inputs, output, **attributes):
    return onnx().helper.make_node(kind, inputs.split(), output.split(), **attributes)


def value(name, shape):
    return onnx().helper.make_tensor_value_info(name, onnx().TensorProto.FLOAT, shape)


def weights(name, shape, seed=1):
    random = np.random.default_rng([seed, *name.encode()])
    return onnx().numpy_helper.from_array(random.normal(size=shape).astype(np.float32), name)


def model(nodes, constants, taken, given):
    graph = onnx().helper.make_graph(nodes, "g", [taken], [given], constants)
    opset = [onnx().helper.make_opsetid("", 17)]
    made = onnx().helper.make_model(graph, opset_imports=opset, ir_version=8)
    onnx().checker.check_model(made)
    return made.SerializeToString()


def network():
    """Build a small network for pictures, with a branch and a shape that is computed when it runs."""
    nodes = [
        node("Conv", "x w1 b1", "c1", pads=[1, 1, 1, 1]),
        node("Relu", "c1", "r1"),
        node("Conv", "r1 w2 b2", "c2", pads=[1, 1, 1, 1]),
        node("Add", "c2 r1", "a"),
        node("GlobalAveragePool", "a", "p"),
        node("Flatten", "p", "f"),
        node("Gemm", "f w3 b3", "y", transB=1),
    ]
    constants = [
        *(weights("w1", (4, 3, 3, 3)), weights("b1", (4,))),
        *(weights("w2", (4, 4, 3, 3)), weights("b2", (4,))),
        *(weights("w3", (5, 4)), weights("b3", (5,))),
    ]
    return model(nodes, constants, value("x", ("batch", 3, 8, 8)), value("y", ("batch", 5)))


def choosing():
    """Build a network with an If, whose graphs read a tensor from outside."""
    branches = {
        f"{name}_branch": onnx().helper.make_graph(
            [node(kind, "h", f"{name}_out")], name, [], [value(f"{name}_out", (1, 4))]
        )
        for name, kind in (("then", "Neg"), ("else", "Abs"))
    }
    nodes = [
        node("Tanh", "x", "h"),
        node("ReduceSum", "h", "s", keepdims=0),
        node("Greater", "s zero", "c"),
        onnx().helper.make_node("If", ["c"], ["i"], name="choice", **branches),
        node("Exp", "i", "e"),
        node("Sqrt", "e", "y"),
    ]
    zero = onnx().numpy_helper.from_array(np.array(0, np.float32), "zero")
    return model(nodes, [zero], value("x", (1, 4)), value("y", (1, 4)))


def whole_numbers():
    """Build a network whose only inner tensor is int32."""
    nodes = [node("Cast", "x", "h", to=6), node("Cast", "h", "y", to=1)]
    return model(nodes, [], value("x", (1, 4)), value("y", (1, 4)))


def one_operator():
    return model([node("Tanh", "x", "y")], [], value("x", (1, 4)), value("y", (1, 4)))


def results(pieces, values):
    """Return what the pieces give one after the other, without the runtime's optimisations."""
    find_runtime()  # imports the runtime with its telemetry off
    runtime = importlib.import_module("onnxruntime")
    options = runtime.SessionOptions()
    options.graph_optimization_level = runtime.GraphOptimizationLevel.ORT_DISABLE_ALL
    for piece in pieces:
        session = runtime.InferenceSession(piece, options, providers=["CPUExecutionProvider"])
        (values,) = session.run(None, {session.get_inputs()[0].name: values})
    return values


def asking():
    """Build a network that gives its output the length of its input, as PyTorch exports it."""
    nodes = [
        node("Tanh", "x", "h"),
        node("Exp", "h", "e"),
        node("Shape", "x", "s", start=0, end=1),
        node("Concat", "s rest", "n", axis=0),
        node("Reshape", "e n", "y"),
    ]
    rest = onnx().numpy_helper.from_array(np.array([-1]), "rest")
    return model(nodes, [rest], value("x", ("batch", 2, 2)), value("y", ("batch", 4)))


@pytest.mark.parametrize(
    ("build", "why"),
    [
        (whole_numbers, "at h, it is int32"),
        (one_operator, "it has no point at which only one tensor"),
    ],
)
def test_file_that_cannot_be_cut_anywhere_says_why(build, why):
    file = OnnxFile(build(), "m.onnx")
    assert not file.cuts()
    assert file.explain_no_cuts().startswith(why)


@pytest.mark.parametrize(
    ("build", "places"),
    [
        pytest.param(network, ["c1", "r1", "a", "p", "f"], marks=pytest.mark.slow),
        (choosing, ["h", "i", "e"]),
        (asking, ["h", "e"]),
    ],
    ids=["network", "with an If", "with a shape"],
)
def test_stages_give_exactly_the_result_of_the_whole_model_at_every_cut(build, places):
    data = build()
    file, whole = OnnxFile(data, "m.onnx"), load(data, "m.onnx", Kind.ONNX)
    assert [each.tensor for each in file.cuts()] == places
    features = np.random.default_rng(2).normal(size=whole.input.shape).astype(np.float32)
    for key in file.possible():
        pieces = file.extract(file.source, (key,)), file.extract(key, file.results)
        for piece in pieces:
            onnx().checker.check_model(piece, full_check=True)
        assert np.array_equal(results(pieces, features), results([data], features))
        # Operators that the runtime joins may round differently when they are in two stages.
        first, second = (load(piece, "a stage", Kind.ONNX) for piece in pieces)
        np.testing.assert_allclose(
            second.invoke(first.invoke(features)), whole.invoke(features), rtol=1e-4, atol=1e-5
        )
        names = [
            {each.name for each in onnx().load_from_string(p).graph.initializer} for p in pieces
        ]
        assert names[0].isdisjoint(names[1])


@pytest.mark.parametrize(
    ("build", "name", "reason"),
    [
        (network, "c2", "2 tensors would cross the cut, but devices can pass on only one: c2, r1;"),
        (network, "w2", "it is a weight"),
        (network, "r2", r"has no tensor r2; did you mean r1"),
        (choosing, "else_out", "it is inside the If choice, which runs on one device"),
    ],
)
def test_impossible_cut_is_refused_with_its_reason(build, name, reason):
    with pytest.raises(ModelUnusable, match=reason):
        open_file(build(), "m.onnx").find([name])


def test_quantised_tensor_is_no_place_to_cut():
    nodes = [
        node("Tanh", "x", "h"),
        node("QuantizeLinear", "h scale", "q"),
        node("DequantizeLinear", "q scale", "d"),
        node("Exp", "d", "y"),
    ]
    scale = onnx().numpy_helper.from_array(np.array(0.01, np.float32), "scale")
    file = OnnxFile(model(nodes, [scale], value("x", (1, 4)), value("y", (1, 4))), "m.onnx")
    assert [each.tensor for each in file.cuts()] == ["h", "d"]
    with pytest.raises(
        ModelUnusable, match="it is uint8, and stages of ONNX files pass on only float32"
    ):
        file.find(["q"])


def test_cutting_an_onnx_file_needs_the_package(monkeypatch):
    monkeypatch.setitem(importlib.import_module("sys").modules, "onnx", None)
    with pytest.raises(ModelUnusable, match=r"pip install onnx, or cut a TFLite file"):
        OnnxFile(b"", "m.onnx")


@pytest.mark.slow
def test_tflite_and_onnx_files_are_cut_at_the_same_tensors():
    """The two files have other names, and the channels of pictures in another place."""
    build = importlib.import_module("tests.agent.engine.make_tiny_models")
    schema = build.schema
    here = build.Builder()
    x = here.tensor("picture", (1, 6, 6, 3), np.float32)
    first = onnx().numpy_helper.to_array(weights("w1", (4, 3, 1, 1)))
    second = onnx().numpy_helper.to_array(weights("w2", (5, 4, 1, 1)))
    for number, layer in enumerate((first, second)):
        out = here.tensor(f"seen{number}", (1, 6, 6, len(layer)), np.float32)
        kernel = np.transpose(layer, (0, 2, 3, 1))
        kernel = here.tensor(f"kernel{number}", kernel.shape, np.float32, data=kernel)
        bias = here.tensor(f"bias{number}", (len(layer),), np.float32, data=np.zeros(len(layer)))
        options = schema.Conv2DOptionsT()
        options.strideW = options.strideH = 1
        code, kind = schema.BuiltinOperator.CONV_2D, schema.BuiltinOptions.Conv2DOptions
        here.operator(code, [x, kernel, bias], [out], options=(kind, options))
        x = out
    tflite = here.finish([0], [x])
    nodes = [
        node("Transpose", "x", "t", perm=[0, 3, 1, 2]),
        node("Conv", "t w1", "c1"),
        node("Conv", "c1 w2", "c2"),
        node("Transpose", "c2", "y", perm=[0, 2, 3, 1]),
    ]
    constants = [weights("w1", (4, 3, 1, 1)), weights("w2", (5, 4, 1, 1))]
    other = model(nodes, constants, value("x", (1, 6, 6, 3)), value("y", (1, 6, 6, 5)))

    files = {Kind.TFLITE: ("m.tflite", tflite), Kind.ONNX: ("m.onnx", other)}
    draft, _ = pack(DESCRIBED, files.values())
    made = cut(draft, DESCRIBED, files, ["seen0"])
    for stage in made.draft.stages:
        assert [variant.kind for variant in stage.variants] == [Kind.TFLITE, Kind.ONNX]
    stage = made.draft.stages[1]
    features = np.random.default_rng(2).normal(size=stage.input.shape).astype(np.float32)
    outputs = [
        load(made.contents[variant.content.sha256], "a stage", variant.kind).invoke(features)
        for variant in stage.variants
    ]
    assert np.allclose(*outputs, atol=1e-5)
    foreign = {Kind.TFLITE: files[Kind.TFLITE], Kind.ONNX: ("other.onnx", network())}
    with pytest.raises(ModelUnusable, match=r"other\.onnx"):
        cut(draft, DESCRIBED, foreign, ["seen0"])
