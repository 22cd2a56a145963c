"""Reads JSON with whole numbers that are too long for most programs."""

import json
import re
from typing import Any, Final

import orjson

__all__ = ["may_have_long_number", "read_json"]

may_have_long_number: Final = re.compile(r"\d{19}").search
"""Finds what may be a whole number of more than 64 bits in a JSON text, which is an id."""
_BITS_64: Final = range(-(2**63), 2**64)


def read_json(text: str) -> Any:
    """Read JSON. Whole numbers of more than 64 bits stay text, since programs would read others.

    Raises:
        ValueError: It is no JSON.
        RecursionError: It is nested too deep.
    """
    return json.loads(text, parse_int=_whole) if may_have_long_number(text) else orjson.loads(text)


def _whole(digits: str) -> int | str:
    number = int(digits) if len(digits) <= 20 else 2**64
    return number if number in _BITS_64 else digits
