"""Builds a small quantised convolutional detector with random weights, which ends like MobileNet-SSD.

x86 and arm64 round its layers differently, which changes the order of its detections. `make arm64` runs this module
with the path of the file to write.
"""

import sys
from pathlib import Path

import numpy as np
from ai_edge_litert import schema_py_generated as schema

from bench.models.mobilenet_file import SCALE, ZERO, MobileNetGraph
from tests.agent.engine.make_tiny_models import post_process

SIDE = 64
CELLS = 8
CLASSES = 90


def quantised_detector() -> bytes:
    """Return the model's file."""
    graph = MobileNetGraph(seed=1)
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
