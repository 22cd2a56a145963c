"""Decides when a machine is told to pause and to resume. This module does no I/O and reads no clock.

A pause is this device's own if the machine had last said that it was running. Only such a pause is resumed, since
anybody else's may protect a person. Without the machine's state, every pause counts as the device's own.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Final, Literal, TypeAlias

if TYPE_CHECKING:
    from flockmq_agent.core.optional_names.commands import ModelCommandConfig

Order: TypeAlias = Literal["pause", "resume", "request"]
REPEAT_S: Final = 0.5
"""Time after which an unconfirmed order is sent again: several round trips on Wi-Fi. An estimate."""
ANSWER_S: Final = 3.0
"""A pause that the machine has not confirmed within this time counts as lost. An estimate."""


class PauseLatch:
    """The pause of one command.

    Attributes:
        is_wanted: Whether the command's value asks for a pause.
        is_own: Whether this device has caused the machine's pause. It is stored across restarts.
        is_doubtful: Whether a pause was sent before the machine's state was known, and may still hold.
        reported: Whether the machine has last said that it is paused; None while that is unknown.
    """

    def __init__(self, command: ModelCommandConfig, *, is_own: bool) -> None:
        assert command.pause is not None
        self._risk, self._config = command.risk, command.pause
        self.is_wanted, self.is_own, self.is_doubtful = True, is_own, False
        self.reported: bool | None = None
        self._wait_s = command.pause.state.wait_ms / 1e3 if command.pause.state else 0.0
        self._waits_until_s: float | None = None
        """Until when the first order waits for the machine's state; None before the first request."""
        self._has_changed = True
        """Whether the order for the present wish is still to be sent."""
        self._sent_s = -math.inf
        self._unanswered_s = -math.inf
        """When the last pause was sent, until the machine says that it is paused."""

    @property
    def is_unconfirmed(self) -> bool:
        """Whether the machine has a state, and that is unknown or contradicts this device's order."""
        if self._config.state is None:
            return False
        return self.reported is None or (not self.reported if self.is_wanted else self.is_own)

    def on_value(self, value: float) -> None:
        """Follow the command's value, with hysteresis."""
        risk, at, until = map(self._risk, (value, self._config.at, self._config.until))
        is_wanted = risk < until if self.is_wanted else risk <= at
        self._has_changed |= is_wanted != self.is_wanted
        self.is_wanted = is_wanted

    def on_state(self, *, is_paused: bool) -> None:
        """Note what the machine says."""
        self._has_changed |= self.is_wanted and not is_paused and self.reported is not False
        self.is_own |= self.is_doubtful and not is_paused  # that pause is still on its way
        self.reported = is_paused
        self.is_doubtful &= is_paused
        if is_paused:
            self._unanswered_s = -math.inf

    def on_unreadable_state(self) -> None:
        """Forget the machine's last state, which may have changed."""
        self.reported = None

    def orders(self, now_s: float, *, is_last: bool = False) -> list[Order]:
        """Return what is to be sent now. With `is_last`, a pause waits for nothing."""
        is_unanswered = now_s - self._unanswered_s < ANSWER_S
        if self.reported is False and not (self.is_wanted or is_unanswered):
            self.is_own = False
        is_due = is_last or now_s - self._sent_s >= REPEAT_S
        if self._waits_until_s is None:
            self._waits_until_s = now_s + self._wait_s
        if self.reported is None and now_s < self._waits_until_s and not is_last:
            if is_due:
                self._sent_s = now_s
            return ["request"] if is_due else []
        if not (is_due or self._has_changed):
            return []
        orders: list[Order] = ["request"] if self.reported is None else []
        orders += (
            self._pause(now_s, is_unanswered=is_unanswered) if self.is_wanted else self._resume()
        )
        self._has_changed, self._waits_until_s = False, -math.inf
        if orders:
            self._sent_s = now_s
        return orders

    def _pause(self, now_s: float, *, is_unanswered: bool) -> list[Order]:
        """Also pause a machine that is said to be paused, for `ANSWER_S`: the news of its resumption may be lost."""
        if self._has_changed or not self.reported:
            self._unanswered_s = now_s
        elif not is_unanswered:
            return []
        self.is_own |= self.reported is False or self._config.state is None
        self.is_doubtful |= self.reported is None and not self.is_own
        return ["pause"]

    def _resume(self) -> list[Order]:
        if not self.is_own:
            return []
        self.is_own = self._config.state is not None
        return ["resume" if self._has_changed or self.reported else "request"]
