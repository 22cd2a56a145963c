"""Recognises paths that drop large packets without an ICMP error, the black holes of RFC 2923.

On such a path a link works until its first full TCP segment. Then it stalls, times out, and is dialled again. When a
link ends, the state of its socket distinguishes this from an outage, because small packets still got through:

- The sender has retransmitted a large segment without success, while new data of the neighbour arrived.
- The receiver holds data behind a gap, while its own data was acknowledged.

If both ends stall at once, neither sees that. Then the sign is that new links stall on large segments again and again.
Only Linux gives these figures.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from flockmq_broker.server.transport.tcp_state import TcpState

LARGE_BYTES: Final = 536
"""Every path carries segments of this size (RFC 9293)."""
RECENT_MS: Final = 1_000
"""A neighbour that hears nothing pings twice in this time. After an outage the last packet is 2 s old."""
YOUNG_S: Final = 8.0
"""A link that stalls at once ends within this time: its longest time-out, and the exchange of digests."""
REPORTED_S: Final = 120.0
"""How long a path is reported after its last stall. Large messages may be rare, but a repair should soon show."""


class BlackHoles:
    """The neighbours behind such paths. Only a stalled link adds an entry, and entries expire, so they stay few."""

    def __init__(self) -> None:
        self._found_s: dict[str, float] = {}
        self._young_stall_s: dict[str, float] = {}
        """By neighbour: when its last link ended that had stalled within YOUNG_S of its start."""

    def on_link_down(self, peer: str, state: TcpState, lived_s: float, now_s: float) -> None:
        """Check the last TCP state of a link for the signs of a black hole."""
        is_stuck = state.stuck_bytes > LARGE_BYTES
        sends_in_vain = is_stuck and state.data_ago_ms < RECENT_MS
        waits_in_vain = (
            state.has_gap
            and not state.stuck_bytes
            and state.acknowledged_ago_ms < RECENT_MS < state.data_ago_ms
        )
        self._young_stall_s = _since(self._young_stall_s, now_s - YOUNG_S)
        if sends_in_vain or waits_in_vain or (is_stuck and peer in self._young_stall_s):
            self._found_s = _since(self._found_s, now_s - REPORTED_S) | {peer: now_s}
        if is_stuck and lived_s < YOUNG_S:
            self._young_stall_s[peer] = now_s

    def neighbours(self, now_s: float) -> list[str]:
        """Return the neighbours whose path has dropped large packets lately."""
        return sorted(_since(self._found_s, now_s - REPORTED_S))


def _since(times_s: dict[str, float], start_s: float) -> dict[str, float]:
    return {peer: at_s for peer, at_s in times_s.items() if at_s > start_s}
