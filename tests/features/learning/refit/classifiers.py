"""Pictures of four classes, a teacher that knows them, and students that often confuse them, in many file layouts."""

import numpy as np
from ai_edge_litert import schema_py_generated as schema
from onnx import TensorProto, helper, numpy_helper

from flockmq.features.learning.refit.limits import CHANGE_VALUES_MAX
from flockmq.models.packing.builder import VersionDescription, pack
from flockmq_agent.engine.model_options import Classes, ModelOptions
from flockmq_agent.models.manifest import RolloutPolicy
from flockmq_agent.models.packages.package import read_package, write_package
from tests.agent.engine.onnx_models import build
from tools.tflite_builder import Builder, packed, with_signature

NAMES = ("cat", "dog, puppy", "fox", "owl")
SHAPE = (1, 16, 16, 3)
FEATURES = 32
COPIES = CHANGE_VALUES_MAX // len(NAMES) // FEATURES
"""Copies of the features that make a change as large as it may be."""
LOGIT_MAX, LIFT = 6, 7
"""The students that saturate have logits up to the first number, and biases that are higher by the second."""
MODEL_OPTIONS = ModelOptions(classes=Classes.of(0, NAMES), pixels=((128.0,), (128.0,)))
OP = schema.BuiltinOperator

_random = np.random.default_rng(1)
PATTERNS = _random.normal(size=(len(NAMES), 4, 4, 3))
HIDDEN = _random.normal(size=(FEATURES, np.prod(SHAPE))).astype(np.float32) / 10


def pictures(count, seed=1, classes=None):
    """Return RGB pictures, and the class of each."""
    random = np.random.default_rng(seed)
    shown = random.choice(classes or len(NAMES), count)
    blocks = 128 + 25 * PATTERNS[shown] + 20 * random.normal(size=(count, 4, 4, 3))
    return blocks.clip(0, 255).astype(np.uint8).repeat(4, 1).repeat(4, 2), shown


def input_of(picture):
    return ((picture - 128.0) / 128).astype(np.float32).reshape(SHAPE)


def features_of(some):
    return np.maximum((some.reshape(len(some), -1) - 128.0) / 128 @ HIDDEN.T, 0)


def _student():
    """Return a last layer that was fitted by least squares, and then spoilt."""
    some, shown = pictures(400, seed=0)
    rows = np.c_[features_of(some), np.ones(len(some))]
    fitted = np.linalg.lstsq(rows, 4 * np.eye(len(NAMES))[shown] - 1, rcond=None)[0].T
    return (fitted + 0.7 * _random.normal(size=fitted.shape)).astype(np.float32)


LAYER = _student()
"""The students' weights, with the bias as the last column."""
WEIGHTS, BIAS = LAYER[:, :-1].copy(), LAYER[:, -1].copy()


def accuracy(backend):
    """Return the share of unseen pictures that a loaded model gets right."""
    some, shown = pictures(300, seed=999)
    return np.mean([backend.invoke(input_of(each)).argmax() for each in some] == shown)


def tflite(
    dtype="float32",
    *,
    per_channel=False,
    conv=False,
    bias="own",
    end=OP.SOFTMAX,
    relu=False,
    signed=True,
    saturates=False,
):
    """Return a student.

    Args:
        dtype: That of the weights. `float16` and `hybrid` (int8) have float32 activations.
        per_channel: Whether each class has a scale.
        conv: Whether the last layer is a CONV_2D.
        bias: `own`, `added` by another operator, or None.
        end: The operator behind the last layer, or None.
        relu: Whether the last layer has an activation function.
        signed: Whether the file has a signature, as those since 2021 do.
        saturates: Whether integer logits end at `LOGIT_MAX`, instead of far above all that occur.
    """
    made = Builder()
    is_integer = dtype in {"int8", "uint8"}
    middle = 128 if dtype == "uint8" else 0

    def activation(name, shape, scale, zero=0):
        if not is_integer:
            return made.tensor(name, shape, np.float32)
        return made.tensor(name, shape, dtype, quantised=(scale, middle + zero))

    def integers(name, real, kind, scales, zero=0):
        steps = np.rint(real.T / scales).T + zero
        index = made.tensor(name, real.shape, kind, quantised=(1.0, zero), data=steps)
        quantisation = made.tensors[index].quantization
        quantisation.scale, quantisation.zeroPoint = list(scales), [zero] * len(scales)
        return index

    def linear(name, taken, taken_scale, weights, biases, given, *, is_last):
        is_conv = conv and is_last
        largest = (
            np.abs(weights).max(axis=1) if per_channel and is_last else [np.abs(weights).max()]
        )
        scales = np.float32(largest) / 127
        weights = weights[:, None, None] if is_conv else weights
        if is_integer or (dtype == "hybrid" and is_last):
            w = integers(f"{name}/w", weights, dtype if is_integer else np.int8, scales, middle)
        elif dtype == "float16":
            half = made.tensor(
                f"{name}/half", weights.shape, np.int8, data=np.float16(weights).view(np.int8)
            )
            made.tensors[half].type = schema.TensorType.FLOAT16
            w = made.tensor(f"{name}/w", weights.shape, np.float32)
            made.operator(OP.DEQUANTIZE, [half], [w], version=3)
        else:
            w = made.tensor(f"{name}/w", weights.shape, np.float32, data=weights)
        if biases is None:
            b = -1
        elif is_integer:
            b = integers(f"{name}/b", biases, np.int32, scales * np.float32(taken_scale))
        else:
            b = made.tensor(f"{name}/b", biases.shape, np.float32, data=biases)
        kind = "Conv2DOptions" if is_conv else "FullyConnectedOptions"
        options = getattr(schema, f"{kind}T")()
        options.strideW = options.strideH = 1
        options.fusedActivationFunction = int(relu or not is_last)
        made.operator(
            OP.CONV_2D if is_conv else OP.FULLY_CONNECTED, [taken, w, b], [given],
            options=(getattr(schema.BuiltinOptions, kind), options),
        )  # fmt: skip

    def reshape(taken, shape, *quantisation):
        given = activation(f"reshaped{len(shape)}", shape, *quantisation)
        wanted = made.tensor(f"shape{len(shape)}", (len(shape),), np.int32, data=np.array(shape))
        made.operator(OP.RESHAPE, [taken, wanted], [given])
        return given

    image = activation("image", SHAPE, 1 / 128)
    last = activation("features", (1, FEATURES), 1 / 64, -128)
    linear("hidden", image, 1 / 128, HIDDEN, np.zeros(FEATURES), last, is_last=False)
    last = reshape(last, (1, 1, 1, FEATURES), 1 / 64, -128) if conv else last
    zero = 127 - 6 * LOGIT_MAX if saturates else 0
    logits = activation("logits", (1, 1, 1, 4) if conv else (1, 4), 1 / 6, zero)
    biases = BIAS + LIFT * saturates if bias == "own" else None
    linear("last", last, 1 / 64, WEIGHTS, biases, logits, is_last=True)
    last = reshape(logits, (1, 4), 1 / 6, zero) if conv else logits
    if bias == "added":
        constant = made.tensor("added", (4,), np.float32, data=BIAS)
        logits, last = last, made.tensor("sum", (1, 4), np.float32)
        options = schema.BuiltinOptions.AddOptions, schema.AddOptionsT()
        made.operator(OP.ADD, [constant, logits], [last], options=options)
    if end is not None:
        logits, last = last, activation("scores", (1, 4), 1 / 256, -128)
        options = schema.BuiltinOptions.SoftmaxOptions, schema.SoftmaxOptionsT()
        options[1].beta = 1.0
        made.operator(end, [logits], [last], options=options if end == OP.SOFTMAX else None)
    model = made.model([image], [last])
    return packed(with_signature(model) if signed else model)


def onnx(layout="gemm", end="Softmax", weights=WEIGHTS):
    """Return a student whose last layer is written as various exporters do it."""
    node = helper.make_node
    constants = {"hidden": HIDDEN.T.copy(), "w": weights, "b": BIAS}
    last = [node("Gemm", ["features", "w", "b"], ["logits"], transB=1, alpha=1.0)]
    if layout == "matmul":
        constants |= {"w": weights.T.copy(), "b": BIAS[None]}
        last = [node("MatMul", ["features", "w"], ["raw"]), node("Add", ["raw", "b"], ["logits"])]
    elif layout == "no bias":
        del constants["b"]
        last = [node("Gemm", ["features", "w"], ["logits"], transB=1)]
    elif layout == "constant":
        del constants["w"], constants["b"]
        listed = helper.make_tensor("listed", TensorProto.FLOAT, [4], BIAS.tolist())
        last.insert(0, node("Constant", [], ["w"], value=numpy_helper.from_array(weights)))
        last.insert(0, node("Constant", [], ["b"], value=listed))
    elif layout == "conv":
        constants |= {"w": weights[:, :, None, None], "square": np.array([1, FEATURES, 1, 1])}
        last = [
            node("Reshape", ["features", "square"], ["pooled"]),
            node("Conv", ["pooled", "w", "b"], ["map"]),
            node("Flatten", ["map"], ["logits"]),
        ]
    elif layout == "wide":
        constants |= {"w": np.tile(weights, COPIES) / COPIES, "copies": np.array([1, COPIES])}
        last = [
            node("Tile", ["features", "copies"], ["tiled"]),
            node("Gemm", ["tiled", "w", "b"], ["logits"], transB=1),
        ]
    elif layout == "qdq":
        scales = np.abs(constants.pop("w")).max(axis=1) / np.float32(127)
        constants |= {"w8": np.rint(weights / scales[:, None]).astype(np.int8), "scales": scales}
        zeros = helper.make_tensor("zeros", TensorProto.INT8, [4], [0] * 4)
        last.insert(0, node("DequantizeLinear", ["w8", "scales", "zeros"], ["w"], axis=0))
        last.insert(0, node("Constant", [], ["zeros"], value=zeros))
    elif layout == "saturates":
        constants |= {"b": BIAS + LIFT, "step": np.float32(1 / 6)}
        zero = helper.make_tensor("zero", TensorProto.UINT8, [], [255 - 6 * LOGIT_MAX])
        last = [
            node("Constant", [], ["zero"], value=zero),
            node("Gemm", ["features", "w", "b"], ["raw"], transB=1),
            node("QuantizeLinear", ["raw", "step", "zero"], ["integers"]),
            node("DequantizeLinear", ["integers", "step", "zero"], ["logits"]),
        ]
    nodes = [
        node("Flatten", ["image"], ["pixels"]),
        node("MatMul", ["pixels", "hidden"], ["sums"]),
        node("Relu", ["sums"], ["features"]),
        *last,
        node(end, ["logits"], ["scores"]),
    ]
    return _onnx_file(nodes, constants)


FILES = {
    "float": tflite,
    "float without a signature": lambda: tflite(signed=False),
    "float16": lambda: tflite("float16"),
    "float conv with logits": lambda: tflite(conv=True, end=None),
    "float with ADD": lambda: tflite(bias="added"),
    "float without bias": lambda: tflite(bias=None),
    "hybrid": lambda: tflite("hybrid"),
    "uint8": lambda: tflite("uint8"),
    "uint8 conv": lambda: tflite("uint8", conv=True),
    "int8": lambda: tflite("int8"),
    "int8 per channel": lambda: tflite("int8", per_channel=True),
    "int8 conv per channel": lambda: tflite("int8", per_channel=True, conv=True),
    **{
        f"onnx {layout}": lambda layout=layout: onnx(layout)
        for layout in ("gemm", "matmul", "no bias", "constant", "conv", "qdq")
    },
    "onnx with logits": lambda: onnx(end="Identity"),
    "onnx with LogSoftmax": lambda: onnx(end="LogSoftmax"),
}
"""Makes a student in each kind of file."""
SATURATING_FILES = {
    "int8": lambda: tflite("int8", per_channel=True, saturates=True),
    "uint8 conv": lambda: tflite("uint8", conv=True, saturates=True),
    "int8 with logits": lambda: tflite("int8", end=None, saturates=True),
    "onnx": lambda: onnx("saturates"),
}


def teacher():
    """Return a model that names the nearest pattern."""
    patterns = PATTERNS.repeat(4, 1).repeat(4, 2).reshape(len(NAMES), -1) * 25 / 128
    nodes = [
        helper.make_node("Flatten", ["image"], ["pixels"]),
        helper.make_node("Gemm", ["pixels", "w", "b"], ["logits"], transB=1),
        helper.make_node("Softmax", ["logits"], ["scores"]),
    ]
    constants = {"w": np.float32(patterns), "b": np.float32(-np.square(patterns).sum(axis=1) / 2)}
    return _onnx_file(nodes, constants)


def _onnx_file(nodes, constants):
    ends = [("image", TensorProto.FLOAT, SHAPE)], [("scores", TensorProto.FLOAT, [1, 4])]
    return build(nodes, *ends, constants.items())


def package(folder, *files, name="small", version="1", options=MODEL_OPTIONS, cases=()):
    """Write a package below a folder, and return it."""
    described = VersionDescription(
        name, version, "animals", RolloutPolicy(), -1, 1, 1, None, cases, options
    )
    write_package(folder / f"{name}-{version}", *pack(described, [(name, each) for each in files]))
    return read_package(folder / f"{name}-{version}")
