"""Clips a model's outputs to the ranges that its package states."""

from __future__ import annotations

from typing import TYPE_CHECKING

import numpy as np

if TYPE_CHECKING:
    from flockmq_agent.core.interfaces.backend import Array, Bounds


def clip_to_bounds(values: Array, bounds: Bounds) -> Array:
    """Return an output with its values clipped to `TensorInfo.bounds`, in the same shape and type.

    NaN and infinity stay as they are, so that a broken result is refused and never becomes a valid command.
    """
    if not bounds:
        return values
    low, high = np.array(bounds, values.dtype).T
    clipped = np.clip(values, low, high).reshape(values.shape)
    return np.where(np.isfinite(values), clipped, values)
