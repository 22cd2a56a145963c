"""Names the subscribers that a gap of the mesh may affect, while its messages are missing and when they are lost.

The topics of missing messages are unknown. So a gap is attributed to all clients and bridges that were subscribed when
it opened, at QoS 1 or 2, to a topic that can travel in its stream. A client is taken off the list once its session has
those messages from another device. The lists are stored, since a gap stays open over restarts.
"""

from __future__ import annotations

from itertools import islice
from typing import TYPE_CHECKING, Final

import msgspec

from flockmq_broker.base.logs import get_logger
from flockmq_broker.mesh.events import Gap
from flockmq_broker.mesh.limits import HOLES_MAX
from flockmq_broker.mesh.tables.loss_counts import MessageCount
from flockmq_broker.mesh.wire.bundle import Position, Stream  # noqa: TC001 - msgspec reads them, too
from flockmq_broker.mqtt.client_packets import QOS_MASK
from flockmq_broker.node.lanes import may_travel_on
from flockmq_broker.node.statistics import MissedMessages
from flockmq_broker.server.clients.shared_subscriptions.filters import matched_filter
from flockmq_broker.storage.delivery_log.losses import CursorKind

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from flockmq_broker.mesh.events import Loss
    from flockmq_broker.mesh.state_machine import Mesh
    from flockmq_broker.server.clients.routing.router import Router
    from flockmq_broker.server.clients.sessions.session import Session

logger = get_logger(__name__)

NAMES_MAX: Final = 32
"""The maximum number of subscribers listed as affected by one gap in a stream. All lists together take at most 7 MB."""
NAME_CHARACTERS_MAX: Final = 100
"""The length at which a subscriber's name is truncated, since MQTT allows client ids of 65,535 bytes."""
GAPS_MAX: Final = 2 * HOLES_MAX
"""The maximum number of gaps whose affected subscribers are remembered. Beyond it the oldest closed gap is forgotten,
or else the oldest open one."""
_PREFIX: Final = "gap "
"""The key prefix of each gap's stored subscriber list, which shares a namespace with the delivery log's values."""


class _AttributedGap(msgspec.Struct, array_like=True):
    """A range of missing bundles in a stream, stored with the subscribers that it may affect."""

    stream: Stream
    after: Position
    upto: Position
    subscribers: list[str]
    has_more: bool

    @property
    def key(self) -> str:
        return f"{_PREFIX}{self.stream} {self.after} {self.upto}"

    def overlaps(self, stream: Stream, after: Position, upto: Position) -> bool:
        return stream == self.stream and self.after < upto and after < self.upto


class GapSubscribers:
    """Records which of a device's subscribers may be affected by each range of missing messages (a gap).

    Args:
        mesh: The device's mesh.
        router: The device's sessions and bridges.
        values: The values that were stored with the delivery log.
    """

    def __init__(self, mesh: Mesh, router: Router, values: dict[str, bytes]) -> None:
        self._mesh, self._router = mesh, router
        self._gaps: dict[str, _AttributedGap] = {}
        self._uncounted: set[str] = set()
        """The keys of abandoned gaps whose lost messages will be counted with a later loss in the same stream."""
        self.lost = MissedMessages(0, is_exact=True)
        """The number of messages given up as lost since the start, and the subscribers that they may have been for."""
        for key in [key for key in values if key.startswith(_PREFIX)]:
            try:
                self._gaps[key] = msgspec.msgpack.decode(values[key], type=_AttributedGap)
            except ValueError:
                logger.error("ignoring the corrupt stored value %r", key)
                router.log.entries.set_value(key, None)

    def start(self) -> None:
        """Forget the gaps that have closed, and record the subscribers of open gaps that a crash left unrecorded."""
        listed: dict[Stream, list[_AttributedGap]] = {}
        for gap in list(self._gaps.values()):
            if self._is_open(gap):
                listed.setdefault(gap.stream, []).append(gap)
            else:
                self._forget(gap)
        for stream, holes in self._mesh.progress.holes().items():
            for after, upto in holes:
                if not any(gap.overlaps(stream, after, upto) for gap in listed.get(stream, ())):
                    self.on_gap(Gap(*stream, after, upto))

    def on_gap(self, gap: Gap) -> None:
        """Record who is subscribed to the stream of a new gap."""
        if len(self._gaps) >= GAPS_MAX:
            closed = (old_gap for old_gap in self._gaps.values() if not self._is_open(old_gap))
            self._forget(next(closed, next(iter(self._gaps.values()))))
        names = list(islice(self._subscribers(gap), NAMES_MAX + 1))
        stream, has_more = (gap.origin, gap.lane), len(names) > NAMES_MAX
        self._store(_AttributedGap(stream, gap.after, gap.upto, names[:NAMES_MAX], has_more))

    def _subscribers(self, gap: Gap) -> Iterator[str]:
        stream = (gap.origin, gap.lane)
        for session in self._router.sessions.values():
            filters = (
                matched_filter(f) for f, qos in session.subscriptions.items() if qos & QOS_MASK
            )
            if _any_on_lane(filters, gap.lane) and not _has(session, stream, gap.after, gap.upto):
                yield _name(CursorKind.CLIENT, session.client_id)
        for cursor in self._router.log.cursors.values():
            if cursor.kind is CursorKind.BRIDGE and _any_on_lane(cursor.filters, gap.lane):
                yield _name(cursor.kind, cursor.name)

    def on_merged(self, session: Session) -> None:
        """Stop listing a client as affected by the gaps whose messages its session has got from another device."""
        name = _name(CursorKind.CLIENT, session.client_id)
        for gap in self._gaps.values():
            if name in gap.subscribers and _has(session, gap.stream, gap.after, gap.upto):
                gap.subscribers.remove(name)
                self._store(gap)

    def on_loss(self, loss: Loss) -> MissedMessages:
        """Add lost messages to the running total. Return their number and the subscribers that they may affect."""
        stream, count = (loss.origin, loss.lane), MessageCount(loss.messages, loss.is_exact)
        gaps = [
            gap
            for key, gap in self._gaps.items()
            if gap.overlaps(stream, loss.after, loss.upto)
            or (gap.stream == stream and key in self._uncounted)
        ]
        missed = _attributed(count, gaps)
        self._uncounted.update(gap.key for gap in gaps)
        if loss.messages:
            self._uncounted.difference_update(gap.key for gap in gaps)
            total = count.plus(MessageCount(self.lost.messages, self.lost.is_exact))
            self.lost = _attributed(total, [self.lost, missed])
        return missed

    def missing(self, counts: dict[str, MessageCount]) -> dict[str, MissedMessages]:
        """Return, by origin, the given count of missing messages together with the subscribers that it may affect."""
        by_origin: dict[str, list[_AttributedGap]] = {origin: [] for origin in counts}
        for gap in self._gaps.values():
            if gap.stream[0] in by_origin and self._is_open(gap):
                by_origin[gap.stream[0]].append(gap)
        return {origin: _attributed(count, by_origin[origin]) for origin, count in counts.items()}

    def _is_open(self, gap: _AttributedGap) -> bool:
        return self._mesh.progress.has_hole(gap.stream, gap.after, gap.upto)

    def _store(self, gap: _AttributedGap) -> None:
        self._gaps[gap.key] = gap
        self._router.log.entries.set_value(gap.key, msgspec.msgpack.encode(gap))
        self._router.ingress.request_flush()

    def _forget(self, gap: _AttributedGap) -> None:
        del self._gaps[gap.key]
        self._uncounted.discard(gap.key)
        self._router.log.entries.set_value(gap.key, None)


def _name(kind: CursorKind, name: str) -> str:
    return f"{kind} {name[:NAME_CHARACTERS_MAX]}"


def _any_on_lane(filters: Iterable[str], lane: int) -> bool:
    return any(may_travel_on(topic_filter, lane) for topic_filter in filters)


def _has(session: Session, stream: Stream, after: Position, upto: Position) -> bool:
    return session.tracker is not None and session.tracker.has_imported((stream, after, upto))


def _attributed(
    count: MessageCount, lists: Iterable[_AttributedGap | MissedMessages]
) -> MissedMessages:
    """Combine a message count and several lists of affected subscribers into one `MissedMessages`."""
    names: set[str] = set()
    has_more = False
    for affected in lists:
        names.update(affected.subscribers)
        has_more |= affected.has_more
    subscribers = tuple(sorted(names)[:NAMES_MAX])
    return MissedMessages(*count, subscribers, has_more or len(names) > NAMES_MAX)
