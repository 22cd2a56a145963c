"""Finds the field `id` of a reading, which the model's result repeats so that an agent can pair the two."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

import msgspec
import orjson

from flockmq_agent.contract.limits import READING_ID_BYTES_MAX, READING_LEVELS_MAX
from flockmq_agent.contract.payloads.base import is_deeper
from flockmq_agent.contract.text.non_finite import with_nulls
from flockmq_broker.api.runtime import write_json


class _Identified(msgspec.Struct):
    id: msgspec.Raw


_read: Final = msgspec.json.Decoder(_Identified).decode


def id_in(payload: bytes) -> Any:
    """Return the id in an encoded reading; None if it has none, or one that is too long for a result."""
    if b'"id"' not in payload:
        return None
    try:
        return _decoded(bytes(_read(with_nulls(payload)).id))
    except (ValueError, RecursionError):
        return None


def id_of(reading: object) -> Any:
    """Return the id in a reading as a sensor yields it; None if it has none, or one that a result cannot carry."""
    reading_id = reading.get("id") if isinstance(reading, Mapping) else getattr(reading, "id", None)
    try:
        return None if reading_id is None else _decoded(write_json(reading_id).encode())
    except (TypeError, ValueError):
        return None


def _decoded(text: bytes) -> Any:
    value = orjson.loads(text) if len(text) <= READING_ID_BYTES_MAX else None
    return None if is_deeper(value, READING_LEVELS_MAX) else value
