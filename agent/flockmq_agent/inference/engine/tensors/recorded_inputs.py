"""Keeps what a model ran on, so that another version of it can run on the same."""

from __future__ import annotations

from typing import Any

import numpy as np

from flockmq_agent.inference.engine.results import InputRefused

__all__ = ["copy_of", "fill_again"]


def copy_of(given: Any) -> Any:
    """Return a copy of a model's input, or of its inputs by name."""
    if isinstance(given, dict):
        return {name: np.array(values) for name, values in given.items()}
    return given.copy()


def fill_again(given: Any, into: Any) -> None:
    """Fill a model's input, or its inputs by name, with what was kept.

    Raises:
        InputRefused: The model takes another shape.
    """
    if isinstance(given, dict):
        into.update(given)
    elif into.shape != given.shape:
        raise InputRefused(f"it was given {given.shape}, and takes {into.shape}")
    else:
        np.copyto(into, given)
