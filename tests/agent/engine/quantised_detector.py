"""Builds a small quantised convolutional detector with random weights, which ends like MobileNet-SSD.

x86 and arm64 round its layers differently, which changes the order of its detections. `make arm64` runs this module
with the path of the file to write.
"""

import sys
from pathlib import Path

import numpy as np
from ai_edge_litert import schema_py_generated as schema

from tests.agent.engine.make_tiny_models import post_process
from tools.tflite_builder import Builder

SIDE = 64
CELLS = 8
CLASSES = 90
SCALE = 1 / 16
ZERO = 128
WEIGHT_DEVIATION = 74
"""Standard deviation of a random byte."""


class _Graph(Builder):
    """A model of convolutions with random weights."""

    def __init__(self, seed: int) -> None:
        super().__init__()
        self._random = np.random.default_rng(seed)

    def convolve(
        self,
        source: int,
        channels: int,
        *,
        kernel: int = 1,
        stride: int = 1,
        is_linear: bool = False,
    ) -> int:
        """Add a convolution, and return its output."""
        options = schema.Conv2DOptionsT()
        options.strideW = options.strideH = stride
        if not is_linear:
            options.fusedActivationFunction = schema.ActivationFunctionType.RELU6
        output = self._output(source, channels, stride)
        shape = (channels, kernel, kernel, self.tensors[source].shape[3])
        inputs = [source, *self._weights(shape, channels)]
        self.operator(
            schema.BuiltinOperator.CONV_2D,
            inputs,
            [output],
            options=(schema.BuiltinOptions.Conv2DOptions, options),
        )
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


def quantised_detector() -> bytes:
    """Return the model's file."""
    graph = _Graph(seed=1)
    picture = last = graph.tensor("picture", (1, SIDE, SIDE, 3), np.uint8, quantised=(SCALE, ZERO))
    while graph.tensors[last].shape[1] > CELLS:
        last = graph.convolve(last, 16, kernel=3, stride=2)
        for _ in range(3):
            last = graph.convolve(last, 16, kernel=3)
    last = graph.convolve(last, CLASSES + 1, is_linear=True)
    shape = (1, CELLS**2, CLASSES + 1)
    target = graph.tensor("target", (3,), np.int32, data=np.array(shape))
    logits = graph.tensor("logits", shape, np.uint8, quantised=(SCALE, ZERO))
    graph.operator(schema.BuiltinOperator.RESHAPE, [last, target], [logits])
    scores = graph.tensor("scores", shape, np.uint8, quantised=(1 / 256, 0))
    graph.operator(schema.BuiltinOperator.LOGISTIC, [logits], [scores])
    return graph.finish([picture], post_process(graph, scores))


if __name__ == "__main__":
    Path(sys.argv[1]).write_bytes(quantised_detector())
