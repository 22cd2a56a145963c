"""Reads back this device's own retained values from each new neighbour, before its newer ones overwrite them there.

After a disk was replaced or restored, a device may publish a value that lacks what an earlier one had, such as part of
its contribution to a counter. Last-writer-wins would then destroy the only complete copy. So the first record on each
link requests the neighbour's version of these topics, which neighbours of every release answer. An older answer loses
in the retained map as usual, but is stored here until the agent takes it and merges it.

A neighbour encodes its answer only when its link has room, from what it retains by then. So a neighbour that knows an
earlier start of this device gets nothing that could replace these values until it has answered (`ReadBackWait`).
The same holds for a topic that a new or restored disk first writes just after the hello, before reconciliation.

If the newer value reaches that neighbour through a third device, the older one is left only in its log. The third
device fetches it from there as a hole (`delivery/forks.py`), and keeps it for its own agent in the same way. So does
the writer (`delivery/own_branches.py`).
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from flockmq_broker.mesh.limits import MS, RANGES_MAX, READ_BACK_WAIT_MS
from flockmq_broker.mesh.retained_map.retained_map import entry_of
from flockmq_broker.mesh.wire.control import EntryRequest
from flockmq_broker.mesh.wire.hashes import text_hash

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq_broker.mesh.retained_map.retained_map import RetainedEntry, RetainedMap
    from flockmq_broker.mesh.wire.bundle import Header, Message


class ReadBack:
    """Reads a device's own retained values back from new neighbours, and keeps older ones for the agent to merge."""

    __slots__ = ("_older", "listeners", "merged_prefixes", "prefixes")

    def __init__(self) -> None:
        self.prefixes: tuple[str, ...] = ()
        """The prefixes of the own retained topics to read back from each new neighbour. Parts of the agent add
        theirs."""
        self.merged_prefixes: tuple[str, ...] = ()
        """The prefixes of the topics, of any device, whose older values the agent merges if they arrive late."""
        self.listeners: list[Callable[[], object]] = []
        """Callbacks that run, in order, when older values become available. They run mid-turn, so only schedule
        work."""
        self._older: dict[tuple[str | int, str], RetainedEntry] = {}
        """By neighbour or incarnation, and topic: the older value that the agent has not taken yet."""

    def covers(self, topic: str) -> bool:
        """Return whether this device requests each new neighbour's version of a retained topic."""
        return topic.startswith(self.prefixes)

    def topics(self, retained: RetainedMap) -> list[str]:
        """Return the topics in the retained map whose versions this device requests from each new neighbour."""
        return [topic for prefix in self.prefixes for topic, _ in retained.beginning_with(prefix)]

    def requests(self, topics: list[str]) -> list[EntryRequest]:
        """Return the requests for a new neighbour's versions of these topics."""
        keys = [text_hash(topic) for topic in topics]
        return [
            EntryRequest(0, [], keys[at : at + RANGES_MAX])
            for at in range(0, len(keys), RANGES_MAX)
        ]

    def on_older(self, neighbour: str, topic: str, entry: RetainedEntry) -> None:
        """Keep a neighbour's value that is older than the one in the map, if its topic is read back."""
        if self.covers(topic):
            self._keep((neighbour, topic), entry)

    def on_late_bundle(self, header: Header, late: list[Message], retained: RetainedMap) -> None:
        """Keep late values that are already superseded, for the agent to merge: the last per incarnation and topic."""
        for message in late:
            current, key = retained.get(message.topic), (header.incarnation, message.topic)
            is_superseded = (
                message.retained and current is not None and current.clock > message.clock
            )
            if is_superseded and message.topic.startswith(self.prefixes + self.merged_prefixes):
                entry = entry_of(header.origin, message)
                self._keep(key, max(entry, self._older.get(key, entry)))

    def _keep(self, key: tuple[str | int, str], entry: RetainedEntry) -> None:
        if not self._older:
            for listener in self.listeners:
                listener()
        self._older[key] = entry

    def take(self) -> list[tuple[str, RetainedEntry]]:
        """Return and forget the older values, with their topics."""
        older, self._older = self._older, {}
        return [(key[1], entry) for key, entry in older.items()]


class ReadBackWait:
    """Tracks the wait for a new neighbour's copies of this device's retained values, before newer ones replace them."""

    __slots__ = ("_added", "_asked", "_deadline_ns", "_unanswered", "until_ns")

    def __init__(self, now_ns: int) -> None:
        self._asked: set[str] = set()
        self._unanswered: set[str] = set()
        """The unanswered topics of the link's first request."""
        self._added: set[str] = set()
        """The unanswered topics of later requests, whose answers may come behind other values."""
        self._deadline_ns = now_ns
        self.until_ns = now_ns
        """When the wait ends at the latest."""

    def start(self, topics: list[str], now_ns: int, *, knows_lost_start: bool) -> None:
        """Wait for the neighbour's values of these topics, if there are any.

        Only a neighbour that `knows_lost_start` can have further topics, which `add` then requests.
        """
        self._asked, self._unanswered = set(topics), set(topics)
        deadline_ns = now_ns + READ_BACK_WAIT_MS * MS
        if topics:
            self.until_ns = deadline_ns
        if knows_lost_start:
            self._deadline_ns = deadline_ns

    def add(self, topic: str, now_ns: int) -> bool:
        """Also wait for a topic that is first written before the deadline. Returns whether to request it."""
        if now_ns >= self._deadline_ns or topic in self._asked:
            return False
        self._asked.add(topic)
        self._added.add(topic)
        self.until_ns = self._deadline_ns
        return True

    def on_value(self, topic: str, now_ns: int) -> None:
        """Record that the neighbour has sent a topic's value, and end the wait if no answer is outstanding.

        The neighbour answers in order, so a value outside the first request shows that its answer is complete.
        """
        if topic in self._unanswered:
            self._unanswered.remove(topic)
        else:
            self._unanswered.clear()
        self._added.discard(topic)
        if not (self._unanswered or self._added):
            self.until_ns = min(self.until_ns, now_ns)
