"""Creates an int8 convolutional network of 4 MB, as large as MobileNetV2 and half as fast, reproducibly.

Five convolutions halve an image of 224 x 224, and one dense layer follows: 4.1 million weights. The weights are
random, so the network recognises nothing; only its run time and size matter. `seed` gives another version of the same
shape. `moved` gives one in which a layer was trained further: its weights have moved by a normal distribution of this
many quantisation steps.

Needs the schema classes of `ai-edge-litert`.
"""

from __future__ import annotations

from typing import Final, NamedTuple

import numpy as np
from ai_edge_litert import schema_py_generated as schema

from tools.tflite_builder import Builder

__all__ = ["DENSE", "IMAGE", "LARGEST", "Moved", "convolutions", "dense"]

IMAGE: Final = (1, 224, 224, 3)
CHANNELS: Final = (32, 64, 128, 256, 512)
CLASSES: Final = 100
LARGEST: Final = "layer4"
"""The largest convolution: 29 % of the weights, where the largest layer of MobileNetV2 has 32 %."""
DENSE: Final = "classes"
"""The dense layer: 61 % of the weights."""
VERSION: Final = 4
"""The operator version that supports int8."""
SCALE: Final = 1 / 16
"""Scale of all activations. Values of an image are 0 to 1; the output does not matter."""


class Moved(NamedTuple):
    """The simulated fine-tuning of one layer."""

    layer: str
    steps: float
    """Standard deviation of the change of its weights, in quantisation steps."""


def convolutions(seed: int, moved: Moved | None = None) -> bytes:
    """Return the file of the network: int8 of IMAGE in, int8 of CLASSES out."""
    random, graph = np.random.default_rng(seed), Builder()
    side, depth = IMAGE[1], IMAGE[3]
    first = last = _activation(graph, "picture", IMAGE)
    for number, channels in enumerate(CHANNELS):
        side = -(-side // 2)
        shape = (channels, 3, 3, depth)
        output = _activation(graph, f"layer{number}", (1, side, side, channels))
        options = schema.Conv2DOptionsT()
        options.strideW = options.strideH = 2
        options.fusedActivationFunction = schema.ActivationFunctionType.RELU
        graph.operator(
            schema.BuiltinOperator.CONV_2D,
            [last, *_weights(graph, f"layer{number}", shape, random, moved)],
            [output],
            version=VERSION,
            options=(schema.BuiltinOptions.Conv2DOptions, options),
        )
        last, depth = output, channels
    output = _activation(graph, "classes", (1, CLASSES))
    graph.operator(
        schema.BuiltinOperator.FULLY_CONNECTED,
        [last, *_weights(graph, DENSE, (CLASSES, side * side * depth), random, moved)],
        [output],
        version=VERSION,
        options=(schema.BuiltinOptions.FullyConnectedOptions, schema.FullyConnectedOptionsT()),
    )
    return graph.finish([first], [output])


def dense(inputs: int, outputs: int, seed: int) -> bytes:
    """Return the file of one dense layer: int8 of (1, inputs) in, (1, outputs) out."""
    random, graph = np.random.default_rng(seed), Builder()
    first = _activation(graph, "in", (1, inputs))
    output = _activation(graph, "out", (1, outputs))
    graph.operator(
        schema.BuiltinOperator.FULLY_CONNECTED,
        [first, *_weights(graph, DENSE, (outputs, inputs), random, None)],
        [output],
        version=VERSION,
        options=(schema.BuiltinOptions.FullyConnectedOptions, schema.FullyConnectedOptionsT()),
    )
    return graph.finish([first], [output])


def _activation(graph: Builder, name: str, shape: tuple[int, ...]) -> int:
    return graph.tensor(name, shape, np.int8, quantised=(SCALE, 0))


def _weights(
    graph: Builder,
    name: str,
    shape: tuple[int, ...],
    random: np.random.Generator,
    moved: Moved | None,
) -> tuple[int, int]:
    """Add weights and a bias of zeros, scaled so that the output stays in range."""
    scale = 1 / (40 * float(np.sqrt(np.prod(shape[1:]))))
    weights = random.integers(-127, 128, shape, np.int8)
    if moved is not None and moved.layer == name:
        by = np.random.default_rng(0).normal(0, moved.steps, shape)
        weights = np.clip(np.rint(weights + by), -127, 127).astype(np.int8)
    bias = np.zeros(shape[0], np.int32)
    return (
        graph.tensor(f"{name} weights", shape, np.int8, quantised=(scale, 0), data=weights),
        graph.tensor(
            f"{name} bias", (shape[0],), np.int32, quantised=(scale * SCALE, 0), data=bias
        ),
    )
