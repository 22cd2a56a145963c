"""The base class of all checkers: a bounded list of violations."""

from __future__ import annotations

from typing import Final, NamedTuple

from sim.watcher import Watcher

__all__ = ["Checker", "Violation"]

VIOLATIONS_MAX: Final = 50
"""Maximum number of violations per checker and run. The first shows the cause, the others only how far it spread."""


class Violation(NamedTuple):
    """A guarantee that was broken."""

    at_ms: int
    guarantee: str
    device: str
    text: str


class Checker(Watcher):
    """Checks one guarantee."""

    guarantee = ""

    def __init__(self) -> None:
        self.violations: list[Violation] = []

    def violated(self, now_ns: int, device: str, text: str) -> None:
        """Record a violation."""
        if len(self.violations) < VIOLATIONS_MAX:
            self.violations.append(Violation(now_ns // 1_000_000, self.guarantee, device, text))
