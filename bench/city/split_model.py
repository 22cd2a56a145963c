"""A forecaster that looks at pictures, with a second input: the queues that the traffic light measures itself.

The camera's stage is `placement`'s MobileNet-V2 up to its embedding. The gateway's turns that into four queue lengths,
and the light's takes the weighted mean of these and its own. No layer is trained: the model has the work and the
traffic of a real one, and its result depends on both inputs.
"""

from __future__ import annotations

from functools import cache
from typing import TYPE_CHECKING, Final

import numpy as np
from ai_edge_litert import schema_py_generated as schema

from bench.city.junction import traces
from bench.models.mobilenet_file import SCALE, SIDE, ZERO, MobileNetGraph
from bench.placement.cameras import picture
from flockmq.features.cameras.model_pictures.decoding import decode_picture
from flockmq.features.junctions.features import APPROACHES

if TYPE_CHECKING:
    from flockmq_agent.core.interfaces.backend import Backend

__all__ = ["CUTS", "frame_at", "frames", "model_file", "queues_at", "run_whole"]

CUTS: Final = "--cut embedding --cut seen --stage see:sensor --stage encode --stage forecast"
HIDDEN: Final = 256
"""Width of the layer between the embedding and the queue lengths."""
QUEUES_WEIGHT: Final = 0.1
FRAMES: Final = 300
"""Enough that no frame comes twice in a run, so that no answer comes from a cache."""


def model_file() -> bytes:
    """Return the whole model, with the inputs `picture` and `queues`, and the output `expected`."""
    graph, operators = MobileNetGraph(seed=1), schema.BuiltinOperator
    source, embedding = graph.features()
    graph.tensors[embedding].name = "embedding"
    head = graph.convolve(graph.convolve(embedding, HIDDEN), APPROACHES, is_linear=True)
    shape = graph.tensor("shape", (2,), np.int32, data=np.array([1, APPROACHES]))
    seen = graph.tensor("seen", (1, APPROACHES), np.uint8, quantised=(SCALE, ZERO))
    graph.operator(operators.RESHAPE, [head, shape], [seen])
    queues, forecast, gap, correction, expected = (
        graph.tensor(name, (1, APPROACHES), np.float32)
        for name in ("queues", "forecast", "gap", "correction", "expected")
    )
    weight = graph.tensor("weight", (1,), np.float32, data=np.array([QUEUES_WEIGHT]))
    graph.operator(operators.DEQUANTIZE, [seen], [forecast])
    graph.operator(operators.SUB, [queues, forecast], [gap])
    graph.operator(operators.MUL, [gap, weight], [correction])
    graph.operator(operators.ADD, [forecast, correction], [expected])
    return graph.finish([source, queues], [expected])


@cache
def frames() -> list[bytes]:
    """Return the camera's JPEG frames. The first call takes a second."""
    return [picture(seed) for seed in range(FRAMES)]


def frame_at(number: int) -> bytes:
    """Return the frame of a capture."""
    return frames()[number % FRAMES]


def queues_at(second: int) -> list[int]:
    """Return the light's input in a second, from the recorded traffic."""
    trace = traces()[0]
    return list(trace[second % len(trace)].standing)


def run_whole(backend: Backend, frame: bytes, queues: list[int]) -> list[float]:
    """Return the whole model's result for a frame."""
    pixels = decode_picture(frame, (SIDE, SIDE))[np.newaxis]
    (expected,) = backend.run([pixels, np.array([queues], np.float32)])
    return [float(each) for each in expected.ravel()]
