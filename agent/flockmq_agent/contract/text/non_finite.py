"""Reads `NaN` and `Infinity`, which JSON lacks, but which Python's `json.dumps` writes for an unknown number.

They are decoded like `null`; `contract/failed_fields.py` tells the two apart. This module does no I/O.
"""

import json
import math
import re
from typing import Any, Final

import orjson

_STRING_OR_CONSTANT: Final = re.compile(rb'("(?:[^"\\]++|\\.)*+"?)|NaN|-?Infinity', re.DOTALL)
"""The closing quote is optional, so that an unterminated string is not searched again from each escaped quote."""


def with_nulls(payload: bytes) -> bytes:
    """Return JSON with `null` in place of each non-finite number. Strings stay as they are."""
    if not _may_have_one(payload):
        return payload
    return _STRING_OR_CONSTANT.sub(lambda match: match[1] or b"null", payload)


def read_with_nulls(payload: bytes) -> Any:
    """Parse JSON, with None for each non-finite number. Raises orjson.JSONDecodeError."""
    try:
        return orjson.loads(payload)
    except orjson.JSONDecodeError:
        return orjson.loads(with_nulls(payload))


def non_finite_fields(payload: bytes) -> dict[str, float]:
    """Return the top-level fields of a JSON object whose values are not finite."""
    try:
        fields = json.loads(payload) if _may_have_one(payload) else None
    except (ValueError, RecursionError):
        return {}
    items = fields.items() if isinstance(fields, dict) else ()
    return {key: value for key, value in items if is_non_finite(value)}


def describe_non_finite(payload: bytes, *keys: str) -> str:
    """Describe the first such field among the keys, or among all, as in "x is NaN"; empty if there is none."""
    for key, value in non_finite_fields(payload).items():
        if not keys or key in keys:
            return f"{json.dumps(key)[1:-1]:.40} is {json.dumps(value)}"
    return ""


def is_non_finite(value: object) -> bool:
    """Return whether a value is NaN or infinite."""
    return isinstance(value, float) and not math.isfinite(value)


def _may_have_one(payload: bytes) -> bool:
    return b"NaN" in payload or b"Infinity" in payload
