"""Converts the samples of packages up to release 0.8.0 whose tensors are quantised with more than 8 bits.

Those releases ignored such scales, so a sample has the integers, and the manifest declares an integer type. All other
samples stay as they are.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING

import numpy as np

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from flockmq_agent.core.interfaces.backend import FloatArray, TensorInfo
    from flockmq_agent.inference.models.manifest import TensorForm, Tensors

__all__ = ["as_integers", "as_real_numbers"]


def as_real_numbers(
    features: FloatArray, declared: Tensors | None, inputs: Sequence[TensorInfo]
) -> FloatArray:
    """Convert a sample's flattened input in place to what the model takes, and return it."""
    for part, tensor in _unscaled(features, declared.inputs if declared else (), inputs):
        part[:] = (np.rint(part) - tensor.zero_point) * tensor.scale
    return features


def as_integers(
    output: FloatArray, declared: Tensors | None, outputs: Sequence[TensorInfo]
) -> FloatArray:
    """Convert a model's flattened output in place to what its sample expects, and return it."""
    for part, tensor in _unscaled(output, declared.outputs if declared else (), outputs):
        part[:] = np.rint(part / tensor.scale) + tensor.zero_point
    return output


def _unscaled(
    values: FloatArray, forms: Sequence[TensorForm], tensors: Sequence[TensorInfo]
) -> Iterator[tuple[FloatArray, TensorInfo]]:
    """Yield a view of the values of each quantised tensor that the manifest declares as integers."""
    start = 0
    for form, tensor in zip(forms, tensors, strict=False):
        end = start + (0 if tensor.is_text else math.prod(tensor.shape))
        if tensor.scale and form.dtype != "float32":
            yield values.reshape(-1)[start:end], tensor
        start = end
