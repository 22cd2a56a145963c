"""Creates a quantised MobileNet-V2 (Sandler et al., 2018) for pictures of 224 x 224, with random weights.

It has the layers and the `uint8` tensors of the published file, and so its size and its work. It recognises nothing.
"""

from __future__ import annotations

from typing import Final

import numpy as np
from ai_edge_litert import schema_py_generated as schema

from tools.tflite_builder import Builder

__all__ = ["CLASSES", "SCALE", "SIDE", "ZERO", "MobileNetGraph", "mobilenet_v2"]

SIDE: Final = 224
CLASSES: Final = 1_001
BLOCKS: Final = (
    (1, 16, 1, 1),
    (6, 24, 2, 2),
    (6, 32, 3, 2),
    (6, 64, 4, 2),
    (6, 96, 3, 1),
    (6, 160, 3, 2),
    (6, 320, 1, 1),
)
"""The inverted residual blocks: expansion, channels, repetitions, and the stride of the first one."""
SCALE: Final = 1 / 16
ZERO: Final = 128
WEIGHT_DEVIATION: Final = 74
"""Standard deviation of a random byte."""

_OPERATOR: Final = schema.BuiltinOperator
_OPTIONS: Final = schema.BuiltinOptions


def mobilenet_v2(seed: int) -> bytes:
    """Return the model's file. Each seed gives other weights."""
    graph = MobileNetGraph(seed)
    picture, embedding = graph.features()
    last = graph.convolve(embedding, CLASSES, is_linear=True)
    shape = graph.tensor("shape", (2,), np.int32, data=np.array([1, CLASSES]))
    scores = graph.tensor("scores", (1, CLASSES), np.uint8, quantised=(SCALE, ZERO))
    graph.operator(_OPERATOR.RESHAPE, [last, shape], [scores])
    return graph.finish([picture], [scores])


class MobileNetGraph(Builder):
    """Each method adds a layer, and returns its output."""

    def __init__(self, seed: int) -> None:
        super().__init__()
        self._random = np.random.default_rng(seed)

    def features(self) -> tuple[int, int]:
        """Add the input and all layers up to the embedding, and return these two tensors."""
        picture = self.tensor("picture", (1, SIDE, SIDE, 3), np.uint8, quantised=(SCALE, ZERO))
        last = self.convolve(picture, 32, kernel=3, stride=2)
        for expansion, channels, repetitions, stride in BLOCKS:
            last = self._block(last, expansion, channels, stride)
            for _ in range(repetitions - 1):
                last = self._add(last, self._block(last, expansion, channels, 1))
        return picture, self._average(self.convolve(last, 1_280))

    def _block(self, source: int, expansion: int, channels: int, stride: int) -> int:
        wide = expansion * self.tensors[source].shape[3]
        if expansion > 1:
            source = self.convolve(source, wide)
        options = schema.DepthwiseConv2DOptionsT()
        options.strideW = options.strideH = stride
        options.depthMultiplier = 1
        options.fusedActivationFunction = schema.ActivationFunctionType.RELU6
        output = self._output(source, wide, stride)
        inputs = [source, *self._weights((1, 3, 3, wide), wide)]
        kind = _OPTIONS.DepthwiseConv2DOptions
        self.operator(_OPERATOR.DEPTHWISE_CONV_2D, inputs, [output], options=(kind, options))
        return self.convolve(output, channels, is_linear=True)

    def convolve(
        self,
        source: int,
        channels: int,
        *,
        kernel: int = 1,
        stride: int = 1,
        is_linear: bool = False,
    ) -> int:
        """Add a convolution."""
        options = schema.Conv2DOptionsT()
        options.strideW = options.strideH = stride
        if not is_linear:
            options.fusedActivationFunction = schema.ActivationFunctionType.RELU6
        output = self._output(source, channels, stride)
        shape = (channels, kernel, kernel, self.tensors[source].shape[3])
        inputs = [source, *self._weights(shape, channels)]
        self.operator(
            _OPERATOR.CONV_2D, inputs, [output], options=(_OPTIONS.Conv2DOptions, options)
        )
        return output

    def _add(self, one: int, other: int) -> int:
        output = self._output(one, self.tensors[one].shape[3], 1)
        options = _OPTIONS.AddOptions, schema.AddOptionsT()
        self.operator(_OPERATOR.ADD, [one, other], [output], options=options)
        return output

    def _average(self, source: int) -> int:
        _, side, _, channels = self.tensors[source].shape
        options = schema.Pool2DOptionsT()
        options.filterWidth = options.filterHeight = options.strideW = options.strideH = side
        output = self._output(source, channels, side)
        kind = _OPTIONS.Pool2DOptions
        self.operator(_OPERATOR.AVERAGE_POOL_2D, [source], [output], options=(kind, options))
        return output

    def _output(self, source: int, channels: int, stride: int) -> int:
        side, name = self.tensors[source].shape[1] // stride, f"layer{len(self.operators)}"
        return self.tensor(name, (1, side, side, channels), np.uint8, quantised=(SCALE, ZERO))

    def _weights(self, shape: tuple[int, ...], channels: int) -> tuple[int, int]:
        """Add weights and a bias of zeros, scaled so that the output stays in range."""
        weights = self._random.integers(1, 256, shape, np.uint8)
        scale = (1.5 * channels / weights.size) ** 0.5 / WEIGHT_DEVIATION
        number, bias = len(self.operators), np.zeros(channels)
        return (
            self.tensor(f"weights{number}", shape, np.uint8, quantised=(scale, ZERO), data=weights),
            self.tensor(
                f"bias{number}", bias.shape, np.int32, quantised=(scale * SCALE, 0), data=bias
            ),
        )
