"""Measures how far the neighbours are behind, from which follow back pressure on publishers and credit for links."""

from __future__ import annotations

from typing import TYPE_CHECKING

from flockmq_broker.mesh.limits import CONGESTED_BYTES, CREDIT_BYTES

if TYPE_CHECKING:
    from flockmq_broker.mesh.state import MeshState


class Backlog:
    """The longest send queue of one device."""

    def __init__(self, state: MeshState) -> None:
        self._state = state
        self.size_bytes = 0
        """The size of the longest send queue among the neighbours that still accept data."""
        self._lets_neighbours_lag = True
        """Whether a neighbour on a slow link may lag by LAG_BYTES_MAX before publishers wait."""

    def measure(self) -> bool:
        """Set `size_bytes` to the longest queue of an unsuspended neighbour. Return whether it is congested."""
        state, longest_bytes = self._state, 0
        for peer in state.peers.values():
            outbox = peer.outbox
            if outbox.count and not peer.suspended:
                longest_bytes = max(longest_bytes, outbox.backlog_bytes)
        if self.size_bytes > longest_bytes and self.size_bytes > CONGESTED_BYTES - CREDIT_BYTES:
            state.timers_changed = True  # there may be capacity to grant credit
        self.size_bytes = longest_bytes
        return longest_bytes >= CONGESTED_BYTES

    def forbid_lag(self) -> None:
        """Make publishers wait for neighbours on slow links too."""
        self._lets_neighbours_lag = False

    def relieve_publishers(self, now_ns: int) -> None:
        """Let the neighbours on slow links lag behind, unless that is forbidden."""
        if self._lets_neighbours_lag:
            for peer in self._state.peers.values():
                peer.relieve_publishers(now_ns)
