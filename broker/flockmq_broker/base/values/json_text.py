"""Writes what programs pass as JSON: mappings, lists, numbers, dataclasses, msgspec structs and numpy's arrays.

NaN and infinity are refused. JSON has neither, and `null` in their place would pass for a value that was left out.
"""

from __future__ import annotations

import json
import math
from collections.abc import Mapping
from decimal import Decimal
from typing import Any, Final

import msgspec

__all__ = ["to_builtins", "write_json"]

_BYTES: Final = (bytes, bytearray, memoryview)


def write_json(value: object) -> str:
    """Return a value as JSON text.

    Raises:
        TypeError: Something in it cannot be written as JSON.
        ValueError: It contains NaN or infinity; the text says where.
        RecursionError: It contains itself.
    """
    plain = to_builtins(value, (Decimal, *_BYTES))
    try:
        return _encode(plain)
    except ValueError as error:
        if found := _not_finite(plain):
            place, number = found
            name = "NaN" if math.isnan(number) else "infinity"
            raise ValueError(f"{place or 'the value'} is {name}; write None instead") from None
        raise ValueError(str(error)) from None


def to_builtins(value: object, as_they_are: tuple[type, ...] = (Decimal,)) -> Any:
    """Convert what JSON writers do not know. msgspec would write a `Decimal` as text."""
    if isinstance(value, Decimal):
        number = float(value)
        return int(value) if number.is_integer() else number
    return msgspec.to_builtins(
        value, str_keys=True, builtin_types=as_they_are, enc_hook=_other_to_builtins
    )


class _Encoder(json.JSONEncoder):
    def default(self, value: object) -> Any:
        """Return a number for a `Decimal`; refuse bytes, which may be text or a number."""
        if isinstance(value, _BYTES):
            raise TypeError(f"{bytes(value)[:32]!r} is no text yet; add .decode()")
        return to_builtins(value)


_encode: Final = _Encoder(allow_nan=False, ensure_ascii=False, separators=(",", ":")).encode


def _other_to_builtins(value: object) -> Any:
    """Convert what msgspec does not know: other mappings, and numpy's numbers and arrays."""
    if isinstance(value, Mapping):
        return dict(value)
    is_single = getattr(value, "shape", None) == ()
    if is_single and str(getattr(value, "dtype", "")) in {"float16", "float32"}:
        return float(str(value))  # 21.1 in 32 bits, which is 21.100000381469727 in 64
    to_list = getattr(value, "tolist", None)  # numpy need not be installed or loaded
    if to_list is None:
        raise TypeError(f"{type(value).__name__} cannot be written as JSON")
    return to_list()


def _not_finite(value: object, place: str = "") -> tuple[str, float] | None:
    """Return where the first NaN or infinity is, such as `ranges[3]`, and which of them."""
    if isinstance(value, float | Decimal):
        return None if math.isfinite(value) else (place, float(value))
    inner: list[tuple[str, object]] = []
    if isinstance(value, dict):
        inner = [(f"{place}.{name}".lstrip("."), each) for name, each in value.items()]
    elif isinstance(value, list | tuple):
        inner = [(f"{place}[{number}]", each) for number, each in enumerate(value)]
    return next((found for name, each in inner if (found := _not_finite(each, name))), None)
