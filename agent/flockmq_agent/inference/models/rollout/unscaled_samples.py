"""Converts samples and cases of packages up to release 0.8.0 whose tensors are quantised with more than 8 bits.

Those releases ignored the scales of such tensors. So their samples and cases contain raw integers, and their manifests
declare an integer type. Other tensors and packages are not converted.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Any

import numpy as np

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence

    from flockmq_agent.core.interfaces.backend import Array, FloatArray, TensorInfo
    from flockmq_agent.inference.models.manifest import TensorForm, Tensors

__all__ = ["as_integers", "as_real_numbers", "case_inputs", "case_outputs"]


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


def case_inputs(
    given: Mapping[str, Any], declared: Tensors | None, inputs: Sequence[TensorInfo]
) -> dict[str, Any]:
    """Return a case's inputs by name, as the model takes them."""
    converted = dict(given)
    for form, tensor in zip(declared.inputs if declared else (), inputs, strict=False):
        if _is_unscaled(form, tensor):
            converted[tensor.name] = (given[tensor.name] - tensor.zero_point) * tensor.scale
    return converted


def case_outputs(
    results: Mapping[str, Array], declared: Tensors | None, outputs: Sequence[TensorInfo]
) -> dict[str, Array]:
    """Return a model's outputs by name, as its cases expect them."""
    converted = dict(results)
    for form, tensor in zip(declared.outputs if declared else (), outputs, strict=False):
        if _is_unscaled(form, tensor):
            converted[tensor.name] = (
                np.rint(results[tensor.name] / tensor.scale) + tensor.zero_point
            )
    return converted


def _is_unscaled(form: TensorForm, tensor: TensorInfo) -> bool:
    return tensor.scale > 0 and form.dtype != "float32"


def _unscaled(
    values: FloatArray, forms: Sequence[TensorForm], tensors: Sequence[TensorInfo]
) -> Iterator[tuple[FloatArray, TensorInfo]]:
    """Yield a view of the values of each quantised tensor that the manifest declares as integers."""
    start = 0
    for form, tensor in zip(forms, tensors, strict=False):
        end = start + (0 if tensor.is_text else math.prod(tensor.shape))
        if _is_unscaled(form, tensor):
            yield values.reshape(-1)[start:end], tensor
        start = end
