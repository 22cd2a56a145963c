"""Turns one output of a model from logits into probabilities, as a package may ask.

This happens in the worker, so that results, cases, helpers and programs all see the same numbers.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

import numpy as np

from flockmq_agent.core.interfaces.backend import Backend, InvokeFailed, ModelRejected

if TYPE_CHECKING:
    from collections.abc import Sequence

    from flockmq_agent.core.interfaces.backend import Array, FloatArray, InputArray, TensorInfo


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


class SoftmaxBackend(Backend):
    """Wraps a backend, and applies a softmax to one of its outputs. Raises ModelRejected.

    Args:
        backend: The model.
        position: The position of the output with the logits.
        graph_name: Its name in the graph, which wins over the position, since a compiler may reorder outputs.
    """

    def __init__(self, backend: Backend, position: int, graph_name: str = "") -> None:
        names = [output.graph_name or output.name for output in backend.outputs]
        self._at = names.index(graph_name) if graph_name in names else position
        if self._at >= len(names) or backend.outputs[self._at].is_text:
            raise ModelRejected(f"has no scores for a softmax in its output {position}")
        self._backend = backend
        self.inputs, self.plain, self.state = backend.inputs, backend.plain, backend.state
        self.outputs, self.feeds_back = self._describe(), backend.feeds_back

    def tensor_names(self) -> list[tuple[str, str]]:
        """Return the (input, output) name pairs of the wrapped model."""
        return self._backend.tensor_names()

    def invoke(self, features: InputArray) -> FloatArray:
        """Run one inference on the flattened input, and return the flattened output with the softmax applied."""
        if not self.plain:
            return super().invoke(features)
        return self._converted([self._backend.invoke(features)])[0]

    def run(self, arrays: Sequence[Array]) -> list[Array]:
        """Run one inference from the model's initial state, and apply the softmax."""
        return self._converted(self._backend.run(arrays))

    def step(self, arrays: Sequence[Array]) -> list[Array]:
        """Run one inference from the state that the previous one left, and apply the softmax."""
        return self._converted(self._backend.step(arrays))

    def peek(self, arrays: Sequence[Array]) -> list[Array]:
        """Run one inference that leaves the state as it is, and apply the softmax."""
        return self._converted(self._backend.peek(arrays))

    def _converted(self, results: list[Array]) -> list[Array]:
        self.outputs = self._describe()  # the first inference reveals open shapes
        logits = results[self._at]
        length = row_length(self.outputs[self._at].shape)
        if logits.size % length:
            raise InvokeFailed(
                f"a softmax needs rows of {length} scores, and there are {logits.size}"
            )
        results[self._at] = _probabilities(logits, length)
        return results

    def _describe(self) -> tuple[TensorInfo, ...]:
        return tuple(
            output._replace(dtype="float32", scale=0.0, zero_point=0) if at == self._at else output
            for at, output in enumerate(self._backend.outputs)
        )
