"""Judges a command over time: how often its evidence lapses, and which `age_max_ms` would fit. It does no I/O."""

from __future__ import annotations

import math
from collections import deque
from dataclasses import dataclass
from statistics import median_high, mode
from typing import TYPE_CHECKING, Final, NamedTuple

if TYPE_CHECKING:
    from flockmq_agent.world.evidence.deadline import Deadline

_S: Final = 1_000_000_000
FREQUENT: Final = 5
MINUTE_NS: Final = 60 * _S
"""This many lapses within a minute are a problem."""
CALM_NS: Final = 15 * _S
"""The problem ends this long after the last lapse, which is more than the mean time between frequent ones."""
LAPSES_MAX: Final = 600
"""Lapses that are kept: those of a minute, at one for each of ten scans a second."""


@dataclass(slots=True)
class _Lapse:
    began_ns: int
    deadline: Deadline
    ended_ns: int | None = None


class Chatter(NamedTuple):
    """The lapses of the last minute."""

    lapses: int
    fraction: float
    """The fraction of the time without evidence, since the first of them."""
    why: str
    """The most frequent reason."""
    overdue_ms: float
    """By how much the evidence was usually too old when it was renewed; infinite if it was missing altogether."""


class Lapses:
    """The recent times in which one command had no usable result."""

    def __init__(self) -> None:
        self._lapses: deque[_Lapse] = deque(maxlen=LAPSES_MAX)
        self._is_proven = False

    def note(self, deadline: Deadline, now_ns: int, *, is_proven: bool) -> None:
        """Note a decision's deadline, and whether it is still ahead."""
        if self._is_proven and not is_proven:
            self._lapses.append(_Lapse(now_ns, deadline))
        elif is_proven and not self._is_proven and self._lapses:
            self._lapses[-1].ended_ns = now_ns
        self._is_proven = is_proven

    def chatter(self, now_ns: int) -> Chatter | None:
        """Describe the lapses if they are frequent."""
        recent = [lapse for lapse in self._lapses if now_ns - lapse.began_ns <= MINUTE_NS]
        if len(recent) < FREQUENT or now_ns - recent[-1].began_ns > CALM_NS:
            return None
        without_ns = sum((lapse.ended_ns or now_ns) - lapse.began_ns for lapse in recent)
        latest = recent[-FREQUENT:]  # an earlier cause may have been mended
        why = mode(lapse.deadline.why for lapse in reversed(latest))
        overdue_ns = [
            lapse.ended_ns - lapse.deadline.at_ns
            for lapse in latest
            if lapse.deadline.why == why and lapse.ended_ns is not None
        ]
        fraction = without_ns / max(now_ns - recent[0].began_ns, 1)
        return Chatter(len(recent), fraction, why, median_high(overdue_ns or [math.inf]) / 1e6)
