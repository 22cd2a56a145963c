"""The payload of a message that a program publishes: bytes and text as they are, anything else as JSON."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from typing import Any, Final, TypeAlias, TypeGuard

from flockmq_broker.base.values.json_text import write_json

__all__ = ["Payload", "is_written", "json_value", "payload_bytes"]

Payload: TypeAlias = (
    bytes | bytearray | memoryview | str | float | Mapping[str, Any] | Sequence[Any]
)
"""Bytes and text are sent as they are, and anything else as JSON."""
_SHOWN_MAX: Final = 40


def is_written(payload: object) -> TypeGuard[bytes | bytearray | memoryview | str]:
    """Return whether a payload is bytes or text already."""
    return isinstance(payload, bytes | bytearray | memoryview | str)


def payload_bytes(payload: object) -> bytes:
    """Convert a payload that a program passed.

    Raises:
        TypeError: It is None, or cannot be written as JSON.
        ValueError: It contains NaN or infinity.
    """
    match payload:
        case str():
            return payload.encode()
        case bytes() | bytearray() | memoryview():
            return bytes(payload)
        case None:
            raise TypeError('the payload is None; write b"" for an empty one, or "null" for JSON')
    return write_json(payload).encode()


def json_value(payload: bytes, what: str) -> Any:
    """Return the value of a JSON payload.

    Raises:
        ValueError: It is no JSON. The text names `what`.
    """
    try:
        return json.loads(payload)
    except (ValueError, RecursionError):
        raise ValueError(f"{what} is no JSON: {payload[:_SHOWN_MAX]!r}") from None
