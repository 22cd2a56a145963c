"""Finds the failed measurements in a reading: the fields that are NaN or infinite.

A decoded reading has None for such a number, just as for `null`. But the two mean different things. With `null`, a
sensor states that there is no value, whereas a NaN only says that it could not measure one.

A working lidar writes positive infinity for each beam that has hit nothing (REP 117 of ROS). So in an array that also
has a finite number, it counts as `null`. This module does no I/O.
"""

from __future__ import annotations

import json
import re
from collections import deque
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from flockmq_agent.contract.text.non_finite import is_non_finite
from flockmq_agent.contract.typed_names import READING_NAME_KEY

if TYPE_CHECKING:
    from collections.abc import Mapping

OMITTED_KEY: Final = "_not_finite"
"""The field in which a reading lists the failed fields that its publisher has left out."""
FAILED_FIELDS_MAX: Final = 256
"""The failed fields of one reading that are told apart, outermost first. An array of 64 KB could have 16,000."""
FIELD_CHARACTERS_MAX: Final = 256
"""Longer dotted names are cut off, since no path can name them."""
_may_have_failed: Final = re.compile(b'NaN|Infinity|nan"|NAN"|' + OMITTED_KEY.encode()).search
"""Spares good readings a second parse. It looks only for the spellings of programs, so `"Nan"` remains a name."""


class Failure(NamedTuple):
    """The failed measurements of one reading."""

    fields: tuple[str, ...]
    """Their dotted names, as in paths."""
    is_total: bool
    """Whether the reading has nothing but non-finite numbers."""
    has_numbers: bool
    """Whether any of them is a number, which is decoded as None. A text such as `"NaN"` stays as it is."""
    name: object = None
    """The reading's typed name, unchecked, if it has one."""


class ReadingWithOmissions(dict[str, Any]):
    """The good fields of a reading, from a sensor that leaves the failed ones out.

    To Python features, it is a plain dictionary. Its message also lists the omitted fields, so that no device takes the
    reading for a complete one.
    """

    omitted: tuple[str, ...] = ()


def as_published(reading: object) -> object:
    """Return a sensor's reading with the list of its omitted fields, if it has any."""
    if isinstance(reading, ReadingWithOmissions):
        return {**reading, OMITTED_KEY: reading.omitted}
    return reading


def read_failure(payload: bytes) -> Failure | None:
    """Return the failed measurements in the payload of a reading; None if it has none."""
    if not _may_have_failed(payload):
        return None
    try:
        reading = json.loads(payload)
    except (ValueError, RecursionError):
        return None
    if not isinstance(reading, dict):
        return None
    name, omitted = reading.pop(READING_NAME_KEY, None), reading.get(OMITTED_KEY)
    if isinstance(omitted, list):
        reading |= {field: "NaN" for field in omitted if isinstance(field, str)}
    failure = failure_in(reading)
    return failure and failure._replace(name=name)


def failed_fields_of_record(text: str) -> tuple[str, ...]:
    """Return the dotted names of a record's failed fields. A record that is a single NaN has the empty name."""
    if not _may_have_failed(text.encode()):
        return ()
    failure = failure_in({"": json.loads(text)})
    return tuple(field.removeprefix(".") for field in failure.fields) if failure else ()


def failure_in(reading: Mapping[str, Any]) -> Failure | None:
    """Return the failed measurements among fields as `json.loads` gives them; None if there are none."""
    fields: list[str] = []
    has_numbers = has_others = False
    containers: deque[tuple[str, Any]] = deque([("", reading)])
    while containers:
        prefix, container = containers.popleft()
        has_ranges = isinstance(container, list) and any(map(_is_finite_number, container))
        for key, value in (
            enumerate(container) if isinstance(container, list) else container.items()
        ):
            if value and isinstance(value, (dict, list)):
                containers.append((f"{prefix}{key}."[:FIELD_CHARACTERS_MAX], value))
                continue
            is_number = is_non_finite(value) and not (has_ranges and value > 0)
            has_numbers |= is_number
            has_others |= not is_number
            has_failed = is_number or (
                isinstance(value, str) and value.strip(" +-").lower() == "nan"
            )
            if has_failed and len(fields) < FAILED_FIELDS_MAX:
                fields.append(f"{prefix}{key}"[:FIELD_CHARACTERS_MAX])
    return Failure(tuple(fields), not has_others, has_numbers) if fields else None


def _is_finite_number(value: object) -> bool:
    return type(value) in {int, float} and not is_non_finite(value)
