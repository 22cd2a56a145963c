"""Turns one output of a model from logits into probabilities, as a package may ask."""

from __future__ import annotations

from typing import TYPE_CHECKING

import numpy as np

from flockmq_agent.core.interfaces.backend import InvokeFailed, ModelRejected
from flockmq_agent.engine.tensors.converted_outputs import ConvertingBackend, find_output

if TYPE_CHECKING:
    from collections.abc import Sequence

    from flockmq_agent.core.interfaces.backend import Array, Backend, FloatArray, TensorInfo


def row_length(shape: Sequence[int]) -> int:
    """Return the number of scores in a row: the last length above 1, so that (1, 1000, 1, 1) has 1000."""
    return next((length for length in reversed(shape) if length > 1), 1)


def _probabilities(logits: Array, length: int) -> FloatArray:
    """Return the softmax of each row. A single logit competes with 0, which gives its sigmoid."""
    rows = logits.reshape(-1, length).astype(np.float32)
    if length == 1:
        rows = np.hstack([rows, np.zeros_like(rows)])
    with np.errstate(invalid="ignore"):  # the device refuses what is not finite
        powers = np.exp(rows - rows.max(axis=1, keepdims=True))
    normalised: FloatArray = powers / powers.sum(axis=1, keepdims=True)
    return normalised[:, :length].reshape(logits.shape)


class SoftmaxBackend(ConvertingBackend):
    """Wraps a backend, and applies a softmax to one of its outputs. Raises ModelRejected.

    Args:
        backend: The model.
        position: The position of the output with the logits.
        graph_name: Its name in the graph; see `find_output`.
    """

    def __init__(self, backend: Backend, position: int, graph_name: str = "") -> None:
        at = find_output(backend, position, graph_name)
        if at >= len(backend.outputs) or backend.outputs[at].is_text:
            raise ModelRejected(f"has no scores for a softmax in its output {position}")
        super().__init__(backend, (at,))

    def _convert(self, at: int, values: Array) -> Array:
        length = row_length(self.outputs[at].shape)
        if values.size % length:
            raise InvokeFailed(
                f"a softmax needs rows of {length} scores, and there are {values.size}"
            )
        return _probabilities(values, length)

    def _describe(self, output: TensorInfo) -> TensorInfo:
        return output._replace(dtype="float32", scale=0.0, zero_point=0)
