"""The fast path of latest values, such as track reports and commands: they are sent before the turn's commit.

A latest value is never stored, so nothing about it depends on the end of its turn (`turn.py`). A turn that begins with
one is therefore split. First its frames are sent, without a batching pause. What follows depends on the readers:

- If somebody waits for the value, it is delivered now. A model that this wakes starts before the commit.
- Otherwise the rest of the turn is postponed, so that a relay does the bookkeeping of several values together.

Messages keep their order, and any other reason for a flush ends a postponement.
"""

from __future__ import annotations

import asyncio
from itertools import islice, takewhile
from typing import TYPE_CHECKING, Final

from flockmq_broker.base.runtime.tasks import report_defect
from flockmq_broker.mesh.events import DeliveryEvent
from flockmq_broker.mesh.peer.traffic_classes import is_timely
from flockmq_broker.mesh.wire.narrow import is_narrow

if TYPE_CHECKING:
    from collections import deque
    from collections.abc import Callable

    from flockmq_broker.mesh.events import Event
    from flockmq_broker.node.turn import Turn
    from flockmq_broker.node.turn_schedule import TurnSchedule

__all__ = ["POSTPONE_S", "FastPath"]

POSTPONE_S: Final = 0.005
"""How long bookkeeping waits: about the time from a report to its command, and a twentieth of a usual scan period."""


class FastPath:
    """Decides which turns of one node are split. `events` is the mesh's queue."""

    def __init__(
        self, device: str, events: deque[Event], schedule: TurnSchedule, turn: Turn
    ) -> None:
        self._device, self._events = device, events
        self._schedule, self._turn = schedule, turn
        self.readers: list[Callable[[str], bool]] = []
        """Each predicate returns whether a client or a part needs a topic's messages without delay."""
        self._is_scheduled = False
        self._postponed = 0
        """The number of events that wait, while the turn is postponed."""

    def on_received(self) -> None:
        """Schedule the next step after a frame or a datagram. All sockets that are readable now share it."""
        if self._is_scheduled:
            return
        if self._events and _is_eligible(self._events[0]) and not self._schedule.ends_at_once():
            self._is_scheduled = True
            asyncio.get_running_loop().call_soon(self.run)
        else:
            self._schedule.request()

    def run(self) -> None:
        """Send now, and deliver or postpone. Must not be called during a flush."""
        self._is_scheduled = False
        if self._schedule.closed or not self._turn.send_early():
            return
        checked = self._postponed if self._schedule.is_postponed else 0
        if all(map(self._can_wait, islice(self._events, checked, None))):
            self._postponed = len(self._events)
            self._schedule.postpone(POSTPONE_S)
        else:
            self._turn.deliver_early(len(list(takewhile(_needs_no_commit, self._events))))
            self._schedule.request_after_others()

    def _can_wait(self, event: Event) -> bool:
        if not (isinstance(event, DeliveryEvent) and _is_eligible(event)):
            return False
        try:
            for message in event.messages:
                for reads in self.readers:
                    if reads(message.topic):
                        return False
        except Exception as error:  # noqa: BLE001 - the turn must still end
            report_defect(f"{self._device} asking readers", error)
            return False
        return True


def _is_eligible(event: Event) -> bool:
    """Return whether an event has latest values, or the obstacle events that follow a track report."""
    header = event.header if isinstance(event, DeliveryEvent) else None
    return header is not None and (is_timely(header) or is_narrow(header))


def _needs_no_commit(event: Event) -> bool:
    return (
        isinstance(event, DeliveryEvent)
        and event.header is not None
        and is_timely(event.header)
        and not any(each.retained for each in event.messages)
    )
