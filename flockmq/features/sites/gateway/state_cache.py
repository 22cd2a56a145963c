"""Last-value cache for the topics of remote sites. This module does no I/O.

Values are ordered as in their own mesh: retained values by rank and clock, obstacles by version. So an older value
never replaces a newer one, for example while a site is split and both partitions export their state. Deletions of
retained values and ended obstacles are cached as tombstones, because a device may still have the old value. A value is
served until its lifetime ends. Receivers count an obstacle's `ttl_ms` from its arrival, so a stored event is passed on
with the time that it has left. Readings are not state, and are not cached.
"""

from __future__ import annotations

import math
from contextlib import suppress
from typing import TYPE_CHECKING, Final, NamedTuple

import msgspec

from flockmq.features.sites.gateway.outbox import SiteMessage
from flockmq_broker.api.node import MS, RETAINED_ENTRIES_MAX
from flockmq_broker.api.topics import DeliveryPolicy, Priority, delivery_policy, topic_matcher

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

BYTES_MAX: Final = 16 * 1024 * 1024
"""Size limit of the cache; a site of 50 devices needs 200 KB. Beyond this size, or beyond the number of topics that a
mesh retains, the oldest entries are evicted."""


class _Entry(NamedTuple):
    payload: bytes
    expires_ns: int
    """Expiry time; 0 if the value never expires."""
    clock: int
    order: tuple[int, int]
    """Sort key of the value; greater means newer."""
    is_live: bool
    """False for a tombstone: a deletion, or an obstacle that has gone."""

    def is_valid(self, now_ns: int) -> bool:
        return not self.expires_ns or self.expires_ns > now_ns


class _Event(msgspec.Struct):
    """The fields of an obstacle event that the cache needs."""

    version: int = 0
    state: str = ""
    ttl_ms: int = 0


_event: Final = msgspec.json.Decoder(_Event).decode
_fields: Final = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode


def with_remaining_ttl(event: bytes, left_ns: int) -> bytes:
    """Return an obstacle's event with a `ttl_ms` of at most `left_ns`. An unreadable event stays as it is."""
    left_ms = max(1, math.ceil(left_ns / MS))
    with suppress(ValueError, RecursionError):
        if _event(event).ttl_ms > left_ms:
            return msgspec.json.encode({**_fields(event), "ttl_ms": left_ms})
    return event


class LastValueCache:
    """The newest value of each topic of remote sites."""

    def __init__(self) -> None:
        self._entries: dict[str, _Entry] = {}
        self._bytes = 0
        self._matchers: list[Callable[[str], object]] | None = None
        """Matchers for the topics to cache; None caches all topics."""

    def put(self, message: SiteMessage, now_ns: int) -> bool:
        """Cache a message. Return False if it is a duplicate, out of date, or no longer subscribed to."""
        topic, payload, clock = message
        policy = delivery_policy(topic, payload, 1, True)  # noqa: FBT003 - `delivery_policy` takes its arguments by position
        if not (policy.retained or policy.qos):
            return True
        before, (order, is_live) = self._entries.get(topic), _read(message, policy)
        if before is None:
            if self._matchers is not None and not any(m(topic) for m in self._matchers):
                return False  # without a subscription the entry would go stale
        else:
            if not payload and clock:
                order = before.order[0], clock  # a deletion has the rank of the deleted value
            # An expired value keeps its clock, so a tombstone wins a tie.
            is_newer = (order, not is_live) > (before.order, not before.is_live)
            if before.is_valid(now_ns) and order > (0, 0) and not is_newer:
                return False
            self._bytes -= len(topic) + len(before.payload)
            del self._entries[topic]  # reinsert at the end of the eviction order
        expires_ns = now_ns + policy.lifetime_ms * MS if policy.lifetime_ms else 0
        self._entries[topic] = _Entry(payload, expires_ns, clock, order, is_live)
        self._bytes += len(topic) + len(payload)
        while self._bytes > BYTES_MAX or len(self._entries) > RETAINED_ENTRIES_MAX:
            oldest = next(iter(self._entries))
            self._bytes -= len(oldest) + len(self._entries.pop(oldest).payload)
        return before is None or before.payload != payload

    def matching(self, topic_filter: str, now_ns: int) -> Iterator[SiteMessage]:
        """Yield the unexpired messages that match a filter, tombstones included."""
        matches = topic_matcher(topic_filter)
        for topic, entry in self._entries.items():
            if matches(topic) and entry.is_valid(now_ns):
                payload = entry.payload
                if entry.expires_ns:
                    payload = with_remaining_ttl(payload, entry.expires_ns - now_ns)
                yield SiteMessage(topic, payload, entry.clock)

    def current(self, topic_filter: str, now_ns: int) -> Iterator[SiteMessage]:
        """Yield the unexpired messages that match a filter, without tombstones."""
        for message in self.matching(topic_filter, now_ns):
            if self._entries[message.topic].is_live:
                yield message

    def keep_only(self, filters: list[str]) -> None:
        """Restrict the cache to topics that match one of the filters, and drop all other entries."""
        self._matchers = matchers = [topic_matcher(topic_filter) for topic_filter in filters]
        for topic in [topic for topic in self._entries if not any(m(topic) for m in matchers)]:
            self._bytes -= len(topic) + len(self._entries.pop(topic).payload)


def _read(message: SiteMessage, policy: DeliveryPolicy) -> tuple[tuple[int, int], bool]:
    """Return the sort key of a value, and whether the value is live rather than a tombstone.

    The key is (0, 0) for unordered values, of which the last to arrive wins.
    """
    if policy.priority is Priority.URGENT:  # only obstacles are urgent; their events have versions
        try:
            event = _event(message.payload)
        except (ValueError, RecursionError):
            return (0, 0), True
        return (event.version, 0), event.state != "gone"
    return (policy.rank, message.clock) if message.clock else (0, 0), bool(message.payload)
