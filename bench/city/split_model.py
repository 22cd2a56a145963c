"""The shipped forecaster with a second input, the queues that the traffic light measures itself.

An added last layer takes the weighted mean of the forecast and these queues. It is not trained: it only makes the
result depend on the light's input.
"""

from __future__ import annotations

from functools import cache
from itertools import islice
from typing import TYPE_CHECKING, Final

import numpy as np
from ai_edge_litert import schema_py_generated as schema

from bench.city.junction import traces
from bench.together.traffic import windows
from flockmq_agent.inference.engine.model_kinds import Kind
from flockmq_agent.inference.models.packages.package_folder import PackageFolder
from tools.tflite_builder import Builder

if TYPE_CHECKING:
    from flockmq_agent.core.interfaces.backend import Array, Backend, FloatArray

__all__ = ["CUTS", "history_at", "model_file", "quantised", "queues_at", "run_whole"]

CUTS: Final = "--cut layer1 --cut layer4 --stage see --stage encode --stage forecast"
QUEUES_WEIGHT: Final = 0.1
HISTORIES: Final = 600
"""Enough that no input comes twice in a run, so that no answer comes from a cache."""

_SHIPPED: Final = PackageFolder().package("forecaster", "2")


def model_file() -> bytes:
    """Return the whole model, with the inputs `history` and `queues`, and the output `expected`."""
    model = schema.ModelT.InitFromPackedBuf(_SHIPPED.read(Kind.TFLITE), 0)
    (shipped,), graph, operators = model.subgraphs, Builder(), schema.BuiltinOperator
    graph.buffers, graph.tensors = model.buffers, shipped.tensors
    for each in shipped.operators:
        code = model.operatorCodes[each.opcodeIndex]
        options = each.builtinOptionsType, each.builtinOptions
        graph.operator(
            code.builtinCode, each.inputs, each.outputs, version=code.version, options=options
        )
    queues, forecast, gap, correction, expected = (
        graph.tensor(name, (1, 4), np.float32)
        for name in ("queues", "forecast", "gap", "correction", "expected")
    )
    weight = graph.tensor("weight", (1,), np.float32, data=np.array([QUEUES_WEIGHT]))
    graph.operator(operators.DEQUANTIZE, shipped.outputs, [forecast], version=2)
    graph.operator(operators.SUB, [queues, forecast], [gap])
    graph.operator(operators.MUL, [gap, weight], [correction])
    graph.operator(operators.ADD, [forecast, correction], [expected])
    return graph.finish([*shipped.inputs, queues], [expected])


@cache
def _histories() -> list[FloatArray]:
    return [values for values, _ in islice(windows(2), HISTORIES)]


def history_at(number: int) -> FloatArray:
    """Return the camera's input for a capture, from the recorded traffic."""
    return _histories()[number % HISTORIES]


def queues_at(second: int) -> list[int]:
    """Return the light's input in a second, from the recorded traffic."""
    trace = traces()[0]
    return list(trace[second % len(trace)].standing)


def quantised(history: FloatArray) -> Array:
    """Return the camera's input as the bytes that the model takes."""
    tensor = _SHIPPED.draft.inputs[0]
    steps: Array = np.rint(history / tensor.scale) + tensor.zero_point
    return steps.clip(-128, 127).astype(np.int8)


def run_whole(backend: Backend, history: Array, queues: list[int]) -> list[float]:
    """Return the whole model's result for a quantised history."""
    (expected,) = backend.run([history, np.array([queues], np.float32)])
    return [float(each) for each in expected.ravel()]
