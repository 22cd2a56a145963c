"""Converts the `timeout` that programs pass."""

from __future__ import annotations

import math
from numbers import Real

__all__ = ["timeout_ms"]


def timeout_ms(timeout: object) -> int:
    """Return a number of seconds in milliseconds.

    Raises:
        TypeError: It is no number.
        ValueError: It is negative or infinite.
    """
    if not isinstance(timeout, Real):
        raise TypeError(f"timeout must be a number of seconds, not {timeout!r}")
    if not 0 <= float(timeout) < math.inf:
        raise ValueError(f"timeout is {timeout}; write a number of seconds, such as 10")
    return round(float(timeout) * 1000)
