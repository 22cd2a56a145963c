"""Small ONNX models with several inputs or outputs, as users and scikit-learn export them."""

import numpy as np
from onnx import TensorProto, helper, numpy_helper
from onnx.defs import onnx_opset_version

__all__ = [
    "IRIS_CLASSES",
    "classifier",
    "classifier_results",
    "detector",
    "door",
    "echo",
    "ordinal_encoder",
    "outlier_detector",
    "photo_classifier",
    "regressor",
    "two_inputs",
]

IRIS_CLASSES = ["setosa", "versicolor", "virginica"]
COEFFICIENTS = np.array([[0.4, 1.5, -2.1, -1.0], [0.6, -1.6, 0.5, -1.3], [-1.7, -1.5, 2.4, 2.5]])
INTERCEPTS = np.array([0.3, 1.1, -1.2])
OPSETS = [
    helper.make_opsetid("", min(17, onnx_opset_version())),
    helper.make_opsetid("ai.onnx.ml", 3),
]


def build(nodes, inputs, outputs, constants=(), opsets=OPSETS):
    """Return a file. Inputs and outputs are (name, element type, shape), or ready."""
    described = [
        [
            each if not isinstance(each, tuple) else helper.make_tensor_value_info(*each)
            for each in tensors
        ]
        for tensors in (inputs, outputs)
    ]
    initializers = [numpy_helper.from_array(np.asarray(data), name) for name, data in constants]
    graph = helper.make_graph(nodes, "tiny", *described, initializers)
    return helper.make_model(graph, opset_imports=opsets, ir_version=8).SerializeToString()


def classifier(*, text=True, maps=True):
    """Return a classifier for four values: a label, and probabilities as a list of maps or an array."""
    labels = {"classlabels_strings": IRIS_CLASSES} if text else {"classlabels_ints": [0, 1, 2]}
    element = TensorProto.STRING if text else TensorProto.INT64
    nodes = [
        helper.make_node(
            "LinearClassifier",
            ["float_input"],
            ["output_label", "probabilities"],
            domain="ai.onnx.ml",
            coefficients=COEFFICIENTS.ravel().tolist(),
            intercepts=INTERCEPTS.tolist(),
            multi_class=1,
            post_transform="SOFTMAX",
            **labels,
        )
    ]
    taken = [("float_input", TensorProto.FLOAT, [None, 4])]
    given = [("output_label", element, [None]), ("probabilities", TensorProto.FLOAT, [None, 3])]
    if maps:
        names = {"classlabels_strings": IRIS_CLASSES} if text else {"classlabels_int64s": [0, 1, 2]}
        nodes.append(
            helper.make_node(
                "ZipMap", ["probabilities"], ["output_probability"], domain="ai.onnx.ml", **names
            )
        )
        value = helper.make_tensor_type_proto(TensorProto.FLOAT, [])
        kind = helper.make_sequence_type_proto(helper.make_map_type_proto(element, value))
        given[1] = helper.make_value_info("output_probability", kind)
    return build(nodes, taken, given)


def classifier_results(rows):
    """Compute the numbers of the labels and the probabilities of `classifier`."""
    scores = np.exp(rows @ COEFFICIENTS.T + INTERCEPTS)
    return scores.argmax(1), scores / scores.sum(1, keepdims=True)


def regressor(shape):
    """Return a tree that gives 21.5 above 0.5, else 18, and says that its output has this shape."""
    tree = helper.make_node(
        "TreeEnsembleRegressor",
        ["features"],
        ["predictions"],
        domain="ai.onnx.ml",
        n_targets=1,
        nodes_treeids=[0, 0, 0],
        nodes_nodeids=[0, 1, 2],
        nodes_featureids=[0, 0, 0],
        nodes_values=[0.5, 0.0, 0.0],
        nodes_modes=["BRANCH_GT", "LEAF", "LEAF"],
        nodes_truenodeids=[1, 0, 0],
        nodes_falsenodeids=[2, 0, 0],
        target_treeids=[0, 0],
        target_nodeids=[1, 2],
        target_ids=[0, 0],
        target_weights=[21.5, 18.0],
    )
    taken = ("features", TensorProto.FLOAT, ["N", 2])
    given = ("predictions", TensorProto.FLOAT, shape)
    return build([tree], [taken], [given], opsets=[helper.make_opsetid("ai.onnx.ml", 2)])


def ordinal_encoder():
    """Return an OrdinalEncoder that knows 7 and 21.5."""
    known = {"keys_floats": [7.0, 21.5], "values_floats": [0.0, 1.0]}
    node = helper.make_node("LabelEncoder", ["x"], ["y"], domain="ai.onnx.ml", **known)
    taken, given = ("x", TensorProto.FLOAT, [None, 1]), ("y", TensorProto.FLOAT, [None, 1])
    return build([node], [taken], [given])


def outlier_detector(shape=(None, 2)):
    """Return a model like an IsolationForest: 1 or -1, and a score, both of shape (rows, 1)."""
    nodes = [
        helper.make_node("MatMul", ["X", "ones"], ["total"]),
        helper.make_node("Sub", ["limit", "total"], ["scores"]),
        helper.make_node("Sign", ["scores"], ["sign"]),
        helper.make_node("Cast", ["sign"], ["label"], to=TensorProto.INT64),
    ]
    constants = [("ones", np.ones((2, 1), np.float32)), ("limit", np.array([[10]], np.float32))]
    given = [("label", TensorProto.INT64, [None, 1]), ("scores", TensorProto.FLOAT, [None, 1])]
    return build(nodes, [("X", TensorProto.FLOAT, list(shape))], given, constants)


def door(*, zeros=0, matrix=False):
    """Return a classifier of a door's state, a room and a temperature, with encoders as scikit-learn exports them.

    `cold` gives the room's number, plus 10 if the door is open, plus the temperature. With `matrix`, both texts are in
    one input. `zeros` tells that other states count as none.
    """
    nodes = [
        helper.make_node(
            "OneHotEncoder",
            ["state"],
            ["states"],
            domain="ai.onnx.ml",
            cats_strings=["closed", "open"],
            zeros=zeros,
        ),
        helper.make_node("MatMul", ["states", "weights"], ["weighed"]),
        helper.make_node("Reshape", ["weighed", "column"], ["is_open"]),
        helper.make_node(
            "LabelEncoder",
            ["room"],
            ["number"],
            domain="ai.onnx.ml",
            keys_strings=["bath", "cellar", "hall"],
            values_floats=[0.0, 1.0, 2.0],
        ),
        helper.make_node("Sum", ["is_open", "number", "celsius"], ["cold"]),
    ]
    constants = [
        ("weights", np.float32([[0], [10]])),
        ("column", np.array([-1, 1])),
        ("room_at", np.array([0])),
        ("state_at", np.array([1])),
    ]
    taken = [(name, TensorProto.STRING, [None, 1]) for name in ("state", "room")]
    if matrix:
        taken = [("texts", TensorProto.STRING, [None, 2])]
        nodes = [
            helper.make_node(
                "ArrayFeatureExtractor", ["texts", "state_at"], ["state"], domain="ai.onnx.ml"
            ),
            helper.make_node("Gather", ["texts", "room_at"], ["room"], axis=1),
            *nodes,
        ]
    taken.append(("celsius", TensorProto.FLOAT, [None, 1]))
    return build(nodes, taken, [("cold", TensorProto.FLOAT, [None, 1])], constants)


def echo(*shape, element=TensorProto.FLOAT):
    """Return a model that gives its input `x` as `y`."""
    nodes = [helper.make_node("Identity", ["x"], ["y"])]
    return build(nodes, [("x", element, list(shape))], [("y", element, list(shape))])


def two_inputs():
    """Return a model that multiplies a picture by the int64 of a second input, in float32 and in float64."""
    nodes = [
        helper.make_node("Cast", ["factor"], ["by"], to=TensorProto.FLOAT),
        helper.make_node("Mul", ["picture", "by"], ["product"]),
        helper.make_node("Cast", ["product"], ["exact"], to=TensorProto.DOUBLE),
    ]
    taken = [("picture", TensorProto.FLOAT, [1, 2, 2]), ("factor", TensorProto.INT64, [1])]
    given = [("product", TensorProto.FLOAT, [1, 2, 2]), ("exact", TensorProto.DOUBLE, [1, 2, 2])]
    return build(nodes, taken, given)


def detector():
    """Return a model that gives the places of all values above 0.5: as many as there are, in a picture of any size."""
    nodes = [
        helper.make_node("Greater", ["picture", "limit"], ["above"]),
        helper.make_node("NonZero", ["above"], ["found"]),
        helper.make_node("Transpose", ["found"], ["places"], perm=[1, 0]),
    ]
    constants = [("limit", np.float32(0.5))]
    taken = [("picture", TensorProto.FLOAT, ["height", "width"])]
    return build(nodes, taken, [("places", TensorProto.INT64, ["count", 2])], constants)


def photo_classifier():
    """Return a model of pictures as Hugging Face exports it, with all dimensions open: how red, green and blue."""
    nodes = [
        helper.make_node("Conv", ["pixel_values", "weights"], ["colours"]),
        helper.make_node("GlobalAveragePool", ["colours"], ["means"]),
        helper.make_node("Flatten", ["means"], ["logits"]),
    ]
    constants = [("weights", np.eye(3, dtype=np.float32).reshape(3, 3, 1, 1))]
    taken = [("pixel_values", TensorProto.FLOAT, ["batch", "channels", "height", "width"])]
    return build(nodes, taken, [("logits", TensorProto.FLOAT, ["batch", 3])], constants)
