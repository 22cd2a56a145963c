"""Cuts an ONNX file at the same points as a TFLite file of the same model, matching tensors by value.

Tensor names differ between the formats, and so does the order of dimensions. A stage of the ONNX file transposes its
images to the TFLite order, so devices can pass tensors between stages of either format.
"""

from __future__ import annotations

from itertools import pairwise
from typing import TYPE_CHECKING, Final, NamedTuple

import numpy as np

from flockmq.features.offloading.cutting.onnx_file import OnnxFile, channels_last
from flockmq.models.packing.builder import load
from flockmq_agent.contract.errors import ModelUnusable
from flockmq_agent.core.interfaces.backend import InferenceError
from flockmq_agent.engine.model_kinds import Kind

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from flockmq.features.offloading.cutting.graph import TensorKey
    from flockmq_agent.core.interfaces.backend import FloatArray

DIFFERENCE_MAX: Final = 0.1
"""Largest mean difference between two tensors that count as the same, as a fraction of their range. The tensors of an
int8 file and its float original differ by a few hundredths. The value is an estimate, not measured."""


class _Match(NamedTuple):
    difference: float
    key: TensorKey
    turned: bool
    """Whether the tensor must be transposed to channels-last."""


def cut_at_same_values(
    data: bytes, what: str, features: FloatArray, values: Sequence[FloatArray]
) -> list[bytes]:
    """Return the stages of an ONNX file.

    Args:
        data: The file's bytes.
        what: The file's name, for messages.
        features: An input of the model.
        values: The values of the TFLite file's tensors for this input, at each cut.

    Raises:
        ModelUnusable: The file has no matching tensors.
    """
    file = OnnxFile(data, what)
    ends: list[tuple[tuple[TensorKey, ...], bool]] = [((file.source,), False)]
    for number, expected in enumerate(values, 1):
        match = min(
            _compare(file, features, expected), default=None, key=lambda match: match.difference
        )
        if match is None or not match.difference <= DIFFERENCE_MAX:
            raise ModelUnusable(
                f"{what} has no tensor with the values of the TFLite file at cut {number}; choose another cut, or pack "
                "only one of the files"
            )
        ends.append(((match.key,), match.turned))
    ends.append((file.results, False))
    return [
        file.extract(taken[0], outputs, turned=(before, after))
        for (taken, before), (outputs, after) in pairwise(ends)
    ]


def _compare(file: OnnxFile, features: FloatArray, expected: FloatArray) -> Iterator[_Match]:
    """Yield the difference from `expected` for each possible cut whose tensor has the same shape."""
    span = float(np.ptp(expected)) or 1.0
    for key in file.possible():
        shape = file.activations[key].shape
        for turned in (False, True)[: 1 + (len(shape) == 4)]:
            if (channels_last(shape) if turned else shape) != expected.shape:
                continue
            before = file.extract(file.source, (key,), turned=(False, turned))
            try:
                seen = load(before, f"a part of {file.what}", Kind.ONNX).invoke(features)
            except InferenceError:
                continue
            yield _Match(float(np.mean(np.abs(seen - expected))) / span, key, turned)
