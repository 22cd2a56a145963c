"""Decides when a node's turn ends: after a change, at once or after a brief pause, and when a mesh timer is due."""

from __future__ import annotations

import asyncio
import math
from typing import TYPE_CHECKING, Final

from flockmq_broker.mesh.limits import MS, STEADY_MS

if TYPE_CHECKING:
    from collections.abc import Callable

PAUSE_S: Final = 0.001
"""Length of a batching pause: the shortest delay that the event loop's timers support."""
MESSAGES_PER_TURN_MIN: Final = 3
"""The average number of messages per turn from which a flush, or a batching pause, is worth its cost. An estimate."""
FLUSH_FRACTION_MIN: Final = 0.25
"""Pauses are tried when flushes take this fraction of a CPU. A device that cannot get this much CPU is slow, and so has
many messages in each turn anyway. The value is an estimate."""
PAUSED_RATE_FRACTION_MIN: Final = 0.6
"""Pauses continue while the message rate stays above this fraction of the rate without pauses. The margin allows for
random variation, and is an estimate."""
PAUSES_PER_GROUP: Final = 16
"""The number of turns with a batching pause that are measured together to decide whether pausing pays off."""
GROUPS_MAX: Final = 256
"""The most consecutive groups of turns with batching pauses (5 s in all) before some turns run without, as a check."""
TURNS_MIN: Final = 32
"""The minimum number of turns to wait before batching pauses are tried."""
TURNS_MAX: Final = 8_192
"""The maximum number of turns to wait after batching pauses did not pay off. One trial per this many turns costs 2 % if
a turn takes 0.1 ms."""
_SOON_NS: Final = STEADY_MS * MS


class TurnSchedule:
    """Schedules the end of each turn, with adaptive batching based on measurements of recent turns.

    A device that spends much CPU time on flushing turns with few messages starts to pause for PAUSE_S before each
    flush. A message that is sent alone costs a bundle, a write and a commit on every device that it passes. Messages
    that share a turn cost half of that or less, for a delay of a millisecond.

    Turns are evaluated in groups, since even a steady publisher is sometimes late with one message and then quick with
    more. If the message rate drops with pauses, a publisher is waiting for answers, and the schedule backs off. A small
    publisher of this kind may go unnoticed beside a large stream. Now and then a group runs without pauses as a check.
    After an idle moment messages are not delayed, except for the first few after a burst. A wrong decision costs a
    millisecond.
    """

    def __init__(self) -> None:
        self.due: asyncio.Handle | None = None
        """The scheduled end of this turn."""
        self.advances = False
        """Whether an advance is scheduled, or a step that ends with one is running (`steps.py`). Either resets this."""
        self.closed = False
        """Whether scheduling has stopped."""
        self.pauses = False
        """Whether the next flush is delayed by PAUSE_S, to batch more messages."""
        self._due_has_pause = False
        """Whether the scheduled flush is delayed by a batching pause. uvloop's handles do not reveal this."""
        self._has_yielded = False
        """Whether this turn's flush has already yielded to other tasks. If it did so repeatedly, two sensors could
        starve it."""
        self._timer: asyncio.TimerHandle | None = None
        self._timer_ns = 0
        self.wakes_ns = 0
        """When the timer of `wake_at` runs if the event loop is not late."""
        self._backoff_turns = TURNS_MIN
        self._unpaused_rate = 0.0
        """The message rate, per nanosecond, measured before batching pauses began."""
        self._groups = 0
        self._quiet_turns = 0
        """Turns since the last pause in which the load did not call for batching."""
        self._since_ns = 0
        self._turns = self._messages = self._spent_ns = 0  # totals since `_since_ns`

    def drive(
        self,
        end_turn: Callable[[], None],
        advance: Callable[[], None],
        on_timer: Callable[[], None],
    ) -> None:
        """Set the callbacks for a flush, an advance and the timer of `wake_at`. Call this before any request."""
        self._end_turn, self._advance, self._on_timer = end_turn, advance, on_timer

    def request_advance(self) -> None:
        """Schedule an advance, which never waits for a batching pause."""
        self.advances = True
        asyncio.get_running_loop().call_soon(self._advance_if_due)

    def _advance_if_due(self) -> None:
        if self.advances:
            self._advance()

    def request(self) -> None:
        """Schedule the flush that ends this turn, unless it is already scheduled."""
        if self.due is None and not self.closed:
            loop = asyncio.get_running_loop()
            self._due_has_pause = self.pauses
            if self.pauses:
                self.due = loop.call_later(PAUSE_S, self._end_turn)
            else:
                self.due = loop.call_soon(self._end_turn)

    def request_after_others(self) -> None:
        """End this turn soon, but after the tasks that are ready now. A turn yields to them only once."""
        if self.ends_at_once() and not self._has_yielded:
            self.cancel()
        self._has_yielded = True
        self.request()

    def cancel(self) -> None:
        """Cancel the scheduled end of this turn."""
        if self.due is not None:
            self.due.cancel()
        self.due = None
        self._has_yielded = False

    def ends_at_once(self) -> bool:
        """Return whether a flush is scheduled to run without a batching pause."""
        return self.due is not None and not self._due_has_pause

    def wake_at(self, due_ns: int, now_ns: int) -> None:
        """Call `on_timer` at `due_ns`, replacing any timer that is already set."""
        if self._timer is not None:
            self._timer.cancel()
        if not self.closed:
            self._timer_ns, self.wakes_ns = due_ns, max(due_ns, now_ns)
            # uvloop rounds to milliseconds. A timer that ran too early would have to be set again.
            delay_s = math.ceil((self.wakes_ns - now_ns) / 1e6) / 1e3
            self._timer = asyncio.get_running_loop().call_later(delay_s, self._wake)

    def wake_by(self, due_ns: int, now_ns: int) -> None:
        """Call `on_timer` at `due_ns`. To save work, an earlier timer stays until it is about to run in vain."""
        is_in_vain = self._timer_ns < now_ns + _SOON_NS < due_ns
        if self._timer is None or due_ns < self._timer_ns or is_in_vain:
            self.wake_at(due_ns, now_ns)

    def _wake(self) -> None:
        self._timer = None
        self._on_timer()

    def close(self) -> None:
        """Stop scheduling."""
        self.closed = True
        if self._timer is not None:
            self._timer.cancel()

    def on_turn_end(self, now_ns: int, spent_ns: int, messages: int, timer_ns: int) -> None:
        """Record the end of a turn, and decide whether the next turns pause.

        Args:
            now_ns: When the flush began.
            spent_ns: The CPU time of the flush.
            messages: Messages delivered on this device. Unicast that is only sent or relayed never causes pauses.
            timer_ns: When the next timer of the mesh is due.
        """
        self.wake_by(timer_ns, now_ns)
        self._turns += 1
        self._messages += messages
        self._spent_ns += spent_ns
        if self._turns < (PAUSES_PER_GROUP if self.pauses else self._backoff_turns):
            return
        few = self._messages < MESSAGES_PER_TURN_MIN * self._turns
        taken_ns = max(1, now_ns - self._since_ns)
        rate = self._messages / taken_ns
        if self.pauses:
            pays = not few and rate > PAUSED_RATE_FRACTION_MIN * self._unpaused_rate
            self._backoff_turns = TURNS_MIN if pays else min(2 * self._backoff_turns, TURNS_MAX)
            self._quiet_turns = 0
            self._groups += 1
            self.pauses = pays and self._groups < GROUPS_MAX
        elif few and self._spent_ns > FLUSH_FRACTION_MIN * taken_ns:
            self.pauses = True
            self._unpaused_rate = rate
            self._groups = 0
        else:
            self._quiet_turns += self._turns
            # Reset the back-off only this late, because a bursty publisher is quiet between bursts.
            if self._quiet_turns >= TURNS_MAX:
                self._backoff_turns, self._quiet_turns = TURNS_MIN, 0
        self._since_ns = now_ns
        self._turns = self._messages = self._spent_ns = 0
