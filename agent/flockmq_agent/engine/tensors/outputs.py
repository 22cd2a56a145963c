"""Converts a model's outputs to the values in a published inference message.

`result_fields` is the one conversion for every device that publishes a result, wherever the model has run.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import numpy as np
import orjson

from flockmq_agent.core.interfaces.backend import split_flattened
from flockmq_agent.engine.limits import PUBLISHED_VALUES_MAX

if TYPE_CHECKING:
    from collections.abc import Collection, Mapping, Sequence

    from flockmq_agent.core.interfaces.backend import Array, FloatArray, TensorInfo

OUTPUTS_MAX: Final = 16
"""Maximum number of values in the `forecast` field, as set by the topic contract."""
OUTPUTS_BYTES_MAX: Final = 60 * 1024
"""Maximum size of the outputs as JSON, so that the whole message fits in a payload of 64 KiB."""


BEST_CLASSES: Final = 5
"""Number of classes in a result, as in the usual top-5 accuracy."""
TOO_LARGE: Final = (
    f"a result has room for {PUBLISHED_VALUES_MAX:,} values and {OUTPUTS_BYTES_MAX // 1024} KiB"
)
TOO_LARGE_REMEDY: Final = (
    "pack a classifier with --labels; for another model, use a shorter input, export it with smaller outputs, or ask "
    "it over HTTP"
)


class ResultFields(NamedTuple):
    """The fields of an `Inference` that come from the model's outputs."""

    forecast: tuple[float, ...]
    outputs: dict[str, Any]
    """The outputs by name, each already encoded as a JSON fragment."""
    classes: dict[str, float]
    too_large: list[str]
    """The names of the outputs that do not fit into the message."""


def published_outputs(output: FloatArray) -> tuple[float, ...]:
    """Return the first OUTPUTS_MAX values, rounded to three decimals, or three significant digits below 1."""
    return tuple(map(_rounded, output.ravel()[:OUTPUTS_MAX].tolist()))


def _rounded(value: float) -> float:
    return round(value, 3) if abs(value) >= 1 else float(f"{value:.3g}")


def result_fields(
    flat: FloatArray,
    outputs: Mapping[str, Array],
    tensors: Sequence[TensorInfo],
    watched: Collection[str] = (),
    further: Mapping[str, float] | None = None,
    reserved_bytes: int = 0,
) -> ResultFields:
    """Convert a model's outputs to the fields of a result message.

    If the model file labels the values of a row, each row becomes a map. If the package names classes, the best ones
    are listed, and replace a long row of scores. Numbers use the shortest representation that round-trips.

    Args:
        flat: The flattened outputs.
        outputs: The outputs by name, in the order of `tensors`.
        tensors: Their descriptions.
        watched: Classes that are listed whatever their score.
        further: The scores of more classes, which compete with those of the outputs.
        reserved_bytes: The room that other fields take from the outputs.
    """
    fields = ResultFields(published_outputs(flat), {}, {}, [])
    values_left, bytes_left = PUBLISHED_VALUES_MAX, OUTPUTS_BYTES_MAX - reserved_bytes
    for (name, array), tensor in zip(outputs.items(), tensors, strict=True):
        if tensor.classes:
            fields.classes.update(_best_classes(array, tensor.classes, watched, further))
            if _is_replaced(tensor):
                continue
        data = b"" if array.size > values_left else _as_json(array)
        if data and tensor.labels:
            rows = orjson.loads(data)
            data = orjson.dumps([dict(zip(tensor.labels, row, strict=True)) for row in rows])
        if not data or len(data) > bytes_left:
            fields.too_large.append(name)
            continue
        values_left -= array.size
        bytes_left -= len(data)
        fields.outputs[name] = orjson.Fragment(data)
    return fields


def split_outputs(flat: FloatArray, tensors: Sequence[TensorInfo]) -> dict[str, Array]:
    """Return the outputs by name, from the flattened form in which devices pass them on."""
    arrays = split_flattened(flat, tensors)
    return {tensor.name: array for tensor, array in zip(tensors, arrays, strict=True)}


def published_tensors(tensors: Sequence[TensorInfo]) -> tuple[list[TensorInfo], list[TensorInfo]]:
    """Return the outputs that results will have, and those that are too large, judged by their shapes."""
    published, too_large, values_left = [], [], PUBLISHED_VALUES_MAX
    for tensor in tensors:
        if _is_replaced(tensor):
            continue
        if (size := math.prod(tensor.shape)) > values_left:
            too_large.append(tensor)
        else:
            values_left -= size
            published.append(tensor)
    return published, too_large


def _is_replaced(tensor: TensorInfo) -> bool:
    """Return whether an output has so many classes that results list only the best, instead of all scores."""
    return len(tensor.classes) > OUTPUTS_MAX


def _best_classes(
    array: Array,
    names: Sequence[str],
    watched: Collection[str],
    further: Mapping[str, float] | None,
) -> dict[str, float]:
    """Return the best and the watched classes, best first. Several rows, such as a sound's frames, are averaged."""
    if not array.size or array.size % len(names):
        return {}
    scores = array.reshape(-1, len(names)).mean(axis=0, dtype=np.float32)
    if further:
        names = (*names, *further)
        scores = np.append(scores, np.fromiter(further.values(), np.float32))
    best_scores: dict[str, float] = {}
    unseen = {name for name in watched if name in names}
    for at in np.argsort(-scores, kind="stable").tolist():
        if len(best_scores) < BEST_CLASSES or names[at] in unseen:
            best_scores.setdefault(names[at], float(str(scores[at])))  # ImageNet has two "crane"
            unseen.discard(names[at])
        elif not unseen:
            break
    return best_scores


def _as_json(array: Array) -> bytes:
    if array.dtype.kind == "U" or array.dtype == np.float16:
        return orjson.dumps(array.tolist())
    return orjson.dumps(np.ascontiguousarray(array), option=orjson.OPT_SERIALIZE_NUMPY)
