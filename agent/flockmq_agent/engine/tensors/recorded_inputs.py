"""Copies and restores model inputs, so that another version of the model can run on the same input."""

from __future__ import annotations

from typing import Any

import numpy as np

from flockmq_agent.engine.results import InputRefused


def copy_input(model_input: Any) -> Any:
    """Return a copy of a model input, which is an array or a dictionary of named arrays."""
    if isinstance(model_input, dict):
        return {name: np.array(values) for name, values in model_input.items()}
    return model_input.copy()


def restore_input(model_input: Any, into: Any) -> None:
    """Write a saved input into a model's input array, or into its dictionary of named inputs.

    Raises:
        InputRefused: The model expects a different shape.
    """
    if isinstance(model_input, dict):
        into.update(model_input)
    elif into.shape != model_input.shape:
        raise InputRefused(
            f"the input has the shape {model_input.shape}, but the model takes {into.shape}"
        )
    else:
        np.copyto(into, model_input)
