"""Notes in each entry whether this device may have missed messages before it; no I/O.

A *run* is a part of one stream of the mesh, within one incarnation, of which this device has missed nothing. It has the
number of its first bundle. So a gateway that has sent two messages of a run has sent all between them, and can say so
in few bytes (`outbound/progress.py`).

A kept stream has a hole where the mesh reports a gap, and a fresh one wherever a bundle does not follow the one before
it. A start begins new runs, since the filters may have changed. Messages that expire or are superseded in a kept stream
are no hole: nobody is owed them.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from flockmq_broker.mesh.clock import wall_ms_of
from flockmq_broker.mesh.events import Deliver, Gap
from flockmq_broker.mesh.limits import CLOCK_BACK_MS
from flockmq_broker.mesh.wire.bundle import KEPT

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq_broker.mesh.events import Event
    from flockmq_broker.mesh.wire.bundle import Header, Stream
    from flockmq_broker.storage.delivery_log.entry import Entry

__all__ = ["ALONE", "Runs"]

ALONE: Final = 0
"""The run of a message that says nothing about others."""


class Runs:
    """The runs of all streams at one device.

    Args:
        device: This device's id.
        incarnation: Returns its incarnation.
    """

    def __init__(self, device: str, incarnation: Callable[[], int]) -> None:
        self._device = device
        self._incarnation = incarnation
        self._runs: dict[Stream, tuple[int, int, int]] = {}
        """Incarnation, first and last bundle. The mesh limits its streams."""
        self._own_run = 1
        """Of its own messages, of which it misses only large ones that it cannot join."""
        self._arrived = 0, ALONE
        """Incarnation and run of the messages that are being routed."""

    def on_event(self, event: Event) -> None:
        """Note an event of the mesh, before its messages are routed."""
        if isinstance(event, Gap):
            self._runs.pop((event.origin, event.lane), None)
            self._own_run += event.origin == self._device
        elif isinstance(event, Deliver) and event.rebuild:
            self._arrived = 0, ALONE  # of history, only the new retained values are routed
        elif isinstance(event, Deliver):
            header = event.header
            run = ALONE if header is None else self._run_of(header, len(event.messages))
            self._arrived = event.incarnation, run

    def stamp(self, entries: list[Entry]) -> None:
        """Fill in incarnation and run of messages that were routed since the last event."""
        own = self._incarnation(), self._own_run
        for entry in entries:
            entry.incarnation, entry.run = own if entry.origin == self._device else self._arrived
            if entry.retained and wall_ms_of(entry.clock) > entry.at_ms + CLOCK_BACK_MS:
                # It exceeds a value from the future, so later messages have lower clocks.
                entry.run = ALONE

    def _run_of(self, header: Header, delivered: int) -> int:
        stream, is_kept = (header.origin, header.lane), header.lane & KEPT
        incarnation, first, last = self._runs.pop(stream, (0, 0, 0))
        if not is_kept and delivered < header.messages:
            return ALONE
        if incarnation != header.incarnation or not (is_kept or header.sequence == last + 1):
            first = header.sequence
        self._runs[stream] = header.incarnation, first, header.sequence
        return first
