"""Derives the number of new sightings (people, vehicles, events) from consecutive sensor readings.

Most sensors report a rising number: crossings since the start, objects in view, or true while somebody is present. Each
increase is counted. A decrease means that the sensor was reset or somebody has left, and sets a new baseline.

This module does no I/O.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from flockmq_agent.contract.limits import COUNT_MAX
from flockmq_agent.contract.text.written_values import value_of

if TYPE_CHECKING:
    from collections.abc import Sequence

NUMBERS_MAX: Final = 64
"""Maximum length of an array of numbers in a reading. The value is an estimate, not measured."""
AT_ONCE_MAX: Final = 1_000_000
"""Maximum increase in one reading, as for the fleet's counters. A larger one is an error, and would corrupt the hour's
total."""


class InvalidCountError(ValueError):
    """A value cannot be used as a count. The message is one line with the reason."""


def numbers_of(value: object) -> tuple[int, ...]:
    """Convert a scalar or an array to a tuple of counts. True counts as 1.

    Raises:
        InvalidCountError: The value is not a valid count.
    """
    if not isinstance(value, list | tuple):
        return (_number(value),)
    if len(value) > NUMBERS_MAX:
        raise InvalidCountError(f"it has {len(value)} numbers; the limit is {NUMBERS_MAX}")
    return tuple(map(_number, value))


def _number(value: object) -> int:
    if isinstance(value, str):
        value = value_of(value)
    if not isinstance(value, int | float) or value != value // 1:
        raise InvalidCountError(f"{value!r:.40} is not a whole number")
    if not 0 <= value <= COUNT_MAX:
        raise InvalidCountError(f"{value} is below 0" if value < 0 else f"{value} is too large")
    return int(value)


def total_increase(before: Sequence[int] | None, now: Sequence[int]) -> int:
    """Return the sum of the increases between two readings. Decreases are ignored.

    Args:
        before: The numbers of the previous reading; None if there was none, in which case the result is 0.
        now: The numbers of the current reading.

    Raises:
        InvalidCountError: The increase is implausibly large.
    """
    if before is None or len(before) != len(now):
        return 0
    return checked_increase(sum(max(0, new - old) for old, new in zip(before, now, strict=True)))


def checked_increase(number: int) -> int:
    """Check that the increase in one reading is plausible, and return it.

    Raises:
        InvalidCountError: The increase exceeds AT_ONCE_MAX.
    """
    if number > AT_ONCE_MAX:
        raise InvalidCountError(
            f"count rose by {number} in one reading; the limit is {AT_ONCE_MAX}"
        )
    return number
