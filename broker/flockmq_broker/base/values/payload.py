"""Converts the payloads that programs publish: bytes and text stay as they are, anything else becomes JSON."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from typing import Any, Final, TypeAlias, TypeGuard

from flockmq_broker.base.values.json_text import write_json

Payload: TypeAlias = (
    bytes | bytearray | memoryview | str | float | Mapping[str, Any] | Sequence[Any]
)
"""Bytes and text are sent as they are, and anything else as JSON."""
_SHOWN_MAX: Final = 40


def is_bytes_or_text(payload: object) -> TypeGuard[bytes | bytearray | memoryview | str]:
    """Return whether a payload is already bytes or text."""
    return isinstance(payload, bytes | bytearray | memoryview | str)


def payload_bytes(payload: object) -> bytes:
    """Convert a program's payload to bytes.

    Raises:
        TypeError: The payload is None, or cannot be written as JSON.
        ValueError: The payload contains NaN or infinity.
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
    """Parse a JSON payload.

    Raises:
        ValueError: The payload is not JSON. The message calls it `what`.
    """
    try:
        return json.loads(payload)
    except (ValueError, RecursionError):
        raise ValueError(f"{what} is not JSON: {payload[:_SHOWN_MAX]!r}") from None
