"""What `Device.model_inputs` returns."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from flockmq_agent.core.interfaces.backend import Array


class CurrentInputs(NamedTuple):
    """The inputs of a device's model at one moment.

    Attributes:
        values: By input, its array.
        rows: By input with `nearest`, the id of the object in each row, or None for an empty row.
    """

    values: dict[str, Array]
    rows: dict[str, tuple[str | None, ...]]
