"""JSON parsing that keeps integers of more than 64 bits as strings."""

import json
import re
from typing import Any, Final

import orjson

may_have_long_number: Final = re.compile(r"\d{19}").search
"""Searches a JSON text for what may be an integer of more than 64 bits. Such a number is an id."""
_BITS_64: Final = range(-(2**63), 2**64)


def read_json(text: str) -> Any:
    """Parse JSON. Integers of more than 64 bits become strings, since most programs would round them.

    Raises:
        ValueError: The text is not JSON.
        RecursionError: The text is nested too deeply.
    """
    return json.loads(text, parse_int=_whole) if may_have_long_number(text) else orjson.loads(text)


def _whole(digits: str) -> int | str:
    number = int(digits) if len(digits) <= 20 else 2**64
    return number if number in _BITS_64 else digits
