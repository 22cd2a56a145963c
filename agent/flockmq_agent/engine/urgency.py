"""Marks an inference whose result a motor waits for (`worker/process.py`)."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Callable


class Urgency(NamedTuple):
    """How to spend the time until an urgent result."""

    meanwhile: Callable[[], None]
    """Called while the worker computes."""
    is_of_step: bool = False
    """Whether a robot's steady step has caused the run. Otherwise an obstacle may be waiting to be relayed."""
