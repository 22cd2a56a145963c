"""Estimates the age of a leased message that has passed a device of release 0.5.0 or earlier.

The links of such a device do not count the time on the wire. But a lease names its end on the publisher's monotonic
clock, so each message can be compared with the quickest earlier one. A delay that all messages have is not noticed.
"""

from __future__ import annotations

from typing import Final

from flockmq_broker.mesh.clocks.peer_clock import DRIFT_DIVISOR

SUSPENDED_MS: Final = 100
"""If the publisher's wall clock gains this much on its monotonic clock between two messages, the publisher may have
been suspended. The two are read within a millisecond of each other, unless the process is preempted."""


class QuickestDelivery:
    """Estimates when a topic's messages were published, from the smallest clock offset seen to their publisher."""

    def __init__(self) -> None:
        self._publisher = "", 0
        self._offset_ms = 0.0
        self._sent_ms = self._wall_ms = 0

    def reset(self, publisher: tuple[str, int], sent_ms: int, wall_ms: int, seen_ms: int) -> None:
        """Make a message of known age the reference for later ones, whose links may not measure their delay."""
        self._publisher, self._offset_ms = publisher, float(seen_ms - sent_ms)
        self._sent_ms, self._wall_ms = sent_ms, wall_ms

    def published_ms(
        self, publisher: tuple[str, int], sent_ms: int, wall_ms: int, seen_ms: int
    ) -> int:
        """Return when a message was published, on this device's clock.

        Args:
            publisher: The publisher's device and incarnation.
            sent_ms: The time of publishing on the publisher's monotonic clock.
            wall_ms: The time of publishing on the publisher's wall clock.
            seen_ms: The time of publishing on this device's clock, as far as the mesh knows it.
        """
        offset_ms, elapsed_ms = float(seen_ms - sent_ms), sent_ms - self._sent_ms
        if publisher == self._publisher and wall_ms - self._wall_ms < elapsed_ms + SUSPENDED_MS:
            offset_ms = min(offset_ms, self._offset_ms + elapsed_ms / DRIFT_DIVISOR)
        self._publisher, self._offset_ms = publisher, offset_ms
        self._sent_ms, self._wall_ms = sent_ms, wall_ms
        return sent_ms + int(offset_ms)
