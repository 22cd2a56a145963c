"""Inputs that never repeat, so that every answer is computed and none comes from a cache."""

from __future__ import annotations

from typing import TYPE_CHECKING
from zlib import crc32

import numpy as np

if TYPE_CHECKING:
    from flockmq_agent.core.interfaces.backend import FloatArray

__all__ = ["UniqueInputs"]


class UniqueInputs:
    """The inputs of one sender, the same in each run.

    Args:
        sender: Its name; each has inputs of its own.
    """

    def __init__(self, sender: str) -> None:
        self._random = np.random.default_rng(crc32(sender.encode()))

    def take(self, count: int, shape: tuple[int, ...]) -> list[FloatArray]:
        """Return the next inputs, as float32 from 0 to 1."""
        return [self._random.random(shape, np.float32) for _ in range(count)]
