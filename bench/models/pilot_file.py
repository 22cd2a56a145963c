"""Creates a network that steers a small car, with random weights. It has the layers of DonkeyCar's default pilot.

Five convolutions and three dense layers, with 0.8 million weights, turn a picture of 160 x 120 into two values.
"""

from __future__ import annotations

from typing import Final

import numpy as np
from ai_edge_litert import schema_py_generated as schema

from tools.tflite_builder import Builder

__all__ = ["PICTURE", "pilot_file"]

PICTURE: Final = (1, 120, 160, 3)
CONVOLUTIONS: Final = ((24, 5, 2), (32, 5, 2), (64, 5, 2), (64, 3, 1), (64, 3, 1))
"""Channels, the kernel's side, and the stride."""
DENSE: Final = (100, 50, 2)
SCALE: Final = 1 / 255
"""The scale of all quantised activations, so that the picture's values run from 0 to 1."""


def pilot_file(*, is_quantised: bool) -> bytes:
    """Return the model's file, with tensors of float32 or of int8."""
    graph = _PilotGraph(is_quantised=is_quantised)
    first = last = graph.activation("image", PICTURE)
    _, height, width, depth = PICTURE
    for channels, side, stride in CONVOLUTIONS:
        height, width = ((length - side) // stride + 1 for length in (height, width))
        options = schema.Conv2DOptionsT()
        options.padding, options.strideW, options.strideH = schema.Padding.VALID, stride, stride
        options.fusedActivationFunction = schema.ActivationFunctionType.RELU
        inputs = [last, *graph.weights((channels, side, side, depth))]
        last, depth = graph.activation(f"layer{last}", (1, height, width, channels)), channels
        graph.operator(
            schema.BuiltinOperator.CONV_2D, inputs, [last],
            options=(schema.BuiltinOptions.Conv2DOptions, options),
        )  # fmt: skip
    values = height * width * depth
    for units in DENSE:
        inputs, values = [last, *graph.weights((units, values))], units
        last = graph.activation(f"layer{last}", (1, units))
        graph.operator(
            schema.BuiltinOperator.FULLY_CONNECTED, inputs, [last],
            options=(schema.BuiltinOptions.FullyConnectedOptions, schema.FullyConnectedOptionsT()),
        )  # fmt: skip
    return graph.finish([first], [last])


class _PilotGraph(Builder):
    def __init__(self, *, is_quantised: bool) -> None:
        super().__init__()
        self._is_quantised = is_quantised
        self._random = np.random.default_rng(1)

    def activation(self, name: str, shape: tuple[int, ...]) -> int:
        if self._is_quantised:
            return self.tensor(name, shape, np.int8, quantised=(SCALE, -128))
        return self.tensor(name, shape, np.float32)

    def weights(self, shape: tuple[int, ...]) -> tuple[int, int]:
        """Add weights and a bias of zeros, scaled so that the output stays in range."""
        scale = 1 / (64 * float(np.sqrt(np.prod(shape[1:]))))
        steps, bias = self._random.integers(-127, 128, shape), np.zeros(shape[0])
        name = str(len(self.tensors))
        if self._is_quantised:
            return (
                self.tensor(f"w{name}", shape, np.int8, quantised=(scale, 0), data=steps),
                self.tensor(
                    f"b{name}", shape[:1], np.int32, quantised=(scale * SCALE, 0), data=bias
                ),
            )
        return (
            self.tensor(f"w{name}", shape, np.float32, data=steps * scale),
            self.tensor(f"b{name}", shape[:1], np.float32, data=bias),
        )
