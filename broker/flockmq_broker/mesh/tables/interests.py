"""This device's interests: the latest-value topics that it wants from each origin. They expire unless renewed."""

from __future__ import annotations

from enum import Enum, auto
from typing import Final

from flockmq_broker.mesh.limits import MS
from flockmq_broker.mesh.wire.hashes import text_hash

ORIGINS_MAX: Final = 64
"""The maximum number of devices to subscribe to. Each costs a socket and two small datagrams a second. A robot in a
warehouse has about 15 around it."""
TOPICS_MAX: Final = 64
"""The maximum number of subscribed topics per origin. Their hashes take 512 bytes of a datagram."""
STALE_MS: Final = 3_000
"""In a full table, a new interest evicts one that expires at least this much earlier. That is three renewal
intervals, so an interest that is still being renewed is never evicted."""


class UseLinks(Enum):
    """When the links carry a topic too, although it comes as datagrams."""

    ALWAYS = auto()
    """The links always carry it, since its reader cannot wait until a loss is noticed."""
    AFTER_LOSS = auto()
    """The links carry it for a while after any lost or overdue datagram."""
    AFTER_OUTAGE = auto()
    """The links carry it only after several consecutive losses, since its reader tolerates single ones."""


class Interests:
    """The expiry time of each interest, by origin and topic hash."""

    def __init__(self) -> None:
        self._until_ns: dict[str, dict[int, int]] = {}
        self._use_links: dict[tuple[str, int], UseLinks] = {}

    def add(
        self, origin: str, topic: str, until_ns: int, use_links: UseLinks = UseLinks.AFTER_LOSS
    ) -> bool:
        """Add or renew an interest. Return False if the table is full and has no stale entry to evict."""
        origins = self._until_ns
        if origin not in origins and len(origins) >= ORIGINS_MAX:
            ends_ns, stalest = min(
                [(max(interests.values()), name) for name, interests in origins.items()]
            )
            if until_ns - ends_ns < STALE_MS * MS:
                return False
            del origins[stalest]
        topics, key = origins.setdefault(origin, {}), text_hash(topic)
        if key not in topics and len(topics) >= TOPICS_MAX:
            ends_ns, stalest_key = min(
                [(end_ns, topic_hash) for topic_hash, end_ns in topics.items()]
            )
            if until_ns - ends_ns < STALE_MS * MS:
                return False
            del topics[stalest_key]
        topics[key], self._use_links[origin, key] = until_ns, use_links
        return True

    def expire(self, now_ns: int) -> None:
        """Remove the interests that have expired."""
        for origin, topics in list(self._until_ns.items()):
            for key in [key for key, until_ns in topics.items() if until_ns <= now_ns]:
                del topics[key]
            if not topics:
                del self._until_ns[origin]
        self._use_links = {key: when for key, when in self._use_links.items() if self.has(*key)}

    def has(self, origin: str, topic_hash: int) -> bool:
        """Return whether this device subscribes to an origin's topic."""
        return topic_hash in self._until_ns.get(origin, ())

    def use_links(self, origin: str, topic_hash: int) -> UseLinks | None:
        """Return when a wanted topic must also come over the links; None if it is not wanted."""
        return self._use_links[origin, topic_hash] if self.has(origin, topic_hash) else None

    def are_patient(self, origin: str) -> bool:
        """Return whether all interests in an origin tolerate the loss of single datagrams."""
        return all(
            self._use_links[origin, key] is UseLinks.AFTER_OUTAGE
            for key in self._until_ns.get(origin, ())
        )

    def origins(self) -> list[str]:
        """Return the devices to whose topics this device subscribes."""
        return list(self._until_ns)

    def topics(self, origin: str) -> list[int]:
        """Return the hashes of the topics that are wanted from an origin."""
        return list(self._until_ns.get(origin, ()))
