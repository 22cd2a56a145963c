"""Finds the values that lose their decimals in a model's float32 input. This module does no I/O."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

import numpy as np

from flockmq_agent.contract.payloads.problem import NOTE
from flockmq_agent.core.problems.finding import ProblemFinding
from flockmq_agent.inference.local.input_sources import LatestValue
from flockmq_agent.inference.local.local_topics import LocalPath
from flockmq_agent.inference.local.windows import Window

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from flockmq_agent.core.interfaces.backend import TensorInfo
    from flockmq_agent.inference.local.field_inputs import ValueFields
    from flockmq_agent.world.snapshot import Snapshot
    from flockmq_agent.world.values.paths import ValuePath

COARSE: Final = 2.0**17
"""From here on, float32 has steps of more than 0.01. All UTM coordinates are larger, and air pressure in Pa is not."""


def rounding_problems(
    fields: ValueFields, tensors: Sequence[TensorInfo], world: Snapshot, now_ns: int
) -> Iterator[ProblemFinding]:
    """Yield a note for each input of a model whose current value is too large to keep two decimals."""
    for tensor in tensors:
        paths = _paths(fields, tensor.name) if tensor.is_float else ()
        in_world = (path for path in paths if not isinstance(path, LocalPath))
        matches = ((path, match.value) for path in in_world for match in path.find(world, now_ns))
        for path, value in matches:
            if (number := _rounded_number(value)) is not None:
                yield ProblemFinding(
                    "model", f"the input {path} loses its precision",
                    f"the model takes float32, so it gets {number} as {float(np.float32(number))}",
                    "publish the value relative to a nearby origin, or give the model a float64 input",
                    NOTE, about=f"precision of inputs.{tensor.name}",
                )  # fmt: skip
                break


def _paths(fields: ValueFields, name: str) -> Iterator[ValuePath]:
    for source in fields.sources_of(name):
        if isinstance(source, LatestValue):
            yield source.path
        elif isinstance(source, Window):
            yield from source.paths


def _rounded_number(value: Any) -> float | None:
    """Return a number, or the first of a position's coordinates, that float32 changes by its size alone."""
    for number in value[:3] if isinstance(value, list) else [value]:
        has_decimals = isinstance(number, float) and number % 1
        if has_decimals and abs(number) >= COARSE and float(np.float32(number)) != number:
            return float(number)
    return None
