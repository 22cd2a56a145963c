"""Lets older programs use `Floor.knows_nearest` as either a flag or a method. flockmq itself uses neither form."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable


class FlagOrMethod(int):
    """A truth value, as in release 0.9.0, that can also be called with a time, as in 0.10.0."""

    _at: Callable[[int], bool]

    @classmethod
    def of(cls, at: Callable[[int], bool], *, value: bool) -> FlagOrMethod:
        """Combine a method that takes a monotonic time with the value of the flag."""
        flag = cls(value)
        flag._at = at
        return flag

    def __call__(self, now_ns: int) -> bool:
        """Return the value at a monotonic time."""
        return self._at(now_ns)
