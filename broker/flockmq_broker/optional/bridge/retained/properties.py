"""Compares the MQTT 5 properties of a retained value in the mesh and at a foreign broker.

A byte comparison is not enough: the message expiry interval counts down on both sides, only the broker's value may have
a timestamp property, and brokers may reorder the properties.
"""

from __future__ import annotations

from typing import Final

from flockmq_broker.mesh.wire.expiry import expiry_ms
from flockmq_broker.mqtt.properties import MESSAGE_EXPIRY, split_properties
from flockmq_broker.mqtt.user_properties.timestamp import TIME_PROPERTY

EXPIRY_DIFFERENCE_MS: Final = 5_000
"""Values that expire within this time of each other count as equal. The value is an estimate."""


def without_times(properties: bytes) -> bytes:
    """Return the properties without expiry and timestamp, ordered by type."""
    if not properties:
        return b""
    remaining = [
        encoded
        for encoded in split_properties(properties)
        if encoded[0] != MESSAGE_EXPIRY and not encoded.startswith(TIME_PROPERTY)
    ]
    remaining.sort(key=lambda encoded: encoded[0])
    return b"".join(remaining)


def are_equal(ours: bytes, theirs: bytes) -> bool:
    """Return whether two values with these properties are the same to subscribers."""
    if ours == theirs:
        return True
    ours_ms, theirs_ms = expiry_ms(ours), expiry_ms(theirs)
    return (
        bool(ours_ms) == bool(theirs_ms)
        and abs(ours_ms - theirs_ms) <= EXPIRY_DIFFERENCE_MS
        and without_times(ours) == without_times(theirs)
    )
