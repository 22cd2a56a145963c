"""Test cases: inputs that an operator chooses, each with the range in which the model's outputs must lie.

The digest shows that a device has the operator's file. Cases show that it computes what the operator wants there, such
as a low speed near a person. They are part of the signed manifest, and are run by `flockmq model pack` and in each
device's trial. Inputs are stored as the operator wrote them, so they also fit a later version with more rows.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Annotated, Any, Final

import msgspec
import numpy as np
from msgspec import Meta

from flockmq_agent.contract.text.printable import one_line
from flockmq_agent.engine.limits import TENSORS_MAX
from flockmq_agent.engine.results import InputRefused

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping, Sequence

    from flockmq_agent.core.interfaces.backend import Array, TensorInfo

CASES_MAX: Final = 100
"""Maximum number of cases of a version. Each costs every device one inference in the trial."""
CASES_BYTES_MAX: Final = 32 * 1024
"""Maximum size of a version's cases as JSON: a seventh of a manifest, and enough for ten grids of 32 by 32 cells."""
CASE_NAME_MAX: Final = 64
"""Maximum length of a case's name, so that a status of 200 characters also has room for the value that failed."""


class CaseMismatchError(InputRefused):
    """A case's inputs or outputs are not those of the model."""


class Expectation(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The range in which an output must lie. Both limits belong to the range."""

    output: Annotated[str, Meta(max_length=128)]
    index: Annotated[int, Meta(ge=0)] | None = None
    """The position of one value in the flattened output; None stands for all of its values."""
    min: float | None = None
    max: float | None = None


class Case(msgspec.Struct, frozen=True, kw_only=True):
    """A test case for a model: its inputs, and the ranges in which the outputs must lie."""

    name: Annotated[str, Meta(min_length=1, max_length=CASE_NAME_MAX)]
    inputs: Annotated[dict[str, list[Any]], Meta(max_length=TENSORS_MAX)]
    """Values or rows, by the name of the input. Rows and inputs that are left out are zeros."""
    expect: Annotated[tuple[Expectation, ...], Meta(min_length=1)]

    def __str__(self) -> str:
        """Return the name in quotes, for messages."""
        return f'"{one_line(self.name)}"'


def merge_cases(own: Sequence[Case], earlier: Iterable[Case]) -> tuple[Case, ...]:
    """Return a version's own test cases, then each earlier case that is not identical to one of them."""
    return (*own, *(case for case in earlier if case not in own))


def describe_tensors(tensors: Iterable[TensorInfo]) -> str:
    """Return the names and shapes of inputs or outputs, for messages."""
    return ", ".join(f"{tensor.name} {tensor.shape}" for tensor in tensors)


def inputs_of(case: Case, tensors: Sequence[TensorInfo]) -> dict[str, Any]:
    """Return a case's values for each input of a model.

    A model's only input may have any name, since each export format names it differently.

    Raises:
        CaseMismatchError: The case has an input that the model lacks, or values of another shape.
    """
    inputs = case.inputs
    if len(inputs) == len(tensors) == 1:
        inputs = {tensors[0].name: next(iter(inputs.values()))}
    unknown = sorted(inputs.keys() - {tensor.name for tensor in tensors})
    if unknown:
        raise CaseMismatchError(
            f"inputs.{one_line(unknown[0]):.60} is not an input of the model, which takes {describe_tensors(tensors)}"
        )
    return {tensor.name: _padded(inputs.get(tensor.name, []), tensor) for tensor in tensors}


def _padded(values: list[Any], tensor: TensorInfo) -> Any:
    """Return values in the shape of an input, with zeros for missing rows. Raises CaseMismatchError."""
    name = f"inputs.{tensor.name}"
    if tensor.is_text:
        if not values:
            raise CaseMismatchError(f"{name} is missing; the model takes text there")
        return values
    try:
        array = np.array(values, np.float64)
    except (ValueError, TypeError, OverflowError):
        raise CaseMismatchError(
            f"{name} must be numbers in rows of equal length; the model takes {tensor.shape}"
        ) from None
    if array.size and tensor.open not in {(), (0,)}:
        # A dimension other than the batch may have any length, so no row is missing.
        return array.reshape((1,) * (len(tensor.shape) - array.ndim) + array.shape)
    if array.size and not _begins(array.shape, tensor.shape):
        raise CaseMismatchError(
            f"{name} has the shape {array.shape}, but the model takes {tensor.shape}; only whole rows may be left out"
        )
    padded = np.zeros(math.prod(tensor.shape))
    padded[: array.size] = array.ravel()
    return padded.reshape(tensor.shape)


def _begins(written: tuple[int, ...], shape: tuple[int, ...]) -> bool:
    """Return whether values of the shape `written` are a whole input of `shape`, or its first rows."""
    size, whole = math.prod(written), math.prod(shape)
    supplied, taken = ([length for length in lengths if length > 1] for lengths in (written, shape))
    if size > whole:
        return False
    if len(written) == 1 and size == whole:
        return True
    if len(taken) <= 1:  # the model takes its rows one after the other
        return len(written) > 1 and whole % written[-1] == 0
    return taken[1:] in (supplied, supplied[1:]) or supplied == taken[-1:]


def describe_violation(case: Case, outputs: Mapping[str, Array]) -> str:
    """Describe the first output that is outside its range; empty if the case holds.

    Raises:
        CaseMismatchError: The case expects an output that the model lacks.
    """
    if len(outputs) == len({expectation.output for expectation in case.expect}) == 1:
        outputs = {case.expect[0].output: next(iter(outputs.values()))}
    for expected in case.expect:
        name = one_line(expected.output) + ("" if expected.index is None else f".{expected.index}")
        values = _values(expected, name, outputs)
        # Limits are rounded as outputs are, or an output of exactly 0.3 would be above max = 0.3.
        if expected.min is not None and not values.min() >= np.float32(expected.min):
            return f"gives {name} = {values.min():g}, but must give at least {expected.min:g}"
        if expected.max is not None and not values.max() <= np.float32(expected.max):
            return f"gives {name} = {values.max():g}, but must give at most {expected.max:g}"
    return ""


def _values(expected: Expectation, name: str, outputs: Mapping[str, Array]) -> Array:
    """Return the values that an expectation is about. Raises CaseMismatchError."""
    numbers = {key: array for key, array in outputs.items() if array.dtype.kind != "U"}
    array = numbers.get(expected.output)
    if array is None or (expected.index or 0) >= array.size:
        listing = ", ".join(f"{key} {array.shape}" for key, array in numbers.items()) or "only text"
        raise CaseMismatchError(
            f"expect.{name:.60} is not a numeric output of the model, which gives {listing}"
        )
    values = array.ravel().astype(np.float32)
    return values if expected.index is None else values[expected.index : expected.index + 1]
