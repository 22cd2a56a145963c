"""Parses MQTT payloads from third-party programs and boards: JSON, or one plain value.

`text/written_values.py` decides what a text means. A JSON number stays a number, except that one with more than 64 bits
is an id and is kept as text. null, NaN and infinity are omitted, but the reading remembers which fields were NaN or
infinite (`contract/failed_fields.py`).

A payload that yields no reading raises `ForeignPayloadError`, which says what is wrong and what to do. This module does
no I/O.
"""

from __future__ import annotations

import json
import math
import re
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final

import orjson

from flockmq_agent.contract.failed_fields import Failure, ReadingWithOmissions, failure_in
from flockmq_agent.contract.limits import PAYLOAD_BYTES_MAX, READING_LEVELS_MAX
from flockmq_agent.contract.text.long_numbers import read_json
from flockmq_agent.contract.text.printable import one_line
from flockmq_agent.contract.text.written_values import (
    Notation,
    is_id_field,
    is_placeholder,
    value_of,
)
from flockmq_agent.world.values.paths import fields_in
from flockmq_agent.world.views.fields import value_at
from flockmq_broker.api.runtime import store_newest

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

VALUE: Final = "value"
"""The default field name for a plain value."""
TEXT_CHARACTERS_MAX: Final = 256
"""Maximum length of a plain text. Longer texts are files or logs. An estimate."""
NOTATIONS_MAX: Final = 4_096
"""Maximum fields whose notation is cached: 16 per reading; LRU eviction. An estimate."""
PATH_CHARACTERS_MAX: Final = 512
"""Maximum length of a topic plus field whose notation is cached, so that the cache takes at most 4 MB. An estimate."""
SHOWN_MAX: Final = 6
"""Maximum field names listed in an error message."""
SHOWN_CHARACTERS_MAX: Final = 40
"""Maximum characters of a payload quoted in an error message."""

_NOTHING: Final = object()


class ForeignPayloadError(ValueError):
    """A payload yields no reading. The message says why, and what to do."""


class NoValueError(ForeignPayloadError):
    """A payload has nothing but null, NaN or infinity. `failure` is None if it has only null."""

    def __init__(self, failure: Failure | None) -> None:
        super().__init__("it has no value (null or NaN); check the sensor behind it")
        self.failure = failure and failure._replace(is_total=True)


class FieldNotations:
    """The number format of each field of a sensor's readings, so that a field's values are parsed consistently.

    If a field's own values do not show what a comma means, another field of the same topic may: nobody writes 230,1
    beside 1,250 for 1250.
    """

    def __init__(self) -> None:
        self._notations: dict[tuple[str, str], Notation] = {}
        """By topic and field: the notations for which there is evidence, least recently used first."""
        self._topics: dict[str, Notation] = {}
        """By topic: the notation of a field with a decimal comma, if there is one; least recently used first."""
        self._ambiguity = ""

    def value_of(self, topic: str, decimal: str, path: str, text: str) -> Any:
        """Parse the text of a field; None if it stands for a missing value.

        Args:
            topic: The payload's topic.
            decimal: The configured decimal mark; `none` if texts are never numbers, and empty if it is not configured.
            path: The field's dotted path.
            text: The text.
        """
        if decimal == "none":
            return text
        if is_id_field(path):
            return None if value_of(text) is None else text
        stored_notation = self._notations.get((topic, path))
        notation = stored_notation or Notation(decimal)
        has_evidence = notation.note(text) or stored_notation is not None
        if has_evidence and len(topic) + len(path) <= PATH_CHARACTERS_MAX:
            store_newest(self._notations, (topic, path), notation, NOTATIONS_MAX)
            if notation.decimal == ",":
                store_newest(self._topics, topic, notation, NOTATIONS_MAX)
        if ambiguity := notation.ambiguity(text):
            notation = self._topics.get(topic, notation)
            if notation.ambiguity(text):
                self._ambiguity = f'{path} is {text}, which {ambiguity}; write decimal = "," or "."'
                return text
        value = value_of(text, notation)
        if notation.has_numbers and isinstance(value, str) and not is_placeholder(text):
            self._ambiguity = (
                f"{path} was a number before, but {_shown(text)} is not, and stays text; if the field contains ids, "
                'write decimal = "none"'
            )
        return value

    def pop_ambiguity(self) -> str:
        """Return and clear the warning about a value that stayed text because it is ambiguous; empty if none did."""
        ambiguity, self._ambiguity = self._ambiguity, ""
        return ambiguity


def values_in(
    content: Any,
    fields: Mapping[str, str],
    field: str,
    read: Callable[[str, str], Any],
) -> dict[str, Any]:
    """Return the fields of a reading.

    Args:
        content: The payload, from `parsed`.
        fields: Maps names in the reading to paths in the payload, such as `ENERGY.Power`. Empty: take all fields.
        field: The name for a plain value, or the only field to take from an object.
        read: Parses a field's text, given its path and the text.

    Raises:
        ForeignPayloadError: The payload contains no value.
    """
    if not isinstance(content, dict):
        if fields:
            raise ForeignPayloadError(
                f"{_shown(content)} is not a JSON object; write `field` instead of `fields`"
            )
        content = {field or VALUE: content}
    elif fields or field:
        content = _selected(content, fields or {field: field})
    values: dict[str, Any] = _clean(content, READING_LEVELS_MAX, "", read)
    failure = None if values == content else failure_in(content)
    if not values:
        raise NoValueError(failure)
    if failure is not None:
        values = ReadingWithOmissions(values)
        values.omitted = failure.fields
    return values


def parsed(
    payload: bytes, *, has_name: bool, bytes_max: int = PAYLOAD_BYTES_MAX, nan_as_null: bool = False
) -> Any:
    """Return the JSON value, or the plain text if it is a number or `has_name`. Raises ForeignPayloadError.

    An unquoted `nan` or `inf`, as C writes them, becomes that float, or None with `nan_as_null`.
    """
    if len(payload) > bytes_max:
        raise ForeignPayloadError(
            f"it has {len(payload):,} bytes, and the limit for a reading is {bytes_max:,}; choose another topic"
        )
    try:
        # Some boards send C's terminating zero.
        text = payload.decode("utf-8-sig").strip(" \t\r\n\0")
    except UnicodeDecodeError:
        raise ForeignPayloadError(
            "it is not UTF-8 text; send it in that encoding, or choose another topic"
        ) from None
    if text[:1] in {"{", "["}:
        return _parsed_json(text, nan_as_null=nan_as_null)
    if text[:1] == '"' or text in {"true", "false", "null"}:
        with suppress(orjson.JSONDecodeError):
            return orjson.loads(text)
    if not has_name and isinstance(value_of(text), str) and not Notation().ambiguity(text):
        raise ForeignPayloadError(
            f"{_shown(text)} is neither JSON nor a number; to publish it as text, name it with `field`"
        )
    if len(text) > TEXT_CHARACTERS_MAX:
        raise ForeignPayloadError(
            f"it is a text of {len(text):,} characters, and a value may have at most {TEXT_CHARACTERS_MAX}; choose "
            "another topic"
        )
    return text


def _parsed_json(text: str, *, nan_as_null: bool) -> Any:
    """Parse an object or array, tolerating NaN as Python and some boards write it. Raises ForeignPayloadError."""
    try:
        return read_json(text)
    except (ValueError, RecursionError) as error:
        problem = error

    def as_json(number: re.Match[str]) -> str:
        return "null" if nan_as_null else json.dumps(float(number[0]))

    try:
        return json.loads(
            re.sub(
                r"(?<=[:,\[])\s*-?(nan|inf)\s*(?=[,}\]])",
                as_json,
                text,
                flags=re.IGNORECASE | re.ASCII,
            )
        )
    except RecursionError:
        raise ForeignPayloadError("it is nested too deep; choose another topic") from None
    except ValueError:
        raise ForeignPayloadError(
            f"it is not valid JSON ({problem}); correct the program that sends it"
        ) from None


def _selected(content: dict[str, Any], fields: Mapping[str, str]) -> dict[str, Any]:
    """Return the values at the paths in `fields`. Raises ForeignPayloadError if none exists."""
    values = {}
    for name, path in fields.items():
        value = value_at(content, path, _NOTHING)
        if value is not _NOTHING:
            values[name] = value
    if not values:
        paths = " or ".join(list(fields.values())[:SHOWN_MAX])
        raise ForeignPayloadError(
            f"it has no {paths}; correct `fields`, since the message has {fields_in(content)}"
        )
    return values


def _clean(value: Any, levels: int, path: str, read: Callable[[str, str], Any]) -> Any:
    """Recursively parse texts and drop missing values; None if `value` is missing. Raises ForeignPayloadError."""
    if isinstance(value, str):
        return read(path, value)
    if isinstance(value, float):
        return value if math.isfinite(value) else None
    if not isinstance(value, dict | list):
        return value
    if not levels:
        raise ForeignPayloadError(
            f"it is nested deeper than {READING_LEVELS_MAX} levels; choose values with `fields`"
        )
    if isinstance(value, list):
        return [_clean(child, levels - 1, path, read) for child in value]
    start = f"{path}." if path else ""
    cleaned = {
        name: _clean(child, levels - 1, f"{start}{name}", read) for name, child in value.items()
    }
    return {name: child for name, child in cleaned.items() if child is not None and child != {}}


def _shown(value: object) -> str:
    text = one_line(value)
    return text if len(text) <= SHOWN_CHARACTERS_MAX else f"{text[:SHOWN_CHARACTERS_MAX]}…"
