"""The time as the rules see it: the present evaluation, the last stall, and the next deadline.

Whoever waits for a time asks `has_come`, which also schedules an evaluation for it. So the rules need no timers of
their own. All times are monotonic, and this module reads no clock.
"""

from __future__ import annotations

from typing import Final

_S: Final = 1_000_000_000
PAUSE_NS: Final = 2 * _S
"""Shortest stall after which other devices may consider this device lost; their timeout is 3 s."""


class Timeline:
    """The times of one engine, which listens for `wait_ns` after its start and after each stall before it acts."""

    def __init__(self, now_ns: int, wait_ns: int) -> None:
        self.wait_ns = wait_ns
        self.started_ns = now_ns
        self.now_ns = now_ns
        """The time of the present or last evaluation."""
        self.listening_ns = now_ns
        """Since when this device has been receiving without a stall."""
        self.next_deadline_ns: int | None = None
        """When the rules must be evaluated again even if no message arrives; None if nothing waits for a time.

        For example, a rule that needs a door to be open for 30 s sets a deadline 30 s after the door has opened. Each
        evaluation collects the deadlines anew, and keeps the earliest.
        """

    def note_stall(self, now_ns: int) -> int:
        """Return for how long the device has stalled since the last evaluation, or 0. After a stall it listens anew."""
        if now_ns - self.now_ns <= PAUSE_NS:
            return 0
        self.listening_ns = now_ns
        return now_ns - self.now_ns

    def advance(self, now_ns: int) -> None:
        """Begin an evaluation, which collects its own deadlines."""
        self.now_ns, self.next_deadline_ns = now_ns, None

    def has_listened(self) -> bool:
        """Return whether the device has had the time to learn what others have done."""
        return self.has_come(self.listening_ns + self.wait_ns)

    def has_come(self, at_ns: int) -> bool:
        """Return whether a time has come in this evaluation. If it has not, it becomes a deadline."""
        self.add_deadline(at_ns)
        return at_ns <= self.now_ns

    def add_deadline(self, at_ns: int) -> None:
        """Ask for an evaluation at this time, unless it has passed."""
        if self.now_ns < at_ns <= (self.next_deadline_ns or at_ns):
            self.next_deadline_ns = at_ns
