"""What an agent gets from its model."""

from __future__ import annotations

from typing import Any

from rover_control.errors import UsageError


class Result:
    """One result of the rover's model.

    Args:
        message: The decoded inference result.

    Attributes:
        outputs: The model's outputs by name, without leading dimensions of size 1. So the shape (1, 1) gives a
            number, and the shape (1, 2) gives a list of two.
        rows: For each input with `nearest`, the id of the object in each row, or None for an empty row.
        message: The whole inference result, with fields such as `version` and `best`.
    """

    def __init__(self, message: dict[str, Any]) -> None:
        self.message = message
        self.outputs: dict[str, Any] = _Outputs(message.get("outputs", ()))
        self.rows: dict[str, list[str | None]] = _Rows(message.get("rows", ()))
        for name, value in self.outputs.items():
            self.outputs[name] = _squeezed(value)


class _Outputs(dict[str, Any]):
    def __missing__(self, name: str) -> Any:
        raise UsageError(
            f"the model has no output {name!r}; use one of {list(self)}, or rename the output in the model"
        )


class _Rows(dict[str, Any]):
    def __missing__(self, name: str) -> Any:
        raise UsageError(
            f"the result has no rows {name!r}; use one of {list(self)}, or add an input with `nearest` to rover.toml"
        )


def _squeezed(value: Any) -> Any:
    while isinstance(value, list) and len(value) == 1:
        value = value[0]
    return value
