"""This device's interests: the latest-value topics that it wants from each origin. They expire unless renewed."""

from __future__ import annotations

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


class Interests:
    """The expiry time of each interest, by origin and topic hash."""

    def __init__(self) -> None:
        self._until_ns: dict[str, dict[int, int]] = {}
        self._twice: set[tuple[str, int]] = set()

    def add(self, origin: str, topic: str, until_ns: int, *, twice: bool = False) -> bool:
        """Add or renew an interest. Return False if the table is full and has no stale entry to evict.

        With `twice`, the values always take the links too, since the reader cannot wait until a loss is noticed.
        """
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
        topics[key] = until_ns
        if twice:
            self._twice.add((origin, key))
        else:
            self._twice.discard((origin, key))
        return True

    def expire(self, now_ns: int) -> None:
        """Remove the interests that have expired."""
        for origin, topics in list(self._until_ns.items()):
            for key in [key for key, until_ns in topics.items() if until_ns <= now_ns]:
                del topics[key]
            if not topics:
                del self._until_ns[origin]
        self._twice = {interest for interest in self._twice if self.has(interest[0], interest[1])}

    def has(self, origin: str, topic_hash: int) -> bool:
        """Return whether this device subscribes to an origin's topic."""
        return topic_hash in self._until_ns.get(origin, ())

    def wants_twice(self, origin: str, topic_hash: int) -> bool:
        """Return whether a topic must come both as datagrams and over the links, even while no datagram is lost."""
        return (origin, topic_hash) in self._twice

    def origins(self) -> list[str]:
        """Return the devices to whose topics this device subscribes."""
        return list(self._until_ns)

    def topics(self, origin: str) -> list[int]:
        """Return the hashes of the topics that are wanted from an origin."""
        return list(self._until_ns.get(origin, ()))
