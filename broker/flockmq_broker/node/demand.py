"""Tracks which topics are wanted on this device.

A topic that nobody here subscribes to need not be built, and one that nobody reads may arrive downsampled
(`mesh/forwarding/muting.py`).
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from flockmq_broker.mqtt.topic_filters import overlap

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from flockmq_broker.mesh.state_machine import Mesh
    from flockmq_broker.node.publisher import Publisher
    from flockmq_broker.node.triage import Triage
    from flockmq_broker.server.clients.broker import EmbeddedBroker


class Demand:
    """The subscribers and readers of one node."""

    def __init__(
        self, mesh: Mesh, broker: EmbeddedBroker, publisher: Publisher, triage: Triage
    ) -> None:
        self._mesh, self._broker, self._publisher, self._triage = mesh, broker, publisher, triage
        self._subscribers: list[Callable[[], Iterable[str]]] = []
        self.add_reader(self.has_client_subscribers)

    def add_subscriber(self, topic_filters: Callable[[], Iterable[str]]) -> None:
        """Count code of this process as a subscriber, so that the topics which are built on demand are built for it.

        `topic_filters` returns its present filters. The messages themselves come through `NodeCore.subscribe`.
        """
        self._subscribers.append(topic_filters)

    def has_subscribers(self, topic: str) -> bool:
        """Return whether anything on this device subscribes to a topic: an MQTT client, or code of this process."""
        return self.has_client_subscribers(topic) or self._has_subscriber_in_process(topic)

    def has_client_subscribers(self, topic: str) -> bool:
        """Return whether an MQTT client of this device subscribes to a topic."""
        return bool(self._broker.trie.match(topic)[0])

    def has_subscribers_below(self, prefix: str) -> bool:
        """Return whether anything on this device may subscribe to a topic below a prefix, such as `a/b/`."""
        return self._broker.trie.matches_below(prefix) or self._has_subscriber_in_process(
            f"{prefix}+/#"
        )

    def sample(self, topic: str, interval_ms: int, *, is_news: bool = False) -> None:
        """Downsample an own topic: devices that do not read it get one message per interval, and the last one.

        An interval of 0 turns downsampling off. With `is_news`, all devices get the newest message now.
        """
        self._mesh.sample(topic, interval_ms, is_news=is_news)
        if is_news:
            self._triage.on_published()

    def add_reader(self, reads: Callable[[str], bool]) -> None:
        """Receive the topics for which `reads` returns True in full and at once, without downsampling or batching."""
        self._mesh.muting.readers.append(reads)
        self._publisher.review_interest()

    @property
    def muted_topics(self) -> int:
        """The number of topics that this device receives only downsampled over its links."""
        return len(self._mesh.muting.muted)

    def _has_subscriber_in_process(self, topic_filter: str) -> bool:
        return any(overlap(own, topic_filter) for filters in self._subscribers for own in filters())
