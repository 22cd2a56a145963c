"""Listens with the filters of a session that is not here, or not yet, and says which messages may leave a device."""

from __future__ import annotations

from functools import reduce
from operator import xor
from typing import TYPE_CHECKING

from flockmq_broker.mesh.wire.hashes import text_hash
from flockmq_broker.mqtt.client_packets import QOS_MASK
from flockmq_broker.mqtt.topic_filters import first_level, is_valid_filter
from flockmq_broker.server.clients.sessions.migration_interface import Tap
from flockmq_broker.server.clients.sessions.trie import LINKS
from flockmq_broker.server.clients.shared_subscriptions.registry import PREFIX, matched_filter
from flockmq_broker.server.migration.host import NotMoved
from flockmq_broker.server.migration.wire import NUMBER_MAX
from flockmq_broker.topics.clients_topic import CLIENTS_TOPIC
from flockmq_broker.topics.contract import Route, classify

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq_broker.server.clients.sessions.router import Router
    from flockmq_broker.server.migration.wire import Filters
    from flockmq_broker.storage.delivery_log.entry import Entry
    from flockmq_broker.storage.delivery_log.reader import Reader

__all__ = ["Listening", "check_filters", "hash_of", "may_leave", "version_of"]


def may_leave(topic: str) -> bool:
    """Return whether every device gets the messages on a topic. Others, such as calls, are never handed out."""
    return classify(topic).route in {Route.TREE, Route.FLOOD} and topic != CLIENTS_TOPIC


def hash_of(entry: Entry) -> bytes:
    """Return what identifies a message on all devices."""
    return text_hash(f"{entry.origin}\0{entry.clock}\0{entry.topic}").to_bytes(8, "big")


def version_of(filters: Filters) -> int:
    """Return the hash of a session's filters, whatever their order."""
    hashes = (text_hash(f"{each}\0{options}") for each, options in filters.items())
    return reduce(xor, hashes, 0) & NUMBER_MAX


def check_filters(router: Router, filters: Filters, share: float) -> None:
    """Raise `NotMoved` unless a client could have these filters, and all then fit into a share of the device's room."""
    for topic_filter, options in filters.items():
        matched = matched_filter(topic_filter)
        if not is_valid_filter(matched) or first_level(matched) == LINKS or options & QOS_MASK > 2:
            raise NotMoved(f"its filter {topic_filter[:80]!r} is invalid")
    limits, trie = router.limits, router.trie
    levels = sum(each.count("/") + 1 for each in filters)
    shapes = {tuple(level == "+" for level in each.split("/")) for each in filters if "+" in each}
    if (
        len(filters) > limits.subscriptions_per_session_max
        or trie.count + len(filters) > limits.subscriptions_max * share
        or trie.levels + levels > limits.subscription_levels_max * share
        or (shapes and trie.shapes + len(shapes) > limits.subscription_shapes_max * share)
    ):
        raise NotMoved("there is no room for its subscriptions")


class Listening(Tap):
    """Gets the messages at QoS 1 and 2 that a session with these filters would get on any device.

    Args:
        router: The device's sessions.
        filters: Valid filters.
        take: Gets each message, and may return a reader for which it is to be logged.
    """

    def __init__(
        self, router: Router, filters: Filters, take: Callable[[Entry], Reader | None]
    ) -> None:
        self._router = router
        self._take = take
        self._filters = [
            each
            for each, options in filters.items()
            if options & QOS_MASK and not each.startswith(PREFIX)
        ]
        for each in self._filters:
            router.trie.add(each, self, 1)
        router.reader_filters += len(self._filters)

    def take(self, entry: Entry) -> Reader | None:
        """Take a message."""
        return self._take(entry) if may_leave(entry.topic) else None

    def matches(self, topic: str) -> bool:
        """Return whether it gets the messages on a topic."""
        return any(each[0] is self for each in self._router.trie.match(topic)[0])

    def close(self) -> None:
        """Listen no more. Harmless if repeated."""
        filters, self._filters = self._filters, []
        for each in filters:
            self._router.trie.remove(each, self)
        self._router.reader_filters -= len(filters)
