"""Corrects the lifetimes of retained values and own obstacles when the clock is first synchronised after a reboot.

Only the wall clock tells how long a machine was off, and it may be wrong at boot: without a battery it has stood still.
But an expiry time that a synchronised clock has stored is a true date. So it applies again once the clock is
synchronised, as if that had happened before the start. A value that has expired too early returns.

Worlds may have received the device's obstacles by then, and only a removal ends them there. The mesh cannot write
obstacle events, so it only tells the agent when they were really published.

No other time is trusted. A neighbour's clock may be ahead, and a clock that was not synchronised before the reboot may
have lagged. Either would end values that are still alive.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from flockmq_broker.mesh.clocks.clock import wall_ms_of
from flockmq_broker.mesh.limits import CLOCK_STEP_MS, MS
from flockmq_broker.mesh.retained.lifetimes import published_ns_of
from flockmq_broker.mesh.retained.recording import store_retained
from flockmq_broker.mesh.retained_map.retained_map import retained_message

if TYPE_CHECKING:
    from flockmq_broker.mesh.events import RestoredState
    from flockmq_broker.mesh.retained_map.retained_map import RetainedEntry
    from flockmq_broker.mesh.state import MeshState


def has_true_dates(restored: RestoredState) -> bool:
    """Return whether the machine has rebooted, and its clock was synchronised before that."""
    run = restored.clock_run  # each step and each boot changes its offset
    return (
        restored.restart.rebooted
        and run is not None
        and run.offset_ms == restored.synchronised_offset_ms
    )


class TrueDates:
    """Keeps the dates from before a reboot until the clock is synchronised."""

    def __init__(self, state: MeshState, restored: RestoredState) -> None:
        self._state = state
        self.values: dict[str, tuple[RetainedEntry, int]] = {}
        """By topic: a retained value from before the reboot, and the expiry to apply once the clock is synchronised."""
        self._events: dict[str, tuple[bytes, int]] = {}
        """By topic: an own obstacle's newest event from before the reboot, and its true date in ms since 1970."""
        if has_true_dates(restored):
            self.values = {
                topic: (entry, restored.retained_expiries[topic])
                for topic, entry in restored.retained.items()
                if topic in restored.retained_expiries
            }

    def date_events(self, step_ms: int) -> None:
        """Note the true date of the newest event of each own obstacle that has just been restored.

        `step_ms` is the step of the clock by which the restored lifetimes were shifted.
        """
        state = self._state
        self._events = {
            topic: (event.payload, wall_ms_of(state.clock.read(bundle.published_ns)) - step_ms)
            for bundle in state.newest_events.bundles(state.device)
            for topic, event in bundle.events.items()
        }

    def take_events(self) -> dict[str, tuple[bytes, int]]:
        """Return and forget the events that `date_events` has noted."""
        events, self._events = self._events, {}
        return events

    def apply(self, now_ns: int) -> None:
        """Apply the stored expiry dates to the values that were not replaced. The clock must be synchronised."""
        state, retained = self._state, self._state.retained
        dated, self.values = self.values, {}
        for topic, (entry, expires) in dated.items():
            current, proof = retained.get(topic), retained.proof(topic)
            if current is None or current.version != entry.version:
                continue
            left_ms, message = state.clock.ahead_ms(expires, now_ns), retained_message(topic, entry)
            published_ns = published_ns_of(state, message, now_ns, left_ms)
            if (expires_ns := retained.expires_ns(topic)) is None:
                if left_ms <= 0 or retained.is_covered(topic, entry):
                    continue
                retained.revive(topic, entry)
                state.deliver(entry.origin, 0, [message], published_ns=published_ns)
            elif abs((expires_ns - now_ns) // MS - left_ms) <= CLOCK_STEP_MS:
                continue
            retained.schedule_expiry(topic, published_ns)
            store_retained(state, topic, entry)
            if proof is not None:
                state.changes.proofs[topic] = proof  # the store drops the proof with the old value
