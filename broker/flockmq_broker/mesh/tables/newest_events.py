"""The newest event of each obstacle, with the bundle that has carried it.

The urgent lane has only obstacle events, and each obstacle has a topic of its own. The log and the disk drop that
lane's oldest bundles, even if their obstacles still exist. This table keeps a bundle until it expires, or until each of
its topics has a later event. Neighbours get these bundles early, as previews (`delivery/previews.py`). A device stores
those that it has published separately, before the log on its disk drops them.

"Newest" means the last one in the stream. Worlds decide by the events' versions, which the mesh does not read.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from flockmq_broker.mesh.events import StoredEvents
from flockmq_broker.mesh.limits import MS, NEWEST_BYTES_MAX, NEWEST_ORIGIN_BYTES_MAX
from flockmq_broker.mesh.wire.bundle import RELIABLE, START, URGENT_PRIORITY
from flockmq_broker.mesh.wire.tags import Authenticator, with_tag

if TYPE_CHECKING:
    from flockmq_broker.mesh.clocks.clock import HybridClock
    from flockmq_broker.mesh.events import MeshChanges
    from flockmq_broker.mesh.tables.log import EncodedBundle
    from flockmq_broker.mesh.wire.bundle import Message, Position

EVENTS_LANE: Final = URGENT_PRIORITY << 1 | RELIABLE
_BUNDLE_OVERHEAD_BYTES: Final = 800
_EVENT_OVERHEAD_BYTES: Final = 300
"""The estimated memory of the objects around a bundle's bytes, and around an event's."""


class EventBundle:
    """A bundle that has the newest event of at least one obstacle."""

    __slots__ = ("body", "events", "expires_ns", "head", "header", "position", "replaces")

    def __init__(self, stored: EncodedBundle, expires_ns: int) -> None:
        self.header = stored.header
        self.position = stored.position
        self.head = stored.head
        self.body = stored.body
        self.expires_ns = expires_ns
        self.events: dict[str, Message] = {}
        """By obstacle topic: the events in this bundle that no later event has replaced."""
        self.replaces = START
        """The position of the latest other bundle with an event that one of these has replaced."""

    @property
    def published_ns(self) -> int:
        """When the bundle was published, on this device's monotonic clock."""
        return self.expires_ns - self.header.lifetime_ms * MS


def has_only_removals(bundle: EventBundle) -> bool:
    """Return whether a bundle's newest events all seem to remove obstacles. This only orders sending and eviction."""
    return all(b'"gone"' in event.payload for event in bundle.events.values())


class _OriginEvents:
    """The newest obstacle events of one origin, indexed by topic and by the position of their bundle."""

    __slots__ = ("by_position", "by_topic", "size_bytes")

    def __init__(self) -> None:
        self.by_position: dict[Position, EventBundle] = {}
        self.by_topic: dict[str, EventBundle] = {}
        self.size_bytes = 0

    def add(
        self, stored: EncodedBundle, expires_ns: int, event: Message, replaces: Position
    ) -> None:
        """Add an event on a topic that has none. The topic's previous event was at the position `replaces`."""
        bundle = self.by_position.get(stored.position)
        if bundle is None:
            bundle = self.by_position[stored.position] = EventBundle(stored, expires_ns)
            self.size_bytes += len(bundle.body) + _BUNDLE_OVERHEAD_BYTES
        bundle.events[event.topic] = event
        bundle.replaces = max(bundle.replaces, replaces)
        self.by_topic[event.topic] = bundle
        self.size_bytes += len(event.topic) + len(event.payload) + _EVENT_OVERHEAD_BYTES

    def remove(self, topic: str) -> None:
        """Remove a topic's event, and its bundle if that has no other."""
        bundle = self.by_topic.pop(topic)
        event = bundle.events.pop(topic)
        self.size_bytes -= len(topic) + len(event.payload) + _EVENT_OVERHEAD_BYTES
        if not bundle.events:
            del self.by_position[bundle.position]
            self.size_bytes -= len(bundle.body) + _BUNDLE_OVERHEAD_BYTES


class NewestEvents:
    """Holds the newest obstacle events of all origins, including `device` itself."""

    __slots__ = ("_device", "_origins", "on_disk", "size_bytes")

    def __init__(self, device: str) -> None:
        self._device = device
        self._origins: dict[str, _OriginEvents] = {}
        self.size_bytes = 0
        self.on_disk: dict[Position, int] = {}
        """By position of an own bundle on disk: how many newest events it was stored with; 0 to store it again."""

    def add(self, stored: EncodedBundle, events: list[Message]) -> list[Message]:
        """Add permitted events of a bundle on EVENTS_LANE. Return those that are newer than the table's."""
        added: list[Message] = []
        if (expires_ns := stored.expires_ns) is None:
            return added
        origin, position = stored.header.origin, stored.position
        if (row := self._origins.get(origin)) is None:
            row = self._origins[origin] = _OriginEvents()
        before_bytes = row.size_bytes
        for event in reversed(events):  # a bundle may have several on one topic
            newest = row.by_topic.get(event.topic)
            if newest is None or newest.position < position:
                if newest is not None:
                    row.remove(event.topic)
                row.add(stored, expires_ns, event, START if newest is None else newest.position)
                added.append(event)
            elif newest.position > position:
                newest.replaces = max(newest.replaces, position)
        self.size_bytes += row.size_bytes - before_bytes
        if row.size_bytes > NEWEST_ORIGIN_BYTES_MAX:
            self._shrink(row)
        while self.size_bytes > NEWEST_BYTES_MAX:
            others = [other for name, other in self._origins.items() if name != self._device]
            self._shrink(max(others, key=lambda other: other.size_bytes))
        return added

    def origins(self) -> list[str]:
        """Return the origins that have events."""
        return list(self._origins)

    def bundles(self, origin: str) -> list[EventBundle]:
        """Return an origin's bundles, in the order of their arrival."""
        row = self._origins.get(origin)
        return [] if row is None else list(row.by_position.values())

    def bundle_of(self, origin: str, topic: str) -> EventBundle | None:
        """Return the bundle with the newest event on a topic; None if there is none."""
        row = self._origins.get(origin)
        return None if row is None else row.by_topic.get(topic)

    def expire(self, now_ns: int) -> None:
        """Remove the bundles that have expired."""
        for origin, row in list(self._origins.items()):
            for bundle in [
                bundle for bundle in row.by_position.values() if bundle.expires_ns <= now_ns
            ]:
                self._remove(row, bundle)
            if not row.by_position:
                del self._origins[origin]

    def note_stored(self, position: Position, topics: int) -> None:
        """Record that the disk has an own bundle from before the start, with the newest events of so many topics."""
        self.on_disk[position] = topics

    def store_own(self, upto: Position, clock: HybridClock, changes: MeshChanges) -> None:
        """Store this device's bundles up to a position, and update or delete those that are stored already."""
        before, self.on_disk = self.on_disk, {}
        for bundle in self.bundles(self._device):
            if bundle.position <= upto or bundle.position in before:
                self.on_disk[bundle.position] = len(bundle.events)
                if before.pop(bundle.position, 0) != len(bundle.events):
                    changes.newest_events[bundle.position] = StoredEvents(
                        bundle.head, bundle.body, clock.read(bundle.expires_ns), list(bundle.events)
                    )
        for position in before:
            changes.newest_events[position] = None

    def restamp_own(self, step: int, first: int, last: int, keys: Authenticator | None) -> None:
        """Follow a jump of the clock: store all own bundles again, and advance the stamps from `first` to `last`."""
        for bundle in self.bundles(self._device):
            if step > 0 and first <= bundle.header.clock <= last:
                header = bundle.header._replace(clock=bundle.header.clock + step)
                bundle.header, bundle.head = with_tag(header, bundle.body, keys)
        self.on_disk = dict.fromkeys(self.on_disk, 0)

    def _shrink(self, row: _OriginEvents) -> None:
        """Evict an eighth of an origin's bytes: removals before present obstacles, and the oldest first."""
        target_bytes = row.size_bytes * 7 // 8
        for bundle in sorted(row.by_position.values(), key=has_only_removals, reverse=True):
            if row.size_bytes <= target_bytes:
                return
            self._remove(row, bundle)

    def _remove(self, row: _OriginEvents, bundle: EventBundle) -> None:
        self.size_bytes -= row.size_bytes
        for topic in list(bundle.events):
            row.remove(topic)
        self.size_bytes += row.size_bytes
