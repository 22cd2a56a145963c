import numpy as np
import pytest
from onnx import TensorProto, helper

from flockmq.features.learning.refit.classifier import open_layer
from flockmq.features.learning.refit.next_version import check_layers
from flockmq.models.packing.builder import load
from flockmq_agent.contract.errors import ModelUnusable
from flockmq_agent.engine.model_kinds import kind_of
from flockmq_agent.engine.model_options import AS_DECLARED
from tests.agent.engine.onnx_models import build
from tests.features.learning.refit.classifiers import (
    FEATURES,
    FILES,
    LAYER,
    MODEL_OPTIONS,
    OP,
    WEIGHTS,
    features_of,
    input_of,
    onnx,
    package,
    pictures,
    tflite,
)
from tests.support.paths import ROOT


def opened(data):
    return open_layer(data, kind_of(data), MODEL_OPTIONS)


def probabilities(logits):
    return np.exp(logits) / np.exp(logits).sum(axis=-1, keepdims=True)


@pytest.mark.parametrize("name", FILES)
def test_runtime_computes_the_changed_layer_on_the_exposed_features(name):
    data, (some, _) = FILES[name](), pictures(20)
    layer = opened(data)
    exposed = load(layer.features_model, name, kind_of(data))
    seen = [exposed.run([input_of(each)])[layer.features_output].ravel() for each in some]
    np.testing.assert_allclose(seen, features_of(some), atol=0.06)
    change = np.random.default_rng(2).normal(size=LAYER.shape) / 2

    layer.add(np.arange(4), change)

    assert len(layer.data) == len(data)
    wanted = LAYER + change
    logits = seen @ wanted[:, :-1].T + (0 if "bias" in name else wanted[:, -1])
    changed = load(bytes(layer.data), name, kind_of(data))
    scores = np.array([changed.invoke(input_of(each)).ravel() for each in some])
    scores = scores if layer.gives_probabilities else probabilities(scores)
    np.testing.assert_allclose(scores, probabilities(logits), atol=0.06)


@pytest.mark.parametrize("name", ["float", "uint8", "int8 per channel", "onnx matmul", "onnx qdq"])
def test_other_classes_keep_their_weights(name):
    layer = opened(FILES[name]())
    before = layer.matrix()

    layer.add(np.array([2]), np.full((1, FEATURES + 1), 9.0))

    after = opened(bytes(layer.data)).matrix()
    assert np.array_equal(after[[0, 1, 3]], before[[0, 1, 3]])
    if name == "uint8":  # the scale belongs to the other classes too
        np.testing.assert_allclose(after[2, :-1], np.abs(WEIGHTS).max(), rtol=1e-3)
    else:
        np.testing.assert_allclose(after[2], before[2] + 9, atol=0.1)


def saturating(scale, zero=(), element=TensorProto.FLOAT, **attributes):
    """Return an ONNX file whose two logits are its input and the negative, quantised with a scale and a zero point."""
    node, names = helper.make_node, ["scale", *(each.name for each in zero)]
    nodes = [
        *(node("Constant", [], [each.name], value=each) for each in (scale, *zero)),
        node("MatMul", ["x", "w"], ["raw"]),
        node("Cast", ["raw"], ["cast"], to=element),
        node("QuantizeLinear", ["cast", *names], ["integers"], **attributes),
        node("DequantizeLinear", ["integers", *names], ["rounded"]),
        node("Cast", ["rounded"], ["logits"], to=TensorProto.FLOAT),
    ]
    ends = [("x", TensorProto.FLOAT, [1, 1])], [("logits", TensorProto.FLOAT, [1, 2])]
    return build(nodes, *ends, [("w", np.float32([[1, -1]]))], [helper.make_opsetid("", 21)])


SCALE = helper.make_tensor("scale", TensorProto.FLOAT, [], [0.25])
HALF_SCALE = helper.make_tensor("scale", TensorProto.FLOAT16, [], [0.25])


@pytest.mark.parametrize(
    "file",
    [
        lambda: saturating(SCALE),
        lambda: saturating(SCALE, output_dtype=TensorProto.INT16),
        lambda: saturating(SCALE, [helper.make_tensor("zero", TensorProto.INT8, [], [-30])]),
        lambda: saturating(SCALE, [helper.make_tensor("zero", TensorProto.UINT16, [], [60_000])]),
        lambda: saturating(HALF_SCALE, element=TensorProto.FLOAT16),
    ],
)
def test_ceiling_is_the_largest_logit_that_the_runtime_gives(file):
    data = file()

    logits = load(data, "it", kind_of(data)).invoke(np.float32([[30_000]]))

    assert opened(data).logit_max == logits.max() < 30_000


def test_scale_that_cannot_be_read_does_not_prevent_a_refit():
    values = np.float32([0.25, 0.5])
    scale = helper.make_tensor("scale", TensorProto.FLOAT, [2], values.tolist())
    packed = b"\x22\x08" + values.tobytes()
    # The same field of the same length, as two entries instead of one list.
    data = saturating(scale).replace(packed, b"".join(b"\x25" + each.tobytes() for each in values))
    load(data, "it", kind_of(data))

    assert opened(data).logit_max == np.inf


@pytest.mark.parametrize(
    ("files", "reason"),
    [
        (lambda: [tflite(end=OP.LOGISTIC)], "it ends in LOGISTIC"),
        (lambda: [tflite(relu=True)], "has an activation function"),
        (lambda: [onnx(end="Sigmoid")], "it ends in Sigmoid"),
        (lambda: [onnx(), tflite(bias=None)], "files differ in their last layers"),
    ],
)
def test_file_without_a_last_linear_layer_is_refused(tmp_path, files, reason):
    with pytest.raises(ModelUnusable, match=f"small cannot be refitted, because .*{reason}"):
        check_layers(package(tmp_path, *files()))


@pytest.mark.parametrize(
    ("name", "reason"),
    [
        ("detector", "it ends in"),
        ("passes_through", "it ends in its input"),
        ("sum_of_two", "it ends in ADD"),
        ("dense", "neither a softmax nor class names"),
    ],
)
def test_model_that_is_no_classifier_is_refused(tmp_path, name, reason):
    data = (ROOT / f"tests/data/models/{name}.tflite").read_bytes()
    with pytest.raises(ModelUnusable, match=reason):
        check_layers(package(tmp_path, data, options=AS_DECLARED))
