"""The topics that one neighbour wants only downsampled ("muted"). All other topics are sent to it in full."""

from __future__ import annotations

from functools import lru_cache
from typing import TYPE_CHECKING, Final

from flockmq_broker.mesh.limits import MS, MUTES_MAX
from flockmq_broker.mesh.wire.hashes import text_hash

if TYPE_CHECKING:
    from flockmq_broker.mesh.wire.bundle import Header
    from flockmq_broker.mesh.wire.control import Mutes

RENEW_MS: Final = 15_000
"""How often a device repeats its whole list of muted topics, which has 2 kB in a hall of 100 observers."""
HOLD_MS: Final = 40_000
"""How long a neighbour's list of muted topics is valid: one repetition may be lost."""


@lru_cache(MUTES_MAX)
def mute_key(origin: str, topic_hash: int) -> int:
    """Return the 63-bit hash that identifies one origin's topic in lists of muted topics."""
    return text_hash(f"{origin}\0{topic_hash}") >> 1


class PeerMutes:
    """The topics that one neighbour has muted. They are forgotten when its link goes down."""

    def __init__(self) -> None:
        self.keys: set[int] = set()
        self._until_ns = 0

    def apply(self, record: Mutes, now_ns: int) -> set[int]:
        """Apply a neighbour's MUTES record, and return the keys of the topics that are no longer muted."""
        ended = (
            self.keys.difference(record.muted)
            if record.is_whole
            else self.keys.intersection(record.unmuted)
        )
        if record.is_whole or not self.keys:
            self._until_ns = now_ns + HOLD_MS * MS
        self.keys -= ended
        added = [key for key in record.muted if key not in self.keys]
        self.keys.update(added[: MUTES_MAX - len(self.keys)])
        return ended

    def expire(self, now_ns: int) -> None:
        """Unmute all topics if the neighbour has not renewed its list within HOLD_MS."""
        if now_ns >= self._until_ns:
            self.keys.clear()

    def covers(self, header: Header) -> bool:
        """Return whether the neighbour has muted all topics of a best-effort bundle."""
        if not self.keys:
            return False
        for topic_hash in header.topics:
            if mute_key(header.origin, topic_hash) not in self.keys:
                return False
        return bool(header.topics)
