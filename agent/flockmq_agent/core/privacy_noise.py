"""Noise that hides single people, vehicles and small differences in numbers that leave a device.

It is made of integers: a geometric distribution on both sides has no gaps through which rounding errors of floats would
show the value (Mironov, 2012). Source: Ghosh, Roughgarden and Sundararajan, 2009.
"""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

import numpy as np

if TYPE_CHECKING:
    from collections.abc import Callable

    import numpy.typing as npt

__all__ = ["noise"]


def noise(
    size: int, scale: float, random: Callable[[int], bytes] = os.urandom
) -> npt.NDArray[np.int64]:
    """Return integers around 0, each with a probability in proportion to e^(-|integer| / scale).

    Args:
        size: How many.
        scale: Their usual size, at most `NOISE_MAX` of `flockmq_agent/contract/limits.py`.
        random: Returns random bytes.
    """
    uniform = np.frombuffer(random(16 * size), np.uint64).reshape(2, size) >> np.uint64(11)
    chances = (uniform + 0.5) * 2.0**-53
    # The difference of two geometric variables has this distribution.
    first, second = np.floor(-np.log(chances) * scale).astype(np.int64)
    return np.asarray(first - second)
