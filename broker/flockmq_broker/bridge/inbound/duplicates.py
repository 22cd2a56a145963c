"""Recognises the copies that an MQTT 5 broker sends of one message, for each filter that it matches; no I/O.

Filters that overlap in part, such as `a/+` and `+/b`, get subscription identifiers. Equal messages are counted for each
identifier, and one is news if its count is the highest so far. So a payload that is repeated enters as often as it was
published, also from a broker that sends one copy with all identifiers. MQTT 3.1.1 has no way to tell a copy.
"""

from __future__ import annotations

from collections import Counter
from contextlib import suppress
from typing import Final
from zlib import crc32

from flockmq_broker.base.errors import MalformedPacket
from flockmq_broker.mqtt.properties import (
    SUBSCRIPTION_ID,
    split_properties,
    take_block,
    with_length,
)

__all__ = ["Copies", "identifier_of", "without_identifiers"]

MESSAGES_MAX: Final = 2_000
"""The latest messages are counted, with 400 bytes each. Brokers send the copies of one together."""


class Copies:
    """The messages of one connection."""

    def __init__(self) -> None:
        self._counts: dict[tuple[str, int], Counter[bytes]] = {}

    def is_copy(self, topic: str, payload: bytes, identifiers: list[bytes]) -> bool:
        """Count a message that has identifiers, and return whether it has come for another filter already."""
        key = topic, hash(payload)
        counts = self._counts.pop(key) if key in self._counts else Counter()
        if len(self._counts) >= MESSAGES_MAX:
            del self._counts[next(iter(self._counts))]
        self._counts[key], before = counts, max(counts.values(), default=0)
        counts.update(identifiers)
        return max(counts.values()) == before


def identifier_of(topic_filter: str) -> int:
    """Return the identifier of a filter: 28 bits, never 0, and the same after a restart."""
    return crc32(topic_filter.encode()) >> 4 | 1


def without_identifiers(flags: int, body: bytes) -> tuple[bytes, list[bytes]]:
    """Return the body of a PUBLISH of MQTT 5 without subscription identifiers, and these. An invalid one stays."""
    start = 2 + int.from_bytes(body[:2], "big") + (2 if flags & 0x06 else 0)
    with suppress(MalformedPacket):
        block, end = take_block(body, start)
        if SUBSCRIPTION_ID in block:
            each = split_properties(block)
            others = b"".join(one for one in each if one[0] != SUBSCRIPTION_ID)
            identifiers = [one for one in each if one[0] == SUBSCRIPTION_ID]
            return body[:start] + with_length(others) + body[end:], identifiers
    return body, []
