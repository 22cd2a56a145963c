"""The tick: a busy node does the work that nobody waits for ten times a second, and not after each message.

That work is the delivery of unread messages to the device's world, and the commit. `fast_path.py` decides what may
wait. Frames are never held here: only the mesh knows what a neighbour waits for (`mesh/leaves/shared_frames.py`).
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from flockmq_broker.mesh.ticks import TICK_NS, nearest_tick_ns, next_tick_ns
from flockmq_broker.mesh.wire.bundle import KEPT

if TYPE_CHECKING:
    from collections import deque

    from flockmq_broker.mesh.events import DeliveryEvent, Event

__all__ = ["Tick", "seconds_to_tick"]

BUSY_TURNS: Final = 4
"""Turns in one tick from which a node is busy. Fewer end at once, since a tick would be one more wake-up."""
FLOOD_TURNS: Final = 100
"""Turns in one tick from which own messages are batched like a client's (`turn_schedule.py`). An estimate."""
HELD_MAX: Final = 256
"""Held messages at which the tick comes early. A hall of 100 observers brings about 25 in a tick."""


def seconds_to_tick(period_s: float, now_ns: int) -> float:
    """Return how long a periodic task sleeps in order to wake with the tick that is nearest to its next run."""
    period_ns = round(period_s * 1e9)
    if period_ns < 2 * TICK_NS:
        return period_s
    return (nearest_tick_ns(now_ns + period_ns) - now_ns) / 1e9


class Tick:
    """The deliveries that wait for the next tick of one node, and whether waiting pays."""

    def __init__(self) -> None:
        self.due_ns = 0
        """The tick at which the current turn ends; 0 if none is awaited."""
        self.held: list[DeliveryEvent] = []
        self._messages = 0
        self._origins: set[str] = set()
        """The origins of which latest values may be held."""
        self._next_ns = 0
        self._turns = self._turns_before = (
            0  # in the tick that ends at `_next_ns`, and in the one before
        )

    def hold(self, event: DeliveryEvent) -> None:
        """Keep a delivery until the turn ends."""
        self.held.append(event)
        self._messages += len(event.messages)
        if _is_best_effort(event):
            self._origins.add(event.origin)

    def take_values(self, origin: str) -> list[DeliveryEvent]:
        """Remove and return the held latest values of an origin, which its newer ones must not overtake."""
        if origin not in self._origins:
            return []
        self._origins.discard(origin)
        taken: list[DeliveryEvent] = []
        others: list[DeliveryEvent] = []
        for event in self.held:
            (taken if event.origin == origin and _is_best_effort(event) else others).append(event)
        self.held = others
        return taken

    def release(self, events: deque[Event]) -> None:
        """Put all held deliveries back at the head of the mesh's queue, because the turn ends."""
        events.extendleft(reversed(self.held))
        self.held, self._messages, self.due_ns = [], 0, 0
        self._origins.clear()

    def try_wait(self, now_ns: int) -> bool:
        """Count a turn whose end nobody waits for. Return whether it ends at `due_ns`, and not at once."""
        if now_ns >= self._next_ns:
            self._turns_before = self._turns if now_ns < self._next_ns + TICK_NS else 0
            self._turns, self._next_ns = 0, next_tick_ns(now_ns)
        self._turns += 1
        if max(self._turns, self._turns_before) < BUSY_TURNS or self._messages >= HELD_MAX:
            return False
        self.due_ns = self.due_ns or self._next_ns
        return True

    def is_flooded(self, now_ns: int) -> bool:
        """Return whether this tick has had so many turns that each should carry more messages."""
        return self._turns >= FLOOD_TURNS and now_ns < self._next_ns


def _is_best_effort(event: DeliveryEvent) -> bool:
    return event.header is not None and not event.header.lane & KEPT
