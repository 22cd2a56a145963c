"""Discrete Laplace (two-sided geometric) noise, for differential privacy of numbers that leave a device.

The noise hides individual people, vehicles and small differences. It is integer-valued, because the rounding errors of
floating-point noise leave gaps in the distribution that reveal the true value (Mironov, 2012). Source: Ghosh,
Roughgarden and Sundararajan, 2009.
"""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

import numpy as np

if TYPE_CHECKING:
    from collections.abc import Callable

    import numpy.typing as npt


def noise(
    size: int, scale: float, random: Callable[[int], bytes] = os.urandom
) -> npt.NDArray[np.int64]:
    """Return random integers around 0, each with a probability proportional to e^(-|integer| / scale).

    Args:
        size: The number of integers.
        scale: Their typical magnitude, at most `NOISE_MAX` of `flockmq_agent/contract/limits.py`.
        random: Source of random bytes.
    """
    uniform = np.frombuffer(random(16 * size), np.uint64).reshape(2, size) >> np.uint64(11)
    probabilities = (uniform + 0.5) * 2.0**-53
    # The difference of two geometric variables has this distribution.
    first, second = np.floor(-np.log(probabilities) * scale).astype(np.int64)
    return np.asarray(first - second)
