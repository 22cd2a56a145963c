"""What `Device.model_inputs` returns."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from flockmq_agent.core.interfaces.backend import Array


class CurrentInputs(NamedTuple):
    """The inputs of a device's model at one moment."""

    values: dict[str, Array]
    """By input, its numpy array."""
    rows: dict[str, tuple[str | None, ...]]
    """By input with `nearest`, the id of the object in each row, or None for an empty row."""
