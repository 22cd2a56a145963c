"""A lower bound of another device's monotonic clock, with which a sender dates what it sends.

A hello or ping says when it was sent, so the other clock shows at least that time plus the time since the arrival. The
sender writes this bound into each bundle that expires, and the receiver subtracts it from its present. The difference
includes every buffer and queue in between. It is too large by the delay of the quickest recent ping, never too small.

Assumes: the rates of two clocks differ by less than 1 / DRIFT_DIVISOR. On failure: a receiver whose clock was slower,
or stood still, sees a time in its future, and has the sender `reset` the bound.
"""

from __future__ import annotations

from typing import Final

DRIFT_DIVISOR: Final = 1_000
"""The clock drift to allow for, as a divisor: 1 ms a second, since NTP may slew each of two clocks by half of that."""


class PeerClock:
    """Computes a lower bound of another device's monotonic clock from a received timestamp and its time of arrival."""

    __slots__ = ("_received_ns", "_sent_ns")

    def __init__(self, sent_ns: int, now_ns: int) -> None:
        self._sent_ns, self._received_ns = sent_ns, now_ns

    def reset(self, sent_ns: int, now_ns: int) -> None:
        """Base the lower bound of the other device's clock on this timestamp alone."""
        self._sent_ns, self._received_ns = sent_ns, now_ns

    def hear(self, sent_ns: int, now_ns: int) -> None:
        """Use a timestamp from the other device if it raises the lower bound of that device's clock."""
        if sent_ns > self.at_least_ns(now_ns):
            self.reset(sent_ns, now_ns)

    def at_least_ns(self, at_ns: int) -> int:
        """Return a lower bound of the other device's clock at the local time `at_ns`."""
        elapsed_ns = at_ns - self._received_ns
        return max(0, self._sent_ns + elapsed_ns - abs(elapsed_ns) // DRIFT_DIVISOR)
