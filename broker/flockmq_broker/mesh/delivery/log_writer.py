"""Decides which reliable bundles stay in the log, and which of them go to the disk.

The log (`log.py`) is in memory. This device's own bundles are always stored too, and those of other devices only if the
relay log is on disk. `lifecycle/restore.py` reads them back.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from flockmq_broker.mesh.events import OwnBundle, RelayedBundle
from flockmq_broker.mesh.wire.bundle import START, URGENT_PRIORITY

if TYPE_CHECKING:
    from flockmq_broker.mesh.events import MeshChanges, RestoredState
    from flockmq_broker.mesh.state import MeshState
    from flockmq_broker.mesh.tables.log import EncodedBundle
    from flockmq_broker.mesh.wire.bundle import Stream


class LogWriter:
    """Adds bundles to the log, and those that must survive a restart to the changes of this turn."""

    def __init__(self, state: MeshState, restored: RestoredState) -> None:
        self._state = state
        self._keeps_relayed = restored.keeps_relayed
        """Whether the bundles of other devices are stored on disk too."""
        self._all_devices_alive = False
        """Whether all devices of the fleet are known to be present."""
        self._own_dropped = restored.own_held
        """By lane: the position up to which this device had deleted its bundles from the disk before the start."""
        self._unawaited_own = 0
        """How many of the own bundles in `changes` need no immediate disk sync, since no publisher waits for them."""
        self._has_fetched_skips = False
        """Whether a neighbour has sent back skip records of this device's own streams that are not stored yet."""

    def add(self, stored: EncodedBundle) -> None:
        """Add a reliable bundle to the log. Evicting a stream's old bundles raises its low-water mark."""
        state = self._state
        state.log.add(stored)
        if stored.header.origin == state.device:
            return
        if self._all_devices_alive and state.log.is_over_quota(stored.stream):
            self._trim(stored.stream)
        if self._keeps_relayed:
            expires = 0 if stored.expires_ns is None else state.clock.read(stored.expires_ns)
            state.changes.relayed.append(RelayedBundle(stored.head, stored.body, expires))

    def add_own(self, stored: EncodedBundle, *, may_sync_later: bool) -> None:
        """Add a reliable bundle that this device has just finished to the log, and store it."""
        state = self._state
        state.log.add(stored)
        self._unawaited_own += may_sync_later
        state.changes.own.append(
            OwnBundle(stored.header.lane, stored.position, stored.head, stored.body)
        )

    def store_fetched(self, stored: EncodedBundle) -> None:
        """Store an urgent bundle or skip record of this device that its disk had lost and a neighbour has sent back.

        Worlds rebuild their obstacles from these bundles, and other devices hold them only in memory. An expired one is
        stored too, since a log offers its history only back to the first gap.
        """
        state = self._state
        lane, position = stored.header.lane, stored.position
        is_own_urgent = stored.header.origin == state.device and lane >> 1 == URGENT_PRIORITY
        if not is_own_urgent or position <= self._own_dropped.get(lane, START):
            return
        if stored.skip is not None:
            self._has_fetched_skips = True
            return
        self._unawaited_own += 1
        state.changes.own.append(OwnBundle(lane, position, stored.head, stored.body))
        if stored.body and stored.expires_ns is not None:  # its stamp is by the lost disk's clock
            state.changes.own_expiries[lane, *position] = state.clock.read(stored.expires_ns)

    def store_skips(self) -> None:
        """Store the skip records, which replace runs of obsolete bundles, of all streams that are kept on disk."""
        state = self._state
        self._has_fetched_skips = False
        state.changes.skips = [
            skip
            for stream, skip in state.log.take_skips()
            if self._keeps_relayed or stream[0] == state.device
        ]

    def on_timer(self) -> None:
        """Store the skip records if they have changed."""
        if self._state.log.has_skips_to_store or self._has_fetched_skips:
            self.store_skips()

    def end_commit(self, changes: MeshChanges) -> bool:
        """Start counting for the next commit. Return whether no publisher waits for an own bundle in `changes`."""
        unawaited, self._unawaited_own = self._unawaited_own, 0
        return unawaited == len(changes.own)

    def set_all_devices_alive(self, *, are_alive: bool) -> None:
        """Apply the log's quota for each stream only while every device of the fleet is alive."""
        self._all_devices_alive = are_alive

    def _trim(self, stream: Stream) -> None:
        """Evict a stream's bundles beyond its quota if all neighbours have them, so one device cannot fill the log.

        Nothing is evicted while a former neighbour is remembered, since its link may return.
        """
        state = self._state
        reliable = state.streams.reliable.get(stream)
        if reliable is None or len(state.former_peers):
            return
        upto = reliable.position
        for peer in state.peers.values():
            if peer.name != stream[0]:
                upto = min(upto, peer.progress.entries.get(stream, (START, START))[0])
        state.log.trim(stream, upto)
