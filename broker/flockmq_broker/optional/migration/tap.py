"""Taps the message flow with the filters of a remote session, and has helpers for filters and messages."""

from __future__ import annotations

from functools import reduce
from operator import xor
from typing import TYPE_CHECKING

from flockmq_broker.mesh.wire.hashes import text_hash
from flockmq_broker.mqtt.client_packets import QOS_MASK
from flockmq_broker.mqtt.topic_filters import first_level, is_valid_filter
from flockmq_broker.optional.migration.host import MigrationError
from flockmq_broker.optional.migration.wire import NUMBER_MAX
from flockmq_broker.server.clients.routing import subscriptions
from flockmq_broker.server.clients.sessions.migration_interface import MessageTap
from flockmq_broker.server.clients.sessions.trie import LINKS
from flockmq_broker.server.clients.shared_subscriptions.filters import PREFIX, matched_filter

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq_broker.optional.migration.wire import Filters
    from flockmq_broker.server.clients.routing.router import Router
    from flockmq_broker.storage.delivery_log.cursor import LogCursor
    from flockmq_broker.storage.delivery_log.entry import LogEntry


def collected_filters(filters: Filters) -> frozenset[str]:
    """Return the filters whose messages wait in a session: those at QoS 1 and 2 that are not shared."""
    return frozenset(
        topic_filter
        for topic_filter, options in filters.items()
        if options & QOS_MASK and not topic_filter.startswith(PREFIX)
    )


def message_hash(entry: LogEntry) -> bytes:
    """Return an 8-byte hash that identifies a message on all devices."""
    return text_hash(f"{entry.origin}\0{entry.clock}\0{entry.topic}").to_bytes(8, "big")


def filters_hash(filters: Filters) -> int:
    """Return an order-independent hash of a session's filters."""
    hashes = (text_hash(f"{topic_filter}\0{options}") for topic_filter, options in filters.items())
    return reduce(xor, hashes, 0) & NUMBER_MAX


def check_filters(router: Router, filters: Filters, fraction: float) -> None:
    """Check that filters are valid for a client, and fit into a `fraction` of the device's subscription limits.

    Abandoned sessions make room if the fraction is 1.

    Raises:
        MigrationError: A filter is invalid, or a limit would be exceeded.
    """
    for topic_filter, options in filters.items():
        matched = matched_filter(topic_filter)
        if not is_valid_filter(matched) or first_level(matched) == LINKS or options & QOS_MASK > 2:
            raise MigrationError(f"the session's filter {topic_filter[:80]!r} is invalid")
    limits, trie = router.limits, router.trie
    levels = sum(topic_filter.count("/") + 1 for topic_filter in filters)
    shapes = {
        tuple(level == "+" for level in topic_filter.split("/"))
        for topic_filter in filters
        if "+" in topic_filter
    }
    is_too_large = len(filters) > limits.subscriptions_per_session_max
    while is_too_large or (
        trie.count + len(filters) > limits.subscriptions_max * fraction
        or trie.levels + levels > limits.subscription_levels_max * fraction
        or (shapes and trie.shapes + len(shapes) > limits.subscription_shapes_max * fraction)
    ):
        if is_too_large or fraction < 1 or not subscriptions.make_room_for_filters(router):
            raise MigrationError("the session's filters exceed the subscription limits")


class FilterTap(MessageTap):
    """Receives the QoS 1 and 2 messages that a session with these filters would receive on any device.

    Args:
        router: The device's sessions.
        filters: Valid filters.
        take: Called with each message. It may return a log cursor for which the message is then logged.
    """

    def __init__(
        self, router: Router, filters: Filters, take: Callable[[LogEntry], LogCursor | None]
    ) -> None:
        self._router = router
        self._take = take
        self._filters = sorted(collected_filters(filters))
        self._is_closed = False
        router.global_id_users += 1
        for topic_filter in self._filters:
            router.trie.add(topic_filter, self, 1)
        router.cursor_filters += len(self._filters)

    def take(self, entry: LogEntry) -> LogCursor | None:
        """Pass a message to the callback, and return the callback's log cursor."""
        return self._take(entry)

    def matches(self, topic: str) -> bool:
        """Return whether the tap receives the messages on a topic."""
        return any(match[0] is self for match in self._router.trie.match(topic)[0])

    def close(self) -> None:
        """Remove the tap's subscriptions. Idempotent."""
        if self._is_closed:
            return
        self._is_closed = True
        for topic_filter in self._filters:
            self._router.trie.remove(topic_filter, self)
        self._router.cursor_filters -= len(self._filters)
        self._router.global_id_users -= 1
