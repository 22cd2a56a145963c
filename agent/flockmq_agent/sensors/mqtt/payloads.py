"""Reads the payloads of other makers' programs and boards: JSON, or one plain value.

`text/written_values.py` decides what a text means. A number in JSON is one, but with more than 64 bits it is an id, and
stays as it was written. null, NaN and infinity are no values, and are left out.

On failure: `PayloadUnclear`, with what is wrong and what to do. Does no I/O.
"""

from __future__ import annotations

import json
import math
import re
from codecs import BOM_UTF8
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final

import orjson

from flockmq_agent.contract.limits import PAYLOAD_BYTES_MAX, READING_LEVELS_MAX
from flockmq_agent.contract.text.long_numbers import read_json
from flockmq_agent.contract.text.printable import one_line
from flockmq_agent.contract.text.written_values import (
    Notation,
    names_an_id,
    says_nothing,
    value_of,
)
from flockmq_agent.world.values.paths import fields_in, value_at

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

__all__ = [
    "VALUE",
    "FieldNotations",
    "PayloadUnclear",
    "parsed",
    "values_in",
    "values_of",
]

VALUE: Final = "value"
"""The field of a plain value whose mapping does not name one."""
TEXT_CHARACTERS_MAX: Final = 256
"""Of a plain text. Longer ones are files or logs. Guess."""
NOTATIONS_MAX: Final = 4_096
"""Fields whose notation is remembered: 16 of each reading. Those that were not sent for the longest time go. Guess."""
PLACE_CHARACTERS_MAX: Final = 512
"""Of a topic and field together. The notation of longer ones is not remembered, so all take at most 4 MB. Guess."""
SHOWN_MAX: Final = 6
"""Names that a message lists."""
SHOWN_CHARACTERS_MAX: Final = 40
"""Of a payload, in a message."""

_NOTHING: Final = object()


class PayloadUnclear(ValueError):
    """A payload gives no reading. The text says why, and what to do."""


class FieldNotations:
    """How the fields of a sensor's readings are written, so that each value means the same as others of its field.

    If that does not tell what a comma means, another field of the topic may: nobody writes 230,1 beside 1,250 for 1250.
    """

    def __init__(self) -> None:
        self._notations: dict[tuple[str, str], Notation] = {}
        """By topic and field: those that have shown something. The one that was sent last is at the end."""
        self._topics: dict[str, Notation] = {}
        """Those with a decimal comma in one of their fields, in the same order."""
        self._doubt = ""

    def value_of(self, topic: str, decimal: str, place: str, text: str) -> Any:
        """Return what a text means; None if it stands for no value.

        Args:
            topic: That of the payload.
            decimal: The decimal mark; `none` if texts are no numbers, and empty if nobody has said it.
            place: The field, with dots between levels.
            text: The text.
        """
        if decimal == "none":
            return text
        if names_an_id(place):
            return None if value_of(text) is None else text
        known = self._notations.get((topic, place))
        notation = known or Notation(decimal)
        has_shown = notation.note(text) or known is not None
        if has_shown and len(topic) + len(place) <= PLACE_CHARACTERS_MAX:
            _keep(self._notations, (topic, place), notation)
            if notation.decimal == ",":
                _keep(self._topics, topic, notation)
        if doubt := notation.doubt(text):
            notation = self._topics.get(topic, notation)
            if notation.doubt(text):
                self._doubt = f'{place} is {text}, which {doubt}; write decimal = "," or "."'
                return text
        value = value_of(text, notation)
        if notation.has_numbers and isinstance(value, str) and not says_nothing(text):
            self._doubt = (
                f"{place} was a number before, but {_shown(text)} is none, and stays text; if it has ids, write "
                'decimal = "none"'
            )
        return value

    def take_doubt(self) -> str:
        """Return which text since the last call stays one in doubt, and what to write; empty if none does."""
        doubt, self._doubt = self._doubt, ""
        return doubt


def _keep(notations: dict[Any, Notation], key: Any, notation: Notation) -> None:
    """Put a notation at the end. If there are too many, the first one goes."""
    notations.pop(key, None)
    notations[key] = notation
    if len(notations) > NOTATIONS_MAX:
        del notations[next(iter(notations))]


def _read_alone(place: str, text: str) -> Any:
    """Return what a text means without the others of its field."""
    del place
    return value_of(text)


def values_of(payload: bytes, fields: Mapping[str, str], field: str = "") -> dict[str, Any]:
    """Return the fields of a reading.

    Args:
        payload: As published.
        fields: By name in the reading: where the value is in the payload, as in `ENERGY.Power`. Empty: all are taken.
        field: The name of a plain value, or the only one that is taken.

    Raises:
        PayloadUnclear: There is no value in it.
    """
    return values_in(parsed(payload, has_name=bool(field)), fields, field)


def values_in(
    found: Any,
    fields: Mapping[str, str],
    field: str = "",
    read: Callable[[str, str], Any] = _read_alone,
) -> dict[str, Any]:
    """Return the fields of a reading from a parsed payload; see `values_of`. `read` gets each field and its text."""
    if not isinstance(found, dict):
        if fields:
            raise PayloadUnclear(
                f"{_shown(found)} is no JSON object; write field instead of fields"
            )
        found = {field or VALUE: found}
    elif fields or field:
        found = _selected(found, fields or {field: field})
    values: dict[str, Any] = _clean(found, READING_LEVELS_MAX, "", read)
    if not values:
        raise PayloadUnclear("it has no value (null or NaN); check the sensor behind it")
    return values


def parsed(payload: bytes, *, has_name: bool) -> Any:
    """Return the JSON value, or the plain text if that has a name. Raises PayloadUnclear."""
    if len(payload) > PAYLOAD_BYTES_MAX:
        raise PayloadUnclear(
            f"it has {len(payload):,} bytes, and a reading at most {PAYLOAD_BYTES_MAX:,}; choose another topic"
        )
    try:
        text = (
            payload.removeprefix(BOM_UTF8).decode().strip(" \t\r\n\0")
        )  # some boards send C's last zero
    except UnicodeDecodeError:
        raise PayloadUnclear(
            "it is no text in UTF-8; send it in that encoding, or choose another topic"
        ) from None
    if text[:1] in {"{", "["}:
        return _parsed_json(text)
    if text[:1] == '"' or text in {"true", "false", "null"}:
        with suppress(orjson.JSONDecodeError):
            return orjson.loads(text)
    if not has_name and isinstance(value_of(text), str) and not Notation().doubt(text):
        raise PayloadUnclear(
            f"{_shown(text)} is neither JSON nor a number; to publish it as text, name it with field"
        )
    if len(text) > TEXT_CHARACTERS_MAX:
        raise PayloadUnclear(
            f"it is a text of {len(text):,} characters, and a value has at most {TEXT_CHARACTERS_MAX}; "
            "choose another topic"
        )
    return text


def _parsed_json(text: str) -> Any:
    """Return an object or array, also with NaN in it, as Python and some boards write it. Raises PayloadUnclear."""
    try:
        return read_json(text)
    except (ValueError, RecursionError) as error:
        problem = error
    try:
        return json.loads(
            re.sub(r"(?<=[:,\[])\s*-?(nan|inf)\s*(?=[,}\]])", "null", text, flags=re.IGNORECASE)
        )
    except RecursionError:
        raise PayloadUnclear("it is nested too deep; choose another topic") from None
    except ValueError:
        raise PayloadUnclear(
            f"it is no valid JSON ({problem}); correct the program that sends it"
        ) from None


def _selected(found: dict[str, Any], fields: Mapping[str, str]) -> dict[str, Any]:
    """Return the values at these places. Raises PayloadUnclear if there is none."""
    values = {}
    for name, place in fields.items():
        value = value_at(found, place, _NOTHING)
        if value is not _NOTHING:
            values[name] = value
    if not values:
        places = " or ".join(list(fields.values())[:SHOWN_MAX])
        raise PayloadUnclear(f"it has no {places}; correct fields, since it has {fields_in(found)}")
    return values


def _clean(value: Any, levels: int, place: str, read: Callable[[str, str], Any]) -> Any:
    """Return a value as this module defines it; None if there is none. Raises PayloadUnclear."""
    if isinstance(value, str):
        return read(place, value)
    if isinstance(value, float):
        return value if math.isfinite(value) else None
    if not isinstance(value, dict | list):
        return value
    if not levels:
        raise PayloadUnclear(
            f"it is nested deeper than {READING_LEVELS_MAX} levels; choose values with fields"
        )
    if isinstance(value, list):
        return [_clean(each, levels - 1, place, read) for each in value]
    start = f"{place}." if place else ""
    cleaned = {
        name: _clean(each, levels - 1, f"{start}{name}", read) for name, each in value.items()
    }
    return {name: each for name, each in cleaned.items() if each is not None and each != {}}


def _shown(value: object) -> str:
    text = one_line(value)
    return text if len(text) <= SHOWN_CHARACTERS_MAX else f"{text[:SHOWN_CHARACTERS_MAX]}…"
