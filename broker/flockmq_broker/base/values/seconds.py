"""Validates the `timeout` argument of the public API, and converts it to milliseconds."""

from __future__ import annotations

import math
from numbers import Real


def timeout_ms(timeout: object) -> int:
    """Convert a number of seconds to milliseconds.

    Raises:
        TypeError: The timeout is not a number.
        ValueError: The timeout is negative or infinite.
    """
    if not isinstance(timeout, Real):
        raise TypeError(f"timeout must be a number of seconds, not {timeout!r}")
    if not 0 <= float(timeout) < math.inf:
        raise ValueError(f"timeout is {timeout}; write a number of seconds, such as 10")
    return round(float(timeout) * 1000)
