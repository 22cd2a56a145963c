"""Clips a model's outputs to the ranges that its package states."""

from __future__ import annotations

from typing import TYPE_CHECKING

import numpy as np

from flockmq_agent.core.interfaces.backend import InvokeFailed, ModelRejected
from flockmq_agent.engine.tensors.converted_outputs import ConvertingBackend, find_output

if TYPE_CHECKING:
    from collections.abc import Sequence

    from flockmq_agent.core.interfaces.backend import Array, Backend, Bounds, TensorInfo


def clip_to_bounds(values: Array, bounds: Bounds) -> Array:
    """Return an output with its values clipped to `TensorInfo.bounds`, in the same shape and type.

    NaN and infinity stay as they are, so that a broken result is refused and never becomes a valid command.
    """
    if not bounds:
        return values
    low, high = np.array(bounds, values.dtype).T
    clipped = np.minimum(np.maximum(values, low), high).reshape(values.shape)
    return np.where(np.isfinite(values), clipped, values)


class ClippingBackend(ConvertingBackend):
    """Wraps a backend, and clips some of its outputs. Raises ModelRejected.

    Args:
        backend: The model.
        ranges: For each of these outputs: its position, its name in the graph (see `find_output`), and its bounds.
    """

    def __init__(self, backend: Backend, ranges: Sequence[tuple[int, str, Bounds]]) -> None:
        self._bounds = {find_output(backend, at, name): bounds for at, name, bounds in ranges}
        for at in self._bounds:
            if at >= len(backend.outputs) or backend.outputs[at].is_text:
                raise ModelRejected(f"has no numbers for a range in its output {at}")
        super().__init__(backend, self._bounds)

    def _convert(self, at: int, values: Array) -> Array:
        bounds = self._bounds[at]
        if len(bounds) > 1 and values.shape[-1:] != (len(bounds),):
            raise InvokeFailed(
                f"the output {self.outputs[at].name} has {len(bounds)} ranges, but the shape {values.shape}"
            )
        return clip_to_bounds(values, bounds)

    def _describe(self, output: TensorInfo) -> TensorInfo:
        # A bound may lie between two quantisation steps, so the values must not be quantised again.
        return output._replace(dtype="float32", scale=0.0, zero_point=0) if output.scale else output
