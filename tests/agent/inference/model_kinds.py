"""Small models of the kinds that people publish, and the bare runtimes that judge their results."""

import os

import numpy as np
from ai_edge_litert import schema_py_generated as schema
from ai_edge_litert.interpreter import Interpreter
from onnx import TensorProto
from onnx.helper import make_graph, make_tensor_value_info
from onnx.helper import make_node as node

from tests.agent.engine.onnx_models import build
from tools.tflite_builder import Builder, packed, with_signature

FLOAT, OPERATOR = TensorProto.FLOAT, schema.BuiltinOperator


def converted(model):
    """Return a TFLite file with a signature, as today's converters write it."""
    return packed(with_signature(model))


def weights(*shape):
    return np.random.default_rng(shape).normal(0, 1, shape).astype(np.float32)


def linear(matrix, output="scores"):
    matrix = np.float32(matrix)
    ends = [[(name, FLOAT, [1, n])] for name, n in zip(("x", output), matrix.shape, strict=True)]
    return build([node("MatMul", ["x", "w"], [output])], *ends, [("w", matrix)])


def two_layers():
    nodes = [node("MatMul", ["x", "w"], ["h"]), node("Tanh", ["h"], ["y"])]
    return build(
        nodes, [("x", FLOAT, [None, 4])], [("y", FLOAT, [None, 20])], [("w", weights(4, 20))]
    )


def doubling(element, shape=(1, 4)):
    return build([node("Add", ["x", "x"], ["y"])], [("x", element, shape)], [("y", element, shape)])


def with_scalar():
    nodes = [node("Cast", ["sr"], ["rate"], to=FLOAT), node("Mul", ["x", "rate"], ["y"])]
    return build(
        nodes, [("x", FLOAT, [1, 4]), ("sr", TensorProto.INT64, [])], [("y", FLOAT, [1, 4])]
    )


def filtering():
    """Return a model that fails on fewer than five samples."""
    nodes = [node("Reshape", ["x", "shape"], ["mono"]), node("Conv", ["mono", "w"], ["y"])]
    constants = [("shape", [1, 1, -1]), ("w", weights(1, 1, 5))]
    return build(nodes, [("x", FLOAT, [1, "n"])], [("y", FLOAT, [1, 1, None])], constants)


def branching():
    """Return a model with a branch that only fits two samples, like Silero VAD's for another sample rate."""
    branches = {
        f"{name}_branch": make_graph([each], name, [], [make_tensor_value_info("z", FLOAT, None)])
        for name, each in (
            ("then", node("Neg", ["x"], ["z"])),
            ("else", node("MatMul", ["x", "w"], ["z"])),
        )
    }
    inputs = [("x", FLOAT, [1, "n"]), ("wide", TensorProto.BOOL, [])]
    return build(
        [node("If", ["wide"], ["y"], **branches)],
        inputs,
        [("y", FLOAT, [1, None])],
        [("w", weights(2, 2))],
    )


def joining():
    """Return a model whose first input joins behind the tensor `h`, with two outputs."""
    nodes = [
        node("MatMul", ["x", "w"], ["h"]),
        node("Add", ["h", "queues"], ["y"]),
        node("ArgMax", ["y"], ["longest"], axis=1),
    ]
    inputs = [("queues", FLOAT, [1, 3]), ("x", FLOAT, [1, 4])]
    outputs = [("y", FLOAT, [1, 3]), ("longest", TensorProto.INT64, [1, 1])]
    return build(nodes, inputs, outputs, [("w", weights(4, 3))])


def fed_back_accumulator():
    """Return a model that adds its inputs up, if its output `after` is fed back into `before`."""
    nodes = [node("Add", ["before", "x"], ["after"]), node("Identity", ["after"], ["y"])]
    ends = [[(name, FLOAT, [1, 1]) for name in end] for end in (("x", "before"), ("y", "after"))]
    return build(nodes, *ends)


def voice_detector():
    """Return a model with Silero VAD's interface. Its output is the sum of all samples so far, times the rate."""
    nodes = [
        node("ReduceSum", ["input"], ["sum"]),
        node("Add", ["state", "sum"], ["stateN"]),
        node("ReduceMax", ["stateN"], ["total"]),
        node("Cast", ["sr"], ["rate"], to=FLOAT),
        node("Mul", ["total", "rate"], ["output"]),
    ]
    inputs = [
        ("input", FLOAT, [None, None]),
        ("state", FLOAT, [2, None]),
        ("sr", TensorProto.INT64, []),
    ]
    return build(nodes, inputs, [("output", FLOAT, [1, 1]), ("stateN", FLOAT, [None, None])])


def colour_means(shape, axes):
    nodes = [node("ReduceMean", ["input"], ["scores"], axes=axes, keepdims=0)]
    return build(nodes, [("input", FLOAT, shape)], [("scores", FLOAT, [1, None])])


def tflite_colour_means():
    graph, form = Builder(), {"dtype": np.uint8, "quantised": (1 / 128, 128)}
    x, y = graph.tensor("input", (1, 8, 8, 3), **form), graph.tensor("scores", (1, 3), **form)
    axes = graph.tensor("axes", (2,), np.int32, data=np.array([1, 2]))
    graph.operator(OPERATOR.MEAN, [x, axes], [y])
    return converted(graph.model([x], [y]))


def tflite_colour_softmax():
    """Return a classifier whose three classes are the colours."""
    graph, options = Builder(), schema.SoftmaxOptionsT()
    x = graph.tensor("input", (1, 8, 8, 3), np.float32)
    means, y = (graph.tensor(name, (1, 3), np.float32) for name in ("means", "scores"))
    axes = graph.tensor("axes", (2,), np.int32, data=np.array([1, 2]))
    options.beta = 10.0
    graph.operator(OPERATOR.MEAN, [x, axes], [means])
    graph.operator(
        OPERATOR.SOFTMAX, [means], [y], options=(schema.BuiltinOptions.SoftmaxOptions, options)
    )
    return converted(graph.model([x], [y]))


def tflite_quadrupling(dtype, quantised=None, *, is_open=False):
    graph = Builder()
    x, h, y = (
        graph.tensor(name, (1, 1 if is_open else 4), dtype, quantised=quantised) for name in "xhy"
    )
    for tensor in graph.tensors if is_open else ():
        tensor.shapeSignature = [-1, -1]
    graph.operator(OPERATOR.ADD, [x, x], [h])
    graph.operator(OPERATOR.ADD, [h, h], [y])
    return converted(graph.model([x], [y]))


def tflite_dense():
    """Return a classifier as Keras writes it, which leaves the size of a batch open."""
    graph = Builder()
    x, y = (graph.tensor(name, (1, 4), np.float32) for name in "xy")
    for tensor in graph.tensors:
        tensor.shapeSignature = [-1, 4]
    rows = graph.tensor("rows", (4, 4), np.float32, data=weights(4, 4))
    graph.operator(OPERATOR.FULLY_CONNECTED, [x, rows, -1], [y])
    return converted(graph.model([x], [y]))


def tflite_sigmoid_16():
    """Return a model of TFLite's 16x8 scheme, whose input and output have different scales."""
    graph = Builder()
    x = graph.tensor("x", (1, 4), np.int16, quantised=(1 / 4096, 0))
    y = graph.tensor("y", (1, 4), np.int16, quantised=(1 / 32768, 0))
    graph.operator(OPERATOR.LOGISTIC, [x], [y])
    return converted(graph.model([x], [y]))


def tflite_flex():
    graph = Builder()
    x, y = (graph.tensor(name, (1, 4), np.float32) for name in "xy")
    graph.operator(OPERATOR.CUSTOM, [x], [y], custom="FlexErf")
    return converted(graph.model([x], [y]))


def tflite_joining():
    graph = Builder()
    x, queues, h, y, z = (
        graph.tensor(name, (1, 3), np.float32) for name in ("x", "queues", *"hyz")
    )
    graph.operator(OPERATOR.TANH, [x], [h])
    graph.operator(OPERATOR.ADD, [h, queues], [y])
    graph.operator(OPERATOR.MUL, [h, queues], [z])
    return converted(graph.model([x, queues], [y, z]))


def lstm(steps=4):
    """Return a model with TFLite's fused LSTM, whose state lies in variable tensors."""
    graph = Builder()

    def gates(name, *shape):
        return [
            graph.tensor(f"{name}{at}", shape, np.float32, data=each)
            for at, each in enumerate(weights(4, *shape))
        ]

    x, h, y = (
        graph.tensor(name, (1, steps, n), np.float32)
        for name, n in zip("xhy", (2, 3, 3), strict=True)
    )
    states = [graph.tensor(name, (1, 3), np.float32) for name in ("hidden", "cell")]
    for index in states:
        graph.tensors[index].isVariable = True
    options = schema.UnidirectionalSequenceLSTMOptionsT()
    options.fusedActivationFunction = schema.ActivationFunctionType.TANH
    inputs = [
        x,
        *gates("w", 3, 2),
        *gates("r", 3, 3),
        *[-1] * 3,
        *gates("b", 3),
        -1,
        -1,
        *states,
        *[-1] * 4,
    ]
    kind = schema.BuiltinOptions.UnidirectionalSequenceLSTMOptions
    graph.operator(OPERATOR.UNIDIRECTIONAL_SEQUENCE_LSTM, inputs, [h], options=(kind, options))
    graph.operator(OPERATOR.TANH, [h], [y])
    return converted(graph.model([x], [y]))


def accumulator():
    """Return a model that adds its inputs up in a resource variable, as microWakeWord keeps its state."""
    graph = Builder()
    x, before, y, handle = (
        graph.tensor(name, (1, 1), np.float32) for name in ("x", "before", "y", "handle")
    )
    graph.tensors[handle].type, graph.tensors[handle].shape = schema.TensorType.RESOURCE, []
    zero = graph.tensor("zero", (1, 1), np.float32, data=np.zeros((1, 1)))
    variable, once = schema.VarHandleOptionsT(), schema.CallOnceOptionsT()
    variable.sharedName, once.initSubgraphIndex = "total", 1
    graph.operator(
        OPERATOR.CALL_ONCE, [], [], options=(schema.BuiltinOptions.CallOnceOptions, once)
    )
    graph.operator(
        OPERATOR.VAR_HANDLE,
        [],
        [handle],
        options=(schema.BuiltinOptions.VarHandleOptions, variable),
    )
    graph.operator(OPERATOR.READ_VARIABLE, [handle], [before])
    graph.operator(OPERATOR.ADD, [before, x], [y])
    graph.operator(OPERATOR.ASSIGN_VARIABLE, [handle, y], [])
    graph.operator(OPERATOR.ASSIGN_VARIABLE, [handle, zero], [])
    start = schema.SubGraphT()
    start.tensors, start.inputs, start.outputs = graph.tensors, [], []
    start.operators = [graph.operators[1], graph.operators.pop()]
    model = graph.model([x], [y])
    model.subgraphs.append(start)
    return converted(model)


def bare(model):
    """Return a function that runs a model in one instance of its runtime, and gives real numbers by name."""
    if model[4:8] != b"TFL3":
        os.environ["ORT_DISABLE_TELEMETRY"] = "1"
        import onnxruntime  # noqa: PLC0415 - its telemetry must be off first

        session = onnxruntime.InferenceSession(model)
        names = [each.name for each in session.get_outputs()]
        return lambda inputs: dict(zip(names, session.run(names, inputs), strict=True))
    runner = Interpreter(model_content=model).get_signature_runner()

    def run(inputs):
        outputs, details = runner(**inputs), runner.get_output_details()
        return {name: real(each, details[name]["quantization"]) for name, each in outputs.items()}

    return run


def real(array, quantised):
    scale, zero_point = quantised
    return (np.float32(array) - zero_point) * scale if scale else array
