"""Finds the number that a command's `output` names among the outputs of a model."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Final, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Sequence

    from flockmq_agent.core.interfaces.backend import TensorInfo
    from flockmq_agent.core.parts.events import ResultEvent

NAMED_MAX: Final = 6
"""Outputs that an error message names, so that it stays readable."""


class OutputMismatchError(ValueError):
    """A model has no such number. The text names those that it has."""


class OutputPosition(NamedTuple):
    """Where a number is in the results of one model."""

    name: str
    position: int
    """Within that output, flattened."""
    flat_position: int
    """Within all outputs, flattened."""

    def read(self, result: ResultEvent) -> float:
        """Return the number in a result; NaN if an output of varying length is too short for it."""
        named = result.outputs.get(self.name)
        array, at = (result.flat, self.flat_position) if named is None else (named, self.position)
        return float(array.item(at)) if at < array.size else math.nan


def find_output(output: str, tensors: Sequence[TensorInfo]) -> OutputPosition:
    """Return the position of `name`, `name.index` or `name.class`. A model's only output needs no name.

    Raises:
        OutputMismatchError: `output` does not name exactly one number of these tensors.
    """
    numeric = [tensor for tensor in tensors if not tensor.is_text]
    before = 0
    for tensor in numeric:
        selectors = [output] if len(numeric) == 1 else []
        if f"{output}.".startswith(f"{tensor.name}."):
            selectors.insert(0, output[len(tensor.name) + 1 :])
        for selector in selectors:
            if (position := _position(selector, tensor)) is not None:
                return OutputPosition(tensor.name, position, before + position)
        before += math.prod(tensor.shape)
    asked = (
        f'the model has no output "{output}" that is a single number'
        if output
        else "the key `output` is missing"
    )
    choices = "; ".join(map(_choices, numeric[:NAMED_MAX])) or "the model has no numeric outputs"
    raise OutputMismatchError(f"{asked}; these would fit: {choices}" if numeric else choices)


def _position(selector: str, tensor: TensorInfo) -> int | None:
    size = math.prod(tensor.shape)
    if not selector:
        return 0 if size == 1 else None
    if selector in (names := tensor.labels or tensor.classes):
        return names.index(selector)
    return int(selector) if selector.isdecimal() and int(selector) < size else None


def _choices(tensor: TensorInfo) -> str:
    size, shape = math.prod(tensor.shape), list(tensor.shape)
    if size == 1:
        return f'"{tensor.name or 0}" of shape {shape}'
    first, last = (tensor.labels[0], tensor.labels[-1]) if tensor.labels else (0, size - 1)
    prefix = tensor.name and f"{tensor.name}."
    return f'"{prefix}{first}" to "{prefix}{last}" of shape {shape}'
