"""Reads back this device's own retained values from each new neighbour, before its newer ones overwrite them there.

After a disk was replaced or restored, a device may publish a value that lacks what an earlier one had, such as part of
its share of a counter. Last-writer-wins would then destroy the only complete copy. So the first record on each link
requests the neighbour's version of these topics, which neighbours of every release answer. An older answer loses in the
retained map as usual, but is kept here until the agent takes it and merges it. This read-back is called *recall*.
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
    """The topics that one device reads back, and the older values that its neighbours have answered with."""

    __slots__ = ("_older", "prefixes")

    def __init__(self) -> None:
        self.prefixes: tuple[str, ...] = ()
        """The prefixes of the topics to read back. Parts of the agent add theirs."""
        self._older: dict[tuple[str, str], RetainedEntry] = {}
        """By neighbour and topic: the older value that the agent has not taken yet."""

    def covers(self, topic: str) -> bool:
        """Return whether a topic is read back."""
        return topic.startswith(self.prefixes)

    def requests(self, retained: RetainedMap) -> list[EntryRequest]:
        """Return the requests for a new neighbour's versions of all such topics in the map."""
        keys = [
            text_hash(topic) for each in self.prefixes for topic, _ in retained.beginning_with(each)
        ]
        return [
            EntryRequest(0, [], keys[at : at + RANGES_MAX])
            for at in range(0, len(keys), RANGES_MAX)
        ]

    def on_older(self, neighbour: str, topic: str, entry: RetainedEntry) -> None:
        """Keep a neighbour's value that is older than the one in the map, if its topic is read back."""
        if self.covers(topic):
            self._older[neighbour, topic] = entry

    def take(self) -> list[tuple[str, RetainedEntry]]:
        """Return and forget the older values, with their topics."""
        older, self._older = self._older, {}
        return [(key[1], entry) for key, entry in older.items()]
