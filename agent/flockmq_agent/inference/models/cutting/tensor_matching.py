"""Cuts an ONNX file at the tensors that have the same values as those of a TFLite file of the same model.

Names differ between the formats, and so does the order of dimensions: a stage of the ONNX file turns its pictures to
the order of the TFLite file, so devices can pass tensors from one to the other.
"""

from __future__ import annotations

from itertools import pairwise
from typing import TYPE_CHECKING, Final, NamedTuple

import numpy as np

from flockmq_agent.contract.errors import ModelUnusable
from flockmq_agent.core.interfaces.backend import InferenceError
from flockmq_agent.inference.engine.model_kinds import Kind
from flockmq_agent.inference.models.cutting.onnx_file import OnnxFile, channels_last
from flockmq_agent.inference.models.packing.builder import load

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from flockmq_agent.core.interfaces.backend import FloatArray
    from flockmq_agent.inference.models.cutting.graph import Key

__all__ = ["cut_at_same_values"]

DIFFERENCE_MAX: Final = 0.1
"""Largest mean difference between two tensors that count as the same, as a share of their range. Those of an int8 file
and its float original differ by a few hundredths. Guess."""


class _Match(NamedTuple):
    difference: float
    key: Key
    turned: bool
    """Whether its channels must be moved to the end."""


def cut_at_same_values(
    data: bytes, what: str, features: FloatArray, values: Sequence[FloatArray]
) -> list[bytes]:
    """Return the stages of an ONNX file.

    Args:
        data: Its bytes.
        what: Its name, for messages.
        features: An input of the model.
        values: The values of the other file's tensors for this input, at each cut.

    Raises:
        ModelUnusable: It has no such tensors.
    """
    file = OnnxFile(data, what)
    ends: list[tuple[tuple[Key, ...], bool]] = [((file.source,), False)]
    for number, wanted in enumerate(values, 1):
        match = min(
            _compare(file, features, wanted), default=None, key=lambda each: each.difference
        )
        if match is None or not match.difference <= DIFFERENCE_MAX:
            raise ModelUnusable(
                f"{what} has no tensor with the values of the TFLite file at cut {number}; choose another cut, or pack "
                "only one of the files"
            )
        ends.append(((match.key,), match.turned))
    ends.append((file.results, False))
    return [
        file.extract(taken[0], given, turned=(before, after))
        for (taken, before), (given, after) in pairwise(ends)
    ]


def _compare(file: OnnxFile, features: FloatArray, wanted: FloatArray) -> Iterator[_Match]:
    """Compare the tensors of the same shape at which a file can be cut."""
    span = float(np.ptp(wanted)) or 1.0
    for key in file.possible():
        shape = file.activations[key].shape
        for turned in (False, True)[: 1 + (len(shape) == 4)]:
            if (channels_last(shape) if turned else shape) != wanted.shape:
                continue
            before = file.extract(file.source, (key,), turned=(False, turned))
            try:
                seen = load(before, f"a part of {file.what}", Kind.ONNX).invoke(features)
            except InferenceError:
                continue
            yield _Match(float(np.mean(np.abs(seen - wanted))) / span, key, turned)
