"""Deduplicates the copies that an MQTT 5 broker sends of one message, one for each matching subscription.

Filters that overlap in part, such as `a/+` and `+/b`, get subscription identifiers. Equal messages are counted per
identifier, and a message is new if it raises the highest count. A repeated payload thus enters as often as it was
published, even from a broker that sends a single copy with all identifiers. MQTT 3.1.1 offers no way to recognise a
copy. This module does no I/O.
"""

from __future__ import annotations

from collections import Counter
from contextlib import suppress
from typing import Final
from zlib import crc32

from flockmq_broker.base.bounded_dicts import store_newest
from flockmq_broker.base.errors import MalformedPacket
from flockmq_broker.mqtt.properties import (
    SUBSCRIPTION_ID,
    split_properties,
    take_block,
    with_length,
)

MESSAGES_MAX: Final = 2_000
"""Number of recent messages that are tracked, at 400 bytes each. Brokers send the copies of a message together."""


class OverlapDeduplicator:
    """Recognises duplicates from overlapping subscriptions on one connection."""

    def __init__(self) -> None:
        self._counts: dict[tuple[str, int], Counter[bytes]] = {}

    def is_copy(self, topic: str, payload: bytes, identifiers: list[bytes]) -> bool:
        """Count a message with these identifiers, and return whether it already arrived for another filter."""
        key = topic, hash(payload)
        counts = self._counts.pop(key) if key in self._counts else Counter()
        store_newest(self._counts, key, counts, MESSAGES_MAX)
        before = max(counts.values(), default=0)
        counts.update(identifiers)
        return max(counts.values()) == before


def identifier_of(topic_filter: str) -> int:
    """Return a filter's subscription identifier: 28 bits, never 0, and stable across restarts."""
    return crc32(topic_filter.encode()) >> 4 | 1


def without_identifiers(flags: int, body: bytes) -> tuple[bytes, list[bytes]]:
    """Strip the subscription identifiers from the body of an MQTT 5 PUBLISH, and return body and identifiers.

    A malformed body is returned unchanged.
    """
    start = 2 + int.from_bytes(body[:2], "big") + (2 if flags & 0x06 else 0)
    with suppress(MalformedPacket):
        block, end = take_block(body, start)
        if SUBSCRIPTION_ID in block:
            properties = split_properties(block)
            others = b"".join(encoded for encoded in properties if encoded[0] != SUBSCRIPTION_ID)
            identifiers = [encoded for encoded in properties if encoded[0] == SUBSCRIPTION_ID]
            return body[:start] + with_length(others) + body[end:], identifiers
    return body, []
