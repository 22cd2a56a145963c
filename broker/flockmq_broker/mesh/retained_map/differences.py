"""Finds the retained values that a neighbour keeps lacking, so that the status can name them.

One reconciliation normally removes a difference. If reconciliations find the same version missing again and again, the
neighbour refuses or drops it.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq_broker.mesh.limits import (
    DIFFERENCE_LASTING_MS,
    DIFFERENCES_MAX,
    MS,
    RECONCILE_PAUSE_MAX_MS,
)

if TYPE_CHECKING:
    from flockmq_broker.mesh.retained_map.retained_map import RetainedMap

_FORGET_NS: Final = 3 * RECONCILE_PAUSE_MAX_MS * MS
"""The time after which a difference from a neighbour's retained map is forgotten, unless it is found again."""


class _Finding(NamedTuple):
    clock: int
    first_ns: int
    last_ns: int


class Differences:
    """Tracks for how long one neighbour has lacked each retained value."""

    __slots__ = ("_findings",)

    def __init__(self) -> None:
        self._findings: dict[str, _Finding] = {}

    def note(self, topic: str, clock: int, now_ns: int) -> None:
        """Record that the neighbour lacks the entry with this stamp."""
        finding = self._findings.get(topic)
        if finding is not None or len(self._findings) < DIFFERENCES_MAX:
            first_ns = (
                finding.first_ns if finding is not None and finding.clock == clock else now_ns
            )
            self._findings[topic] = _Finding(clock, first_ns, now_ns)

    def on_compared(self, now_ns: int, *, are_equal: bool) -> None:
        """Forget the differences that are gone."""
        if self._findings:
            self._findings = {
                topic: finding
                for topic, finding in self._findings.items()
                if not are_equal and now_ns - finding.last_ns < _FORGET_NS
            }

    def lasting(self, retained: RetainedMap) -> list[str]:
        """Return the topics whose present entries the neighbour has lacked for DIFFERENCE_LASTING_MS, in order."""
        return sorted(
            topic
            for topic, finding in self._findings.items()
            if finding.last_ns - finding.first_ns >= DIFFERENCE_LASTING_MS * MS
            and (entry := retained.get(topic)) is not None
            and entry.clock == finding.clock
        )
