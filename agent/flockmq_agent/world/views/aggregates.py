"""The functions `min`, `max`, `mean`, `sum` and `count` of value paths.

Booleans count as 1 and 0, and text such as `"21.5"` as its number. All functions but `count` ignore other values, such
as a sensor's `unavailable`. Sums are rounded only when they are read, so they do not depend on the order of the values
and are equal on all devices. This module does no I/O.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from typing import TYPE_CHECKING, Final, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Iterable

FUNCTIONS: Final = ("min", "max", "mean", "sum", "count")
_FRACTION_BITS: Final = 1_074
"""The fraction bits of the fixed-point numbers used for exact sums. Every float is a whole multiple of 2**-1074."""
_NUMBER_MAX: Final = 1e300
"""The greatest magnitude that aggregates accept. Larger numbers are ignored, so that no sum overflows."""


class AggregateValues(NamedTuple):
    """The result of each aggregate function. If no value is a number, all but the count (`values`) are None."""

    values: int = 0
    """The number of values, numeric or not, which is the result of the function `count`."""
    min: float | None = None
    max: float | None = None
    mean: float | None = None
    sum: float | None = None

    def result(self, function: str) -> float | None:
        """Return the result of a function; None if there is nothing that it could combine."""
        result: float | None = (
            self.values or None if function == "count" else getattr(self, function)
        )
        return result


class RunningStatistics:
    """Statistics that are updated as values are added and removed. None is ignored."""

    def __init__(self, values: Iterable[object] = ()) -> None:
        self._values = 0
        self._numbers: list[float] = []
        """The numeric values, sorted."""
        self._scaled_sum = 0
        for value in values:
            self.add(value)

    def add(self, value: object) -> None:
        """Add a value."""
        self._values += value is not None
        if (number := number_in(value)) is not None:
            insort(self._numbers, number)
            self._scaled_sum += _scaled(number)

    def remove(self, value: object) -> None:
        """Remove a value that was added."""
        self._values -= value is not None
        if (number := number_in(value)) is not None:
            del self._numbers[bisect_left(self._numbers, number)]
            self._scaled_sum -= _scaled(number)

    def frozen(self) -> AggregateValues:
        """Return the present results."""
        numbers, scaled_sum = self._numbers, self._scaled_sum
        if not numbers:
            return AggregateValues(self._values)
        mean = scaled_sum / (len(numbers) << _FRACTION_BITS)
        total = scaled_sum / (1 << _FRACTION_BITS)
        return AggregateValues(self._values, numbers[0], numbers[-1], mean, total)


def number_in(value: object) -> float | None:
    """Return the number that a JSON value stands for; None if it is not numeric."""
    if isinstance(value, str):
        from flockmq_agent.contract.text.written_values import value_of  # noqa: PLC0415 - few devices need it

        value = value_of(value)
    return float(value) if isinstance(value, int | float) and abs(value) <= _NUMBER_MAX else None


def _scaled(number: float) -> int:
    numerator, denominator = number.as_integer_ratio()
    return numerator << (_FRACTION_BITS + 1 - denominator.bit_length())
