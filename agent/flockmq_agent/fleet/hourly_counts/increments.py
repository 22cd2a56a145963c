"""Finds in readings how many people, vehicles or events a sensor has counted since the reading before. No I/O.

Most sensors give a number that rises: crossings since the start, objects in view, or true while somebody is there. What
it rises by counts. A number that falls has been reset, or somebody has left, and is the new start.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from flockmq_agent.contract.limits import COUNT_MAX
from flockmq_agent.contract.text.written_values import value_of

if TYPE_CHECKING:
    from collections.abc import Sequence

__all__ = ["NotCounted", "numbers_of", "risen"]

NUMBERS_MAX: Final = 64
"""Numbers in an array. Guess."""
AT_ONCE_MAX: Final = 1_000_000
"""Of one reading, as for the fleet's counters. More is a mistake, and would spoil the hour."""


class NotCounted(ValueError):
    """A value is no count; the message is one line with the reason."""


def numbers_of(value: object) -> tuple[int, ...]:
    """Return a value as numbers: one, or those of an array. True counts as 1.

    Raises:
        NotCounted: It is no count.
    """
    if not isinstance(value, list | tuple):
        return (_number(value),)
    if len(value) > NUMBERS_MAX:
        raise NotCounted(f"it has {len(value)} numbers, and {NUMBERS_MAX} are possible")
    return tuple(map(_number, value))


def _number(value: object) -> int:
    if isinstance(value, str):
        value = value_of(value)
    if not isinstance(value, int | float) or value != value // 1:
        raise NotCounted(f"{value!r:.40} is no whole number")
    if not 0 <= value <= COUNT_MAX:
        raise NotCounted(f"{value} is below 0" if value < 0 else f"{value} is too large")
    return int(value)


def risen(before: Sequence[int] | None, now: Sequence[int]) -> int:
    """Return by how much numbers have risen, all together; falling ones do not count.

    Args:
        before: The same numbers in the reading before; None if there was none. Then nobody knows what is new.
        now: The numbers.

    Raises:
        NotCounted: It is so much that it must be a mistake.
    """
    if before is None or len(before) != len(now):
        return 0
    return at_once(sum(max(0, new - old) for old, new in zip(before, now, strict=True)))


def at_once(number: int) -> int:
    """Return how many are new in one reading.

    Raises:
        NotCounted: There are so many that it must be a mistake.
    """
    if number > AT_ONCE_MAX:
        raise NotCounted(f"{number} at once is a mistake")
    return number
