"""Counts surges: a command that leaps up and is taken back at once, as when a detector misses somebody."""

from __future__ import annotations

from collections import deque
from itertools import pairwise
from typing import Final

__all__ = ["Surges"]

LEAP_MPS: Final = 0.5
"""The least rise from one step to the next, and the least fall afterwards."""
STEPS: Final = 12
"""The steps before a fall in which the leap must lie: about a second."""


class Surges:
    """Follows a command, ten times a second."""

    def __init__(self) -> None:
        self.count = 0
        self._recent = deque([0.0], STEPS)

    def add(self, command_mps: float) -> None:
        """Note the command of one step."""
        if any(
            high - low >= LEAP_MPS and high - command_mps >= LEAP_MPS
            for low, high in pairwise(self._recent)
        ):
            self.count += 1
            self._recent.clear()
        self._recent.append(command_mps)
