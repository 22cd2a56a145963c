"""Labels each log entry with its run, which shows whether this device may have missed messages before it.

A *run* is a gap-free part of one mesh stream, within one incarnation. It is identified by the number of its first
bundle. A gateway that has sent two messages of a run has thus sent all between them, and can report that in a few bytes
(`outbound/progress.py`).

A run of a reliable stream ends where the mesh reports a gap, and a run of a best-effort stream wherever a bundle's
number is not consecutive. A restart begins new runs, since the filters may have changed. Messages that expire or are
superseded in a reliable stream do not end a run, since nobody needs them. Nor do latest values that were in no
bundle. This module does no I/O.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from flockmq_broker.base.bounded_dicts import store_newest
from flockmq_broker.mesh.clocks.clock import wall_ms_of
from flockmq_broker.mesh.events import DeliveryEvent, Gap
from flockmq_broker.mesh.limits import CLOCK_BACK_MS, STREAMS_MAX
from flockmq_broker.mesh.wire.bundle import RELIABLE

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq_broker.mesh.events import Event
    from flockmq_broker.mesh.wire.bundle import Header, Stream
    from flockmq_broker.storage.delivery_log.entry import LogEntry

ALONE: Final = 0
"""The run of a message that implies nothing about other messages."""


class RunTracker:
    """Tracks the current run of each stream at one device.

    Args:
        device: This device's id.
        incarnation: Returns this device's incarnation.
    """

    def __init__(self, device: str, incarnation: Callable[[], int]) -> None:
        self._device = device
        self._incarnation = incarnation
        self._runs: dict[Stream, tuple[int, int, int]] = {}
        """By stream: incarnation, first bundle and last bundle. Beyond STREAMS_MAX the least recent run ends."""
        self._own_run = 1
        """The run of this device's own messages. It ends only if a large own message cannot be reassembled."""
        self._arrived = 0, ALONE
        """Incarnation and run of the messages that are being routed."""

    def on_event(self, event: Event) -> None:
        """Note an event of the mesh, before its messages are routed."""
        if isinstance(event, Gap):
            self._runs.pop((event.origin, event.lane), None)
            self._own_run += event.origin == self._device
        elif isinstance(event, DeliveryEvent) and event.rebuild:
            self._arrived = 0, ALONE  # of history, only the new retained values are routed
        elif isinstance(event, DeliveryEvent) and event.fills_gap:
            self._arrived = event.incarnation, ALONE
        elif isinstance(event, DeliveryEvent):
            header = event.header
            run = ALONE if header is None else self._run_of(header, len(event.messages))
            self._arrived = event.incarnation, run

    def annotate(self, entries: list[LogEntry]) -> None:
        """Fill in incarnation and run of messages that were routed since the last event."""
        own = self._incarnation(), self._own_run
        for entry in entries:
            entry.incarnation, entry.run = own if entry.origin == self._device else self._arrived
            if entry.retained and wall_ms_of(entry.clock) > entry.at_ms + CLOCK_BACK_MS:
                # Its clock was raised above a value from the future, so later messages have lower clocks.
                entry.run = ALONE

    def _run_of(self, header: Header, delivered: int) -> int:
        stream, is_reliable = (header.origin, header.lane), header.lane & RELIABLE
        incarnation, first, last = self._runs.pop(stream, (0, 0, 0))
        if not is_reliable and delivered < header.messages:
            return ALONE
        if incarnation != header.incarnation or not (is_reliable or header.sequence == last + 1):
            first = header.sequence
        store_newest(self._runs, stream, (header.incarnation, first, header.sequence), STREAMS_MAX)
        return first
