"""Recalls the neighbours' versions of own retained values, before this device's newer ones replace them there.

A value that was written on an empty or restored disk may lack what an earlier one had, as a share of a count does. So
the first thing sent on each link is a request for these values, which neighbours of every release answer. The map
ignores an older answer, but it is kept for the program that can merge it.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from flockmq_broker.mesh.limits import RANGES_MAX
from flockmq_broker.mesh.wire.control import EntryRequest
from flockmq_broker.mesh.wire.hashes import text_hash

if TYPE_CHECKING:
    from flockmq_broker.mesh.retained.retained_map import RetainedEntry, RetainedMap

__all__ = ["Recall"]


class Recall:
    """The recalled values of one device."""

    __slots__ = ("_older", "prefixes")

    def __init__(self) -> None:
        self.prefixes: tuple[str, ...] = ()
        """How the topics to recall begin."""
        self._older: dict[tuple[str, str], RetainedEntry] = {}
        """By neighbour and a topic of the map: the answer that has not been taken yet."""

    def covers(self, topic: str) -> bool:
        """Return whether a topic is recalled."""
        return topic.startswith(self.prefixes)

    def requests(self, retained: RetainedMap) -> list[EntryRequest]:
        """Return the requests for a new neighbour."""
        keys = [
            text_hash(topic) for each in self.prefixes for topic, _ in retained.beginning_with(each)
        ]
        return [
            EntryRequest(0, [], keys[at : at + RANGES_MAX])
            for at in range(0, len(keys), RANGES_MAX)
        ]

    def on_older(self, neighbour: str, topic: str, entry: RetainedEntry) -> None:
        """Keep a neighbour's value that has lost against the map's, if its topic is recalled."""
        if self.covers(topic):
            self._older[neighbour, topic] = entry

    def take(self) -> list[tuple[str, RetainedEntry]]:
        """Return and forget the older values, with their topics."""
        older, self._older = self._older, {}
        return [(key[1], entry) for key, entry in older.items()]
