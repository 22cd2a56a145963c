"""Limits the rate at which a bridge sends: by `mbit_s` and `messages_s`, and by what the broker has shown it accepts.

Each message occupies the connection for as long as the strictest limit demands. When the broker refuses a message for
the time being, the rate drops below what the broker has just accepted. It then grows slowly near that rate and ever
faster above it, as in TCP CUBIC, until the refusal is forgotten.

QoS 0 messages cannot wait, so they may run ahead of the rate for a moment. While other messages wait, QoS 0 gets at
most half of the rate. The caller passes the time in, so this module does no I/O.
"""

from __future__ import annotations

import math
from typing import Final, NamedTuple

BURST_S: Final = 0.12
"""How far queued messages may run ahead of the rate: just over the interval at which a bridge tries to send."""
BEST_EFFORT_BURST_S: Final = 1.0
"""How far QoS 0 messages may run ahead of the rate, so that the readings of one second may come together."""
SLOWDOWN_FRACTION: Final = 0.8
"""After a refusal, the rate is this fraction of what the broker accepted in its last second. An estimate."""
MESSAGES_S_MIN: Final = 5.0
"""The lowest rate after a refusal. A slower broker is spared by the pauses of `deferrals.py`."""
DOUBLING_S: Final = 20.0
"""Time after a refusal in which the rate doubles. It passes the broker's limit again after 11 s."""
FORGET_S: Final = 60.0
"""A refusal limits the rate for this long. By then the rate has grown 512-fold."""
SLOW_DOWN_EVERY_S: Final = 1.0
"""Refusals within this time have one cause, since brokers count messages by the second."""


class RateLimits(NamedTuple):
    """The configured limits of what a bridge sends."""

    bytes_s: float = math.inf
    messages_s: float = math.inf


NO_LIMITS: Final = RateLimits()


class Pace:
    """Decides when the next message may be sent. All times are on the monotonic clock."""

    def __init__(self, limits: RateLimits = NO_LIMITS) -> None:
        self._limits = limits
        self._is_limited = limits != NO_LIMITS
        self._busy_until_s = 0.0
        """When all messages so far would have been sent at the permitted rate."""
        self._best_effort_until_s = 0.0
        """When the QoS 0 messages so far would have been sent at half the permitted rate."""
        self._slowed_s = -math.inf
        self._slowed_to = math.inf
        """The messages a second that were permitted at `_slowed_s`."""
        self._second = 0
        """The last second in which the broker accepted a message."""
        self._accepted = self._accepted_before = 0
        """The messages that the broker accepted in that second, and in the second before."""

    def is_free(self, now_s: float) -> bool:
        """Return whether a queued message may be sent."""
        return self._busy_until_s <= now_s + BURST_S

    def is_slowed(self, now_s: float) -> bool:
        """Return whether a refusal limits the rate."""
        return now_s - self._slowed_s < FORGET_S

    def spend(self, size_bytes: int, now_s: float) -> None:
        """Account for a queued message that is sent."""
        if self._is_limited or self.is_slowed(now_s):
            duration_s = self._duration_s(size_bytes, now_s)
            self._busy_until_s = max(self._busy_until_s, now_s) + duration_s

    def admit_best_effort(self, size_bytes: int, now_s: float, *, others_wait: bool) -> bool:
        """Return whether a QoS 0 message may be sent, and account for it if so."""
        if not (self._is_limited or self.is_slowed(now_s)):
            return True
        if self._busy_until_s > now_s + BEST_EFFORT_BURST_S:
            return False
        if others_wait:
            if self._best_effort_until_s > now_s + BEST_EFFORT_BURST_S:
                return False
            duration_s = self._duration_s(size_bytes, now_s)
            self._best_effort_until_s = max(self._best_effort_until_s, now_s) + 2 * duration_s
        self.spend(size_bytes, now_s)
        return True

    def on_accepted(self, now_s: float) -> None:
        """Count a message that the broker has accepted."""
        second = int(now_s)
        if second != self._second:
            self._accepted_before = self._accepted if second == self._second + 1 else 0
            self._second, self._accepted = second, 0
        self._accepted += 1

    def slow_down(self, now_s: float) -> None:
        """Lower the rate, because the broker has refused a message for the time being."""
        if now_s - self._slowed_s >= SLOW_DOWN_EVERY_S:
            accepted = min(max(self._accepted, self._accepted_before), self._messages_s(now_s))
            self._slowed_s, self._slowed_to = (
                now_s,
                max(MESSAGES_S_MIN, SLOWDOWN_FRACTION * accepted),
            )

    def _messages_s(self, now_s: float) -> float:
        if not self.is_slowed(now_s):
            return self._limits.messages_s
        growth = math.exp2(((now_s - self._slowed_s) / DOUBLING_S) ** 2)
        return min(self._limits.messages_s, self._slowed_to * growth)

    def _duration_s(self, size_bytes: int, now_s: float) -> float:
        return max(size_bytes / self._limits.bytes_s, 1 / self._messages_s(now_s))
