"""Converts between a reading under a name such as `Temp_1`, and its copy under the derived id.

The topic with the name is outside the contract, so a message on it travels as plain MQTT, and its subscribers get it as
ever. The copy is a reading like any other. It has the name in one further field. This module
does no I/O.
"""

from __future__ import annotations

import re
from typing import Final, NamedTuple

import orjson

from flockmq_agent.contract.typed_names import READING_NAME_KEY, id_for, read_name
from flockmq_broker.api.topics import is_id

_TOPIC: Final = re.compile(r"(flock/v1/[a-z0-9-]{1,32}/sensor/[a-z0-9-]{1,32}/)([^/]+)")


class TypedReading(NamedTuple):
    """A reading whose name is no id."""

    name: str
    topic: str
    """The topic of its copy."""


def typed_reading(topic: str) -> TypedReading | None:
    """Return the reading on a topic; None if it is not the topic of a reading, or has an id already."""
    if (match := _TOPIC.fullmatch(topic)) is None or is_id(match[2]):
        return None
    name = read_name(match[2])
    return TypedReading(name, match[1] + id_for(name)) if name else None


def with_name(payload: bytes, name: str) -> bytes:
    """Return a reading with its name as the first field. Anything but a JSON object is returned unchanged."""
    text = payload.lstrip()
    if not text.startswith(b"{"):
        return payload
    fields = text[1:].lstrip()
    return _opening(name) + (fields if fields.startswith(b"}") else b"," + fields)


def without_name(payload: bytes, name: str) -> bytes:
    """Return a copy without the field that `with_name` has added."""
    fields = payload.removeprefix(_opening(name))
    return payload if fields == payload else b"{" + fields.removeprefix(b",")


def _opening(name: str) -> bytes:
    return orjson.dumps({READING_NAME_KEY: name})[:-1]
