"""Serialises programs' values as JSON: mappings, lists, numbers, dataclasses, msgspec structs and numpy arrays.

NaN and infinity are rejected. JSON has neither, and writing `null` instead would look like an omitted value.
"""

from __future__ import annotations

import json
import math
from collections.abc import Mapping
from decimal import Decimal
from typing import Any, Final

import msgspec

_BYTES: Final = (bytes, bytearray, memoryview)


def write_json(value: object, *, allow_nan: bool = False) -> str:
    """Return a value as JSON text. With `allow_nan`, NaN and infinity are written as `json.dumps` writes them.

    Raises:
        TypeError: Part of the value cannot be written as JSON.
        ValueError: The value contains NaN or infinity; the message says where.
        RecursionError: The value contains itself.
    """
    plain = to_builtins(value, (Decimal, *_BYTES))
    try:
        return _encode_with_nan(plain) if allow_nan else _encode(plain)
    except ValueError as error:
        if non_finite := _not_finite(plain):
            path, number = non_finite
            name = "NaN" if math.isnan(number) else "infinity"
            raise ValueError(f"{path or 'the value'} is {name}; write None instead") from None
        raise ValueError(str(error)) from None


def to_builtins(value: object, as_they_are: tuple[type, ...] = (Decimal,)) -> Any:
    """Convert a value to built-in types. A `Decimal` becomes a number, whereas msgspec would write a string."""
    if isinstance(value, Decimal):
        number = float(value)
        return int(value) if number.is_integer() else number
    return msgspec.to_builtins(
        value, str_keys=True, builtin_types=as_they_are, enc_hook=_other_to_builtins
    )


class _Encoder(json.JSONEncoder):
    def default(self, value: object) -> Any:
        """Convert a `Decimal` to a number. Reject bytes, since they might mean text or a number."""
        if isinstance(value, _BYTES):
            raise TypeError(f"{bytes(value)[:32]!r} is bytes, not text; add .decode()")
        return to_builtins(value)


_encode: Final = _Encoder(allow_nan=False, ensure_ascii=False, separators=(",", ":")).encode
_encode_with_nan: Final = _Encoder(ensure_ascii=False, separators=(",", ":")).encode


def _other_to_builtins(value: object) -> Any:
    """Convert types that msgspec does not support: other mappings, and numpy scalars and arrays."""
    if isinstance(value, Mapping):
        return dict(value)
    is_single = getattr(value, "shape", None) == ()
    if is_single and str(getattr(value, "dtype", "")) in {"float16", "float32"}:
        # Use the shortest decimal form: 21.1 in 32 bits would become 21.100000381469727 in 64.
        return float(str(value))
    to_list = getattr(value, "tolist", None)  # numpy need not be installed or loaded
    if to_list is None:
        raise TypeError(f"{type(value).__name__} cannot be written as JSON")
    return to_list()


def _not_finite(value: object, path: str = "") -> tuple[str, float] | None:
    """Return the path of the first NaN or infinity, such as `ranges[3]`, and its value."""
    if isinstance(value, float | Decimal):
        return None if math.isfinite(value) else (path, float(value))
    inner: list[tuple[str, object]] = []
    if isinstance(value, dict):
        inner = [(f"{path}.{name}".lstrip("."), child) for name, child in value.items()]
    elif isinstance(value, list | tuple):
        inner = [(f"{path}[{number}]", child) for number, child in enumerate(value)]
    return next(
        (non_finite for name, child in inner if (non_finite := _not_finite(child, name))), None
    )
