"""Writes the network as an int8 `.tflite`, without TensorFlow.

`tools/tflite_builder.py` puts the float model together. `ai-edge-quantizer` then makes weights and
activations int8 (weights per output channel), with ranges measured on real windows. Input and
output are int8 with one scale each. The same weights and windows give the same bytes.

Operators: RESHAPE 1, CONV_2D 2 to 3. All of them are known to tflite-runtime 2.14.
"""

import warnings
from pathlib import Path

import numpy as np
import numpy.typing as npt
from ai_edge_litert import schema_py_generated as schema
from ai_edge_litert.interpreter import Interpreter
from ai_edge_quantizer import quantizer, recipe

from flockmq.features.junctions.features import APPROACHES, HISTORY_S
from tools.forecaster.network import Layer
from tools.tflite_builder import Builder, packed

SIGNATURE = "serving_default"


class _Graph(Builder):
    """A chain of operators in float32."""

    def reshape(self, source: int, shape: tuple[int, ...], name: str) -> int:
        """Add a RESHAPE; return its output."""
        options = schema.ReshapeOptionsT()
        options.newShape = list(shape)
        wanted = self.tensor(f"{name}/shape", (len(shape),), np.int32, data=np.array(shape))
        output = self.tensor(name, shape, np.float32)
        code, kind = schema.BuiltinOperator.RESHAPE, schema.BuiltinOptions.ReshapeOptions
        self.operator(code, [source, wanted], [output], options=(kind, options))
        return output

    def convolve(self, source: int, layer: Layer, name: str) -> int:
        """Add a CONV_2D with its ReLU; return its output."""
        options = schema.Conv2DOptionsT()
        options.padding = schema.Padding.VALID
        options.strideH = options.strideW = 1
        options.dilationHFactor = options.dilationWFactor = layer.dilation
        options.fusedActivationFunction = schema.ActivationFunctionType.RELU
        out, height, _, _ = layer.weights.shape
        _, before_s, width, _ = self.tensors[source].shape
        after_s = before_s - (height - 1) * layer.dilation
        weights = self.tensor(
            f"{name}/weights", layer.weights.shape, np.float32, data=layer.weights
        )
        bias = self.tensor(f"{name}/bias", (out,), np.float32, data=layer.bias)
        output = self.tensor(name, (1, after_s, width, out), np.float32)
        code, kind = schema.BuiltinOperator.CONV_2D, schema.BuiltinOptions.Conv2DOptions
        # The lowest version that has int8 and dilation; older runtimes refuse higher ones.
        self.operator(code, [source, weights, bias], [output], version=3, options=(kind, options))
        return output


def build_float(layers: list[Layer]) -> bytes:
    """Return the float32 model: (1, HISTORY_S, 1, channels) to (1, 4)."""
    graph = _Graph()
    block_channels = layers[0].weights.shape[3]
    shape = (1, HISTORY_S, 1, APPROACHES * block_channels)
    source = graph.tensor("history", shape, np.float32)
    here = graph.reshape(source, (1, HISTORY_S, APPROACHES, block_channels), "blocks")
    for number, layer in enumerate(layers):
        here = graph.convolve(here, layer, f"layer{number}")
    output = graph.reshape(here, (1, APPROACHES), "standing")
    model = graph.model([source], [output], "flockmq forecaster")
    model.signatureDefs = [_signature(source, output)]
    return packed(model)


def build_int8(layers: list[Layer], windows: npt.NDArray[np.float32], work: Path) -> bytes:
    """Return the int8 model.

    Args:
        layers: The layers of the trained network.
        windows: Calibration data, shape (n, HISTORY_S, channels), float32.
        work: Folder for the float model.
    """
    path = work / "float.tflite"
    model = build_float(layers)
    path.write_bytes(model)
    maker = quantizer.Quantizer(str(path), recipe.static_wi8_ai8())
    ranges = maker.calibrate({SIGNATURE: [{"history": windows[:1, :, np.newaxis, :]}]})
    # The quantiser's own ranges are moving averages, which cut the rare long queues off.
    for name, (low, high) in _extremes(model, windows).items():
        for key, value in (("min", low), ("max", high)):
            ranges[name][key] = np.full_like(ranges[name][key], value)
    return bytes(maker.quantize(ranges).quantized_model)


def _extremes(model: bytes, windows: npt.NDArray[np.float32]) -> dict[str, tuple[float, float]]:
    """Return the lowest and highest value of each activation of the float model."""
    with warnings.catch_warnings():
        warnings.simplefilter(
            "ignore", UserWarning
        )  # it warns that keeping all tensors costs memory
        interpreter = Interpreter(model_content=model, experimental_preserve_all_tensors=True)
    interpreter.allocate_tensors()
    details = interpreter.get_tensor_details()
    kept = {d["index"]: d["name"] for d in details if "/" not in d["name"] and d["name"]}
    found = dict.fromkeys(kept.values(), (0.0, 0.0))
    source = interpreter.get_input_details()[0]["index"]
    for window in windows:
        interpreter.set_tensor(source, window[np.newaxis, :, np.newaxis, :])
        interpreter.invoke()
        for index, name in kept.items():
            value = interpreter.get_tensor(index)
            low, high = found[name]
            found[name] = (min(low, float(value.min())), max(high, float(value.max())))
    return found


def _signature(source: int, output: int) -> schema.SignatureDefT:
    signature = schema.SignatureDefT()
    signature.signatureKey = SIGNATURE
    signature.subgraphIndex = 0
    signature.inputs, signature.outputs = [], []
    pairs = ((signature.inputs, "history", source), (signature.outputs, "standing", output))
    for held, name, index in pairs:
        tensor = schema.TensorMapT()
        tensor.name, tensor.tensorIndex = name, index
        held.append(tensor)
    return signature
