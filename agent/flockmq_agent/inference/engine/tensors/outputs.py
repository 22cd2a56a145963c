"""Converts a model's outputs to the values in a published inference message."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

import numpy as np
import orjson

from flockmq_agent.inference.engine.limits import PUBLISHED_VALUES_MAX

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from flockmq_agent.core.interfaces.backend import Array, FloatArray, TensorInfo

__all__ = ["named_outputs", "published_outputs"]

OUTPUTS_MAX: Final = 16
"""Maximum number of values in the `forecast` field, as set by the topic contract."""
OUTPUTS_BYTES_MAX: Final = 60 * 1024
"""Maximum size of the outputs as JSON, so that the whole message fits in a payload of 64 KiB."""


def published_outputs(output: FloatArray) -> tuple[float, ...]:
    """Return the first OUTPUTS_MAX values, rounded to three decimals, or three significant digits below 1."""
    return tuple(map(_rounded, output.ravel()[:OUTPUTS_MAX].tolist()))


def _rounded(value: float) -> float:
    return round(value, 3) if abs(value) >= 1 else float(f"{value:.3g}")


def named_outputs(
    outputs: Mapping[str, Array], tensors: Sequence[TensorInfo]
) -> tuple[dict[str, Any], list[str]]:
    """Return all outputs as JSON values, and the names of the outputs that are omitted as too large.

    Arrays become lists. If the model file labels the values of a row, as with the classes of a classifier, each row
    becomes a map. Numbers use the shortest representation that round-trips.
    """
    labels = {tensor.name: tensor.labels for tensor in tensors}
    published: dict[str, Any] = {}
    left_out = []
    values_left, bytes_left = PUBLISHED_VALUES_MAX, OUTPUTS_BYTES_MAX
    for name, array in outputs.items():
        data = b"" if array.size > values_left else _as_json(array)
        if not data or len(data) > bytes_left:
            left_out.append(name)
            continue
        values_left -= array.size
        bytes_left -= len(data)
        value = orjson.loads(data)
        names = labels.get(name)
        published[name] = [dict(zip(names, row, strict=True)) for row in value] if names else value
    return published, left_out


def _as_json(array: Array) -> bytes:
    if array.dtype.kind == "U" or array.dtype == np.float16:
        return orjson.dumps(array.tolist())
    return orjson.dumps(np.ascontiguousarray(array), option=orjson.OPT_SERIALIZE_NUMPY)
