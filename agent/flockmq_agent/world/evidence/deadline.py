"""`Deadline`: the time until which a scan, a pose or a reading counts as evidence for a decision."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Final, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Sequence

LEASE_NS_MIN: Final = 1_000_000
"""A deadline has passed once less than the shortest lease is left."""


class Deadline(NamedTuple):
    """When some evidence is too old. The least of several is the earliest."""

    at_ns: float
    why: str
    """The reason for the fallback from then on."""
    evidence: str = ""
    """What was measured, such as `the scan of camera-1`."""
    measured_ns: float = -math.inf
    is_remembered: bool = False
    """Whether it is that of a lost object's place. The device's memory sets it, and not a lack of scans."""

    @classmethod
    def missing(cls, why: str) -> Deadline:
        """Return the deadline of evidence that does not exist."""
        return cls(-math.inf, why)

    def has_passed(self, now_ns: int) -> bool:
        """Return whether the evidence no longer holds."""
        return self.at_ns - now_ns < LEASE_NS_MIN


class NamedSources(NamedTuple):
    """The observers and readings that a command or model requires by name, wherever the device is."""

    deadlines: Sequence[Deadline] = ()
    has_observer: bool = False
    """Whether one is an observer. It then answers for the ground of inputs that nobody covers."""
