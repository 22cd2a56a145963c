"""The bundles that wait for one neighbour, and what is dropped if it is too slow for them."""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Final, TypeAlias

from flockmq_broker.mesh.limits import (
    CONGESTED_BUNDLES,
    CONGESTED_BYTES,
    LAG_BUNDLES_MAX,
    LAG_BYTES_MAX,
    OUTBOX_BUNDLES_MAX,
    OUTBOX_BYTES_MAX,
)
from flockmq_broker.mesh.wire.bundle import RELIABLE
from flockmq_broker.mesh.wire.fanout import has_limited_fanout
from flockmq_broker.mesh.wire.traffic_classes import (
    BULK,
    CLASSES,
    CONTROL,
    DROPPABLE,
    LAGGING,
    NORMAL,
    OVERTAKING,
    SURPLUS,
    TELEMETRY,
    TIMELY,
    TIMELY_TELEMETRY,
    URGENT,
    class_of,
    is_timely,
)

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq_broker.mesh.tables.log import EncodedBundle
    from flockmq_broker.mesh.wire.bundle import Position, Stream

Slot: TypeAlias = "list[EncodedBundle]"
"""A queue slot: a list of one bundle, which a newer best-effort bundle can replace in place."""
BundleId: TypeAlias = "tuple[Stream, Position, str]"
"""Stream, position and destination of a bundle. The destination is empty unless the bundle is unicast."""

_DROP_ORDER: Final = [
    SURPLUS,
    BULK,
    TELEMETRY,
    LAGGING,
    NORMAL,
    TIMELY_TELEMETRY,
    TIMELY,
    URGENT,
    CONTROL,
]
_DROPPABLE_ORDER: Final = [
    traffic_class for traffic_class in _DROP_ORDER if traffic_class in DROPPABLE
]
LONE_BYTES_MAX: Final = 16 * 1024
"""The largest bundle that may skip the queues: a large track report, and far less than any limit of the outbox."""
_BYTES_PER_BUNDLE: Final = CONGESTED_BYTES // CONGESTED_BUNDLES
"""The least that a bundle adds to the backlog, so that many small bundles are congestion too."""


def id_of(stored: EncodedBundle) -> BundleId:
    """Return the identity of a bundle."""
    return (stored.stream, stored.position, stored.header.to)


class Outbox:
    """A bounded queue for each class of traffic (`traffic_classes.py`).

    While the neighbour keeps up, reliable and best-effort bundles of one priority stay in order, except timely ones.
    While it is behind, best-effort bundles wait apart, where they hold back neither reliable bundles nor publishers.
    Each then replaces an older one of its stream if it covers the same topics (conflation). A reliable stream that
    is too much for a slow link waits apart too, and holds back its publishers only when its lag exceeds LAG_BYTES_MAX.

    Expired best-effort bundles are dropped. When the outbox is full, the oldest of the least urgent bundles is dropped.
    That is safe: a best-effort bundle may be skipped, repair fetches a reliable bundle, and the origin of a unicast
    bundle retransmits it.

    On an idle link, most bundles leave before the next one comes. So a small one that is alone stays out of the queues
    until it has to wait.
    """

    __slots__ = (
        "_best_effort",
        "_droppable_bytes",
        "_droppable_count",
        "_is_behind",
        "_lagging",
        "_lagging_bytes",
        "_last_class",
        "_queues",
        "_reliable",
        "conflated",
        "count",
        "dropped",
        "lag_bytes",
        "lag_count",
        "lone",
        "size_bytes",
    )

    def __init__(self) -> None:
        self._queues: list[deque[Slot]] = [deque() for _ in range(CLASSES)]
        self._best_effort: dict[tuple[Stream, bool], Slot] = {}
        """The queue slot of each stream's newest best-effort bundle, separately for short-lived bundles and the
        others."""
        self.lone: EncodedBundle | None = None
        """The outbox's only bundle, while it bypasses the queues on an idle link; otherwise None."""
        self._reliable: set[BundleId] = set()
        """The reliable bundles that are queued."""
        self.size_bytes = 0
        """Header and body bytes queued."""
        self.count = 0
        """How many bundles are queued."""
        self._droppable_bytes = self._droppable_count = 0
        self._is_behind = False
        self._last_class = NORMAL
        """The traffic class of the newest bundle, which is usually the only one in use."""
        self._lagging: set[Stream] = set()
        self._lagging_bytes = 0
        self.lag_bytes = self.lag_count = 0
        """The queued bytes and bundles of lagging streams, up to the allowed lag. They count towards no other limit."""
        self.conflated = 0
        self.dropped = 0

    @property
    def backlog_bytes(self) -> int:
        """The size of the bundles for which publishers have to wait."""
        if self.lone is not None:
            return 0
        least_bytes = (self.count - self._droppable_count - self.lag_count) * _BYTES_PER_BUNDLE
        return max(self.size_bytes - self._droppable_bytes - self.lag_bytes, least_bytes)

    def is_flooded(self) -> bool:
        """Return whether droppable bundles fill half of the outbox."""
        return (
            self._droppable_bytes >= CONGESTED_BYTES or self._droppable_count >= CONGESTED_BUNDLES
        )

    def has_reliable(self, bundle: BundleId) -> bool:
        """Return whether a reliable bundle waits here."""
        self._queue_lone()
        return bundle in self._reliable

    def classes(self) -> list[int]:
        """Return the traffic classes that have queued bundles."""
        self._queue_lone()
        if self.count and len(self._queues[self._last_class]) == self.count:
            return [self._last_class]
        return [traffic_class for traffic_class, queue in enumerate(self._queues) if queue]

    def add(self, stored: EncodedBundle) -> None:
        """Queue a bundle, unless it is reliable and queued already."""
        if self.count or stored.weight_bytes > LONE_BYTES_MAX or self._is_behind or self._lagging:
            self._queue_lone()
            self._queue(stored)
        else:
            self.lone, self.count, self.size_bytes = stored, 1, stored.weight_bytes

    def remove_lone(self) -> None:
        """Remove the single bundle that has bypassed the queues, which leaves the outbox empty."""
        self.lone, self.count, self.size_bytes = None, 0, 0

    def _queue_lone(self) -> None:
        if (stored := self.lone) is not None:
            self.remove_lone()
            self._queue(stored)

    def _queue(self, stored: EncodedBundle) -> None:
        header, slot = stored.header, [stored]
        traffic_class = class_of(header)
        if header.lane & RELIABLE:
            bundle = id_of(stored)
            if bundle in self._reliable:
                return
            self._reliable.add(bundle)
            if self._lagging and self._lags(stored):
                traffic_class = LAGGING
        else:
            if (self._is_behind or self._queues[SURPLUS]) and traffic_class not in OVERTAKING:
                traffic_class = SURPLUS
            key = (stored.stream, is_timely(header))
            older = self._best_effort.get(key) if self._is_behind else None
            if older is not None and self._supersedes(stored, older[0]):
                self._account(traffic_class, 0, stored.weight_bytes - older[0].weight_bytes)
                older[0] = stored
                self.conflated += 1
                self._drop_excess()
                return
            self._best_effort[key] = slot
        self._queues[traffic_class].append(slot)
        self._last_class = traffic_class
        self._account(traffic_class, 1, stored.weight_bytes)
        self._drop_excess()

    def pop(self, traffic_class: int, now_ns: int, *, pieces: bool = True) -> EncodedBundle | None:
        """Remove and return the next bundle of a traffic class, or None.

        Expired best-effort bundles are skipped; expired reliable bundles are returned, to be sent as headers. If
        `pieces` is False, a piece of a large message stays queued and blocks the rest of its class.
        """
        queue = self._queues[traffic_class]
        while queue and (pieces or not queue[0][0].is_hidden):
            stored = self._remove_first(traffic_class)
            if stored.header.lane & RELIABLE or stored.remaining_ms(now_ns):
                return stored
        return None

    def set_behind(self, *, is_behind: bool) -> None:
        """Set whether the neighbour is behind. When it falls behind, best-effort bundles move to a droppable queue."""
        if is_behind and not self._is_behind:
            self._queue_lone()
            for traffic_class in (NORMAL, TELEMETRY, BULK):
                self._move(traffic_class, SURPLUS, lambda stored: not stored.header.lane & RELIABLE)
        self._is_behind = is_behind

    def let_streams_lag(self) -> None:
        """Move the reliable streams with at least an average backlog to a separate queue, until they have caught up."""
        self._queue_lone()
        sizes: dict[Stream, int] = {}
        for traffic_class in (NORMAL, TELEMETRY, BULK):
            for (stored,) in self._queues[traffic_class]:
                if stored.header.lane & RELIABLE and not stored.header.to:
                    sizes[stored.stream] = sizes.get(stored.stream, 0) + stored.weight_bytes
        least_bytes = sum(sizes.values()) // max(len(sizes), 1)
        self._lagging.update([stream for stream, size in sizes.items() if size >= least_bytes])
        for traffic_class in (NORMAL, TELEMETRY, BULK):
            self._move(traffic_class, LAGGING, self._lags)

    def clear(self) -> None:
        """Drop all queued bundles."""
        for queue in self._queues:
            queue.clear()
        self.lone = None
        self._best_effort.clear()
        self._reliable.clear()
        self._lagging.clear()
        self._lagging_bytes = self.lag_bytes = self.lag_count = 0
        self.size_bytes = self.count = self._droppable_bytes = self._droppable_count = 0

    def _lags(self, stored: EncodedBundle) -> bool:
        return stored.stream in self._lagging and not stored.header.to

    def _move(self, source: int, target: int, is_chosen: Callable[[EncodedBundle], bool]) -> None:
        queue = self._queues[source]
        for _ in range(len(queue)):
            slot = queue.popleft()
            if is_chosen(slot[0]):
                self._queues[target].append(slot)
                self._account(source, -1, -slot[0].weight_bytes)
                self._account(target, 1, slot[0].weight_bytes)
            else:
                queue.append(slot)

    def _account(self, traffic_class: int, count: int, size_bytes: int) -> None:
        self.count += count
        self.size_bytes += size_bytes
        if traffic_class in DROPPABLE:
            self._droppable_count += count
            self._droppable_bytes += size_bytes
        elif traffic_class == LAGGING:
            self._lagging_bytes += size_bytes
            self.lag_bytes = min(self._lagging_bytes, LAG_BYTES_MAX)
            self.lag_count = min(len(self._queues[LAGGING]), LAG_BUNDLES_MAX)
            if not self.lag_count:
                self._lagging.clear()

    def _remove_first(self, traffic_class: int) -> EncodedBundle:
        slot = self._queues[traffic_class].popleft()
        stored = slot[0]
        self._account(traffic_class, -1, -stored.weight_bytes)
        if stored.header.lane & RELIABLE:
            self._reliable.discard(id_of(stored))
        else:
            key = (stored.stream, is_timely(stored.header))
            if self._best_effort.get(key) is slot:
                del self._best_effort[key]
        return stored

    def _drop_excess(self) -> None:
        while True:
            size_bytes, count = self.size_bytes - self.lag_bytes, self.count - self.lag_count
            if size_bytes <= OUTBOX_BYTES_MAX and count <= OUTBOX_BUNDLES_MAX:
                return
            # Timely bundles go before reliable ones only if they are the cause.
            is_flood = 4 * self._droppable_bytes > size_bytes or 4 * self._droppable_count > count
            order = _DROPPABLE_ORDER if is_flood else _DROP_ORDER
            self._remove_first(
                next(traffic_class for traffic_class in order if self._queues[traffic_class])
            )
            self.dropped += 1

    def _supersedes(self, newer: EncodedBundle, older: EncodedBundle) -> bool:
        """Return whether a best-effort bundle has newer values for all topics of another one of its stream."""
        if has_limited_fanout(newer.header) and not has_limited_fanout(older.header):
            return False  # devices behind the neighbour may get only the older one
        return newer.position > older.position and set(older.header.topics) <= set(
            newer.header.topics
        )
