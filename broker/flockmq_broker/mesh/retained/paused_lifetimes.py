"""Shortens the lifetimes of retained values that have paused while a board without a real-time clock was off.

Such a board resumes each lifetime where it stopped, so it would keep a record that the fleet has expired. The step by
which it then adopts the fleet's time does not tell how long it was off, since the fleet may have learnt the true time
meanwhile. So it asks each neighbour for these values, and takes the remaining lifetime that the answer states if that
is shorter. A pause only ever prolongs a lifetime, so the shortest is the best.

No signature covers that statement. It therefore ends a signed value no sooner than its stored expiry date does.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from flockmq_broker.mesh.clocks.machine_time import is_step
from flockmq_broker.mesh.retained.lifetimes import published_ns_of
from flockmq_broker.mesh.retained.power_cut import has_true_dates
from flockmq_broker.mesh.retained.recording import store_retained
from flockmq_broker.mesh.retained_map.retained_map import retained_message
from flockmq_broker.mesh.wire.hashes import text_hash

if TYPE_CHECKING:
    from flockmq_broker.mesh.events import RestoredState
    from flockmq_broker.mesh.link.peer import Peer
    from flockmq_broker.mesh.retained_map.retained_map import Version
    from flockmq_broker.mesh.state import MeshState


class PausedLifetimes:
    """The restored values whose lifetime may have paused."""

    def __init__(self, state: MeshState) -> None:
        self._state = state
        self._values: dict[str, tuple[Version, int]] = {}
        """By topic: the value's version, and its stored expiry date."""
        self._has_true_dates = False
        self._answered: set[str] = set()
        """The neighbours that need not be asked again on a new link."""

    def resume(self, restored: RestoredState) -> None:
        """Note the restored values that expire, unless the clock has measured the time without power."""
        self._has_true_dates = has_true_dates(restored)
        if self._state.clock.may_lag or self._state.clock.lagged_before:
            self._values = {
                topic: (entry.version, restored.retained_expiries[topic])
                for topic, entry in restored.retained.items()
                if topic in restored.retained_expiries
            }

    def to_request(self, peer: Peer) -> list[int]:
        """Return the hashes of the topics to request from a new neighbour."""
        if self._has_true_dates and self._state.clock.is_synchronised:
            self._values = {}  # `power_cut.py` has corrected them
        self._values = {topic: row for topic, row in self._values.items() if self._lasts(topic)}
        if not self._values:
            self._answered.clear()
        if peer.name in self._answered or (peer.hello is not None and peer.hello.is_program):
            return []
        return [text_hash(topic) for topic in self._values]

    def shorten(self, peer: Peer, topic: str, version: Version, left_ms: int, now_ns: int) -> bool:
        """Apply the lifetime that a value has left at a neighbour. Return whether that was shorter."""
        state, paused = self._state, self._values.get(topic)
        if paused is None or paused[0] != version or not self._lasts(topic):
            return False
        if not peer.exchange.newer:
            self._answered.add(peer.name)
        entry, proof = state.retained.get(topic), state.retained.proof(topic)
        if proof is not None:
            left_ms = max(left_ms, state.clock.ahead_ms(paused[1], now_ns))
        if entry is None or not is_step(state.retained.left_ms(topic, now_ns) - left_ms):
            return False
        message = retained_message(topic, entry)
        state.retained.schedule_expiry(topic, published_ns_of(state, message, now_ns, left_ms))
        store_retained(state, topic, entry)
        if proof is not None:
            state.changes.proofs[topic] = proof  # the store drops the proof with the old value
        return True

    def _lasts(self, topic: str) -> bool:
        retained = self._state.retained
        entry = retained.get(topic)
        return (
            entry is not None
            and entry.version == self._values[topic][0]
            and retained.expires_ns(topic) is not None
        )
