"""Keeps the last measured values of a record in which an agent has put NaN, so that no alert ends on that.

The record itself has `null` in place of a NaN, since its subscribers need valid JSON. The values that its failed fields
had before travel with it in the MQTT 5 user property `last_measured`, such as `{"temp":80}`. So every device has them,
also after a restart. This module does no I/O.
"""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Any, Final

from flockmq_agent.world.views.fields import value_at
from flockmq_agent.world.views.retained_values import decode_value

if TYPE_CHECKING:
    from collections.abc import Sequence

VALUES_BYTES_MAX: Final = 4_096
"""The size of the property, which holds about 200 numbers. It counts towards the size of the tables."""
_PROPERTY_PREFIX: Final = b"\x26\x00\x0dlast_measured"
"""The identifier of a user property, and its name. It is the last property of its message."""
_LENGTH_BYTES: Final = 2


def last_measured_property(
    payload: bytes, properties: bytes, failed_fields: Sequence[str]
) -> bytes:
    """Return the property for the successor of this record; empty if no failed field has had a value."""
    earlier, record = last_values_in(properties), decode_value(payload)
    values, size_bytes = {}, 0
    for field in failed_fields:
        value = earlier.get(field, value_at(record, field))
        value_bytes = len(json.dumps({field: value}))
        if value is not None and size_bytes + value_bytes <= VALUES_BYTES_MAX:
            values[field] = value
            size_bytes += value_bytes
    # Unlike orjson, `json` escapes the characters that MQTT forbids in a property.
    text = json.dumps(values, separators=(",", ":")).encode()
    return _PROPERTY_PREFIX + len(text).to_bytes(_LENGTH_BYTES, "big") + text if values else b""


def last_values_in(properties: bytes) -> dict[str, Any]:
    """Return the last measured values of a record's failed fields, by dotted name."""
    values = decode_value(properties.partition(_PROPERTY_PREFIX)[2][_LENGTH_BYTES:])
    return values if isinstance(values, dict) else {}
