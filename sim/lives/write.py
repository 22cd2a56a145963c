"""A write that a device has accepted, with the facts by which the checker judges it."""

from __future__ import annotations

from dataclasses import dataclass
from math import inf
from typing import TYPE_CHECKING, Final, TypeAlias

if TYPE_CHECKING:
    from sim.lives.view import Key

__all__ = ["Holdings", "Write"]

EXPIRY_ERROR_S: Final = 3.0
"""By how much the end of a lifetime may differ between devices: they check it once a second, and it travels."""


@dataclass(frozen=True, slots=True)
class Write:
    """A value that a device has accepted."""

    key: Key
    value: int | None
    """None for a deletion."""
    order: int
    """Of two writes the higher wins: the later one, or for signed documents the one with the higher counter."""
    device: str
    at_s: float
    operator: str = ""
    clock_error_s: float = 0
    """By how much the device's clock was ahead."""
    seen: frozenset[int] = frozenset()
    """The `order` of the earlier writes that the device is known to have had; only for `STAMPED_KINDS`."""
    ttl_s: float = inf
    """The lifetime of a record or an obstacle."""
    can_notice_lag: bool = True
    """Whether a lag of the clock is one of an ordinary boot, and not of a new disk or a clock that was set back."""
    has_heard_time: bool = False
    """Whether the process had been linked to a board with the right time."""

    @property
    def dated_s(self) -> float:
        """When it was written, by the device's clock."""
        return self.at_s + self.clock_error_s

    def may_be_absent(self, now_s: float) -> bool:
        """Return whether this is a deletion, or its lifetime may have ended."""
        return self.value is None or now_s > self.at_s + self.ttl_s - EXPIRY_ERROR_S

    def is_overdue(self, now_s: float) -> bool:
        """Return whether its lifetime must have ended."""
        return now_s > self.at_s + self.ttl_s + EXPIRY_ERROR_S

    def __str__(self) -> str:
        return f"{'the deletion' if self.value is None else self.value} from {self.device}"


Holdings: TypeAlias = dict[Write, float]
"""The writes that a disk has, each with the time since when. 0 stands for a write that was acknowledged as stored."""
