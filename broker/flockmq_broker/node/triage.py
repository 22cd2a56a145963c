"""Decides who waits for each event of a turn, and so how soon `turn.py` must handle it.

- Reports, scans, commands, own values, untracked obstacles, and the telemetry and tracked obstacles that are read here
  are delivered ahead of the commit, so that a model which they wake starts first. Even the sample of a distant observer
  may be news for a decision.
- Unread telemetry, tracked obstacles and counts, and operations that have had their effect, are deferred to the tick
  (`tick.py`). A robot that steps steadily (`steps.py`) delivers telemetry at once, and so needs no tick for it.
- Any other event needs a flush, which also delivers all that is deferred.
"""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Final, TypeGuard

from flockmq_broker.base.runtime.tasks import report_defect
from flockmq_broker.mesh.events import DeliveryEvent
from flockmq_broker.mesh.tables.newest_events import EVENTS_LANE
from flockmq_broker.mesh.wire.bundle import FLAG_RETAINED, QOS_SHIFT, RELIABLE
from flockmq_broker.mesh.wire.fanout import LIMITED_FANOUT, mark_of
from flockmq_broker.mesh.wire.traffic_classes import is_timely
from flockmq_broker.topics.clients_topic import CLIENTS_TOPIC
from flockmq_broker.topics.contract import Priority, Route, Writer, classify, delivery_policy
from flockmq_broker.topics.device_topics import SCAN_TOPIC, is_operation

if TYPE_CHECKING:
    from flockmq_broker.mesh.events import Event
    from flockmq_broker.mesh.state_machine import Mesh
    from flockmq_broker.mesh.wire.bundle import Message
    from flockmq_broker.node.steps import Steps
    from flockmq_broker.node.tick import Tick
    from flockmq_broker.node.turn_schedule import TurnSchedule

_NEEDS_COMMIT: Final = FLAG_RETAINED | 2 << QOS_SHIFT
_URGENT: Final = int(Priority.URGENT)
_TELEMETRY: Final = int(Priority.TELEMETRY)

_OTHER: Final = 0
_LATEST_VALUES: Final = 1
_TRACKER_OUTPUT: Final = 2
_URGENT_CHANGES: Final = 3
"""The kind of event that holds obstacles that no track report has announced."""
_OPERATIONS: Final = 4
_FLEETING: Final = frozenset((_LATEST_VALUES, _OPERATIONS))


class Triage:
    """Sorts the events of one node, and asks its schedule for an advance or a flush accordingly."""

    def __init__(
        self, device: str, mesh: Mesh, schedule: TurnSchedule, tick: Tick, steps: Steps
    ) -> None:
        self._device, self._events, self._muting = device, mesh.events, mesh.muting
        self._schedule, self.tick, self.steps = schedule, tick, steps
        self._seconds = mesh.seconds
        self._has_lasting = False
        """Whether this turn has had more than latest values and operations, which leave nothing to store."""
        self.needs_commit = False
        """Whether a deferred event must not wait for the tick, but only for the commit."""
        self._classified: tuple[Event | None, int] = None, _OTHER
        """The last event whose kind was needed, and that kind. The steps of an advance ask about the same one."""

    def on_frame(self) -> None:
        """Schedule an advance or a flush after a frame. One run serves all sockets that are readable now."""
        schedule = self._schedule
        if schedule.advances:
            return
        if schedule.ends_at_once() or (self._events and not self._kind(self._events[0])):
            schedule.request()
        else:
            schedule.request_advance()

    def on_published(self) -> None:
        """Schedule an advance after a message that need not wait for the commit; or a flush, if batching pays."""
        schedule = self._schedule
        if schedule.advances:
            return
        if schedule.due is not None or self.prefers_batches():
            schedule.request()
        else:
            schedule.request_advance()

    def prefers_batches(self) -> bool:
        """Return whether the node is so busy that its own messages should wait for the flush."""
        return self._schedule.pauses or self.tick.is_flooded(time.monotonic_ns())

    def starts_model(self) -> bool:
        """Return whether a neighbour's obstacle is next, or an own reading that is read here is next or last."""
        if not self._events:
            return False
        first, last = self._events[0], self._events[-1]
        if isinstance(first, DeliveryEvent) and first.origin != self._device and first.header:
            return first.header.lane == EVENTS_LANE and self._kind(first) == _URGENT_CHANGES
        return self._is_own_reading(first) or (last is not first and self._is_own_reading(last))

    def _is_own_reading(self, event: Event) -> bool:
        return (
            isinstance(event, DeliveryEvent)
            and event.origin == self._device
            and self._kind(event) == _LATEST_VALUES
            and any(classify(message.topic).name == "sensor" for message in event.messages)
            and self._is_read(event)
        )

    def take_awaited(self) -> list[DeliveryEvent]:
        """Return the events that somebody waits for, and defer the others. Stop at the first that needs a flush."""
        events, tick = self._events, self.tick
        awaited: list[DeliveryEvent] = []
        while events:
            event = events[0]
            if not (isinstance(event, DeliveryEvent) and (kind := self._kind(event))):
                break
            self._has_lasting |= kind not in _FLEETING
            if not self._is_awaited(event, kind):
                tick.defer(event)
            elif _may_precede_commit(event):
                awaited += tick.take_before(event)
                awaited.append(event)
            else:  # such as an operation, or a count, which is retained
                tick.defer(event)
                self.needs_commit = True
            events.popleft()
        return awaited

    def try_wait(self, now_ns: int) -> bool:
        """Return whether to defer a flush that nobody waits for until `tick.due_ns`."""
        may_wait_long = self.steps.are_steady and not self._has_lasting
        return self.tick.try_wait(now_ns, self._seconds.next_ns(now_ns) if may_wait_long else 0)

    def release(self) -> None:
        """Put all deferred events back into the mesh's queue, since the turn ends."""
        self.needs_commit, self._has_lasting, self._classified = False, False, (None, _OTHER)
        self.tick.release(self._events)

    def take_early(self) -> list[DeliveryEvent]:
        """Return the events that may be delivered ahead of the commit, up to the first that may not."""
        events = self._events
        early: list[DeliveryEvent] = []
        while events and _may_precede_commit(first := events[0]):
            early.append(first)
            events.popleft()
        return early

    def _kind(self, event: Event) -> int:
        if event is not self._classified[0]:
            self._classified = event, _kind_of(event)
        return self._classified[1]

    def _is_awaited(self, event: DeliveryEvent, kind: int) -> bool:
        if kind == _URGENT_CHANGES:
            return True
        is_telemetry = event.header is not None and event.header.lane >> 1 == _TELEMETRY
        may_wait = is_telemetry and event.origin != self._device and not self.steps.are_steady
        if kind == _LATEST_VALUES and not may_wait:
            return True
        if kind == _OPERATIONS and any(message.qos for message in event.messages):
            return True
        return self._is_read(event)

    def _is_read(self, event: DeliveryEvent) -> bool:
        try:
            for message in event.messages:
                for reads in self._muting.readers:
                    if reads(message.topic):
                        return True
        except Exception as error:  # noqa: BLE001 - the turn must still end
            report_defect(f"{self._device} asking readers", error)
            return True
        return False


def _may_precede_commit(event: Event) -> TypeGuard[DeliveryEvent]:
    """Return whether an event may be delivered before its commit.

    That requires latest values, scans, or live messages of a stream at QoS 0 or 1, with no retained value, will or
    notice about clients.
    """
    if (
        not isinstance(event, DeliveryEvent)
        or (event.header is None and not (event.is_direct or _has_scans(event)))
        or event.rebuild
        or event.is_will
    ):
        return False
    for message in event.messages:  # noqa: SIM110 - a generator takes twice as long
        if message.flags & _NEEDS_COMMIT or message.topic == CLIENTS_TOPIC:
            return False
    return True


def _kind_of(event: Event) -> int:
    """Classify an event by its messages. Return _OTHER if the event needs a flush."""
    if not isinstance(event, DeliveryEvent) or event.rebuild:
        return _OTHER
    if event.is_direct:
        return _LATEST_VALUES
    if (header := event.header) is None:
        if _has_scans(event):
            return _LATEST_VALUES
        return _OPERATIONS if all(map(_is_operation, event.messages)) else _OTHER
    if header.lane & RELIABLE:
        if mark_of(header) != LIMITED_FANOUT:
            for message in event.messages:
                if not _is_tracker_output(message):
                    is_urgent = header.lane >> 1 == _URGENT and _may_precede_commit(event)
                    return _URGENT_CHANGES if is_urgent else _OTHER
        return _TRACKER_OUTPUT
    for message in event.messages:
        if message.flags & FLAG_RETAINED:
            return _OTHER
    return _LATEST_VALUES if is_timely(header) else _OTHER


def _has_scans(event: DeliveryEvent) -> bool:
    """Return whether an event has scans and otherwise only operations, all at QoS 0."""
    has_scans = False
    for message in event.messages:
        is_scan = message.topic.startswith(SCAN_TOPIC)
        if message.qos or message.retained or not (is_scan or is_operation(message.topic)):
            return False
        has_scans |= is_scan
    return has_scans


def _is_operation(message: Message) -> bool:
    return not message.retained and is_operation(message.topic)


def _is_tracker_output(message: Message) -> bool:
    """Return whether a message is a tracker's output about its own device, such as a count or a tracked obstacle.

    What any device may write, such as a landmark, changes the map for all, and an untracked obstacle has no report
    that precedes it. So neither may wait for the tick.
    """
    row = classify(message.topic)
    return (
        row.is_tracker_output
        and row.writer is Writer.DEVICE
        and delivery_policy(message.topic, message.payload, 1, retained=False).route is Route.TREE
    )
