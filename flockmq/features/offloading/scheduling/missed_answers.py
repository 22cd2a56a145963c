"""Reports a helper whose recent answers were all unusable or late. This module does no I/O.

The caller falls back to its own model, so results keep coming, and nothing else would show that a helper is of no use.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq.features.offloading.limits import REMOTE_WORKERS_MAX
from flockmq_agent.core.problems.finding import ProblemFinding
from flockmq_broker.api.runtime import store_newest

if TYPE_CHECKING:
    from collections.abc import Callable

MISSES_MAX: Final = 5
"""Number of consecutive requests without a usable answer from which a helper is a problem. One that misses every tenth
answer by chance reaches this once in 100,000 requests."""
RECENT_S: Final = 3_600.0
"""Time after its last miss for which a helper stays a problem. It may not be asked again, if another one is quicker."""


class Miss(NamedTuple):
    """The latest of a helper's consecutive requests without a usable answer."""

    device: str
    model: str
    version: str
    reason: str
    at_s: float
    is_late: bool = False
    times: int = 1
    """The number of these requests."""

    @property
    def problem(self) -> ProblemFinding:
        """The problem for the caller's status."""
        remedy = (
            "raise deadline_ms, or use a quicker helper, link or model"
            if self.is_late
            else f"check {self.device}, or publish a version of {self.model} that fits"
        )
        what = f"{self.model} on {self.device} gives no usable answers"
        return ProblemFinding(
            "model", what, self.reason, remedy, about=f"{self.model}/{self.device}"
        )


class MissedAnswers:
    """The misses of each helper and model since its last usable answer."""

    def __init__(self) -> None:
        self._misses: dict[tuple[str, str], Miss] = {}

    def add(self, miss: Miss) -> None:
        """Record a request without a usable answer."""
        before = self._misses.pop((miss.device, miss.model), None)
        if before is not None and before.version == miss.version:
            miss = miss._replace(times=miss.times + before.times)
        store_newest(self._misses, (miss.device, miss.model), miss, REMOTE_WORKERS_MAX)

    def clear(self, device: str, model: str) -> None:
        """Record a usable answer."""
        self._misses.pop((device, model), None)

    def latest(self, device: str, model: str) -> Miss | None:
        """Return the miss of the last request; None if that was answered."""
        return self._misses.get((device, model))

    def lasting(self, now_s: float, version_at: Callable[[str, str], str]) -> list[Miss]:
        """Return the misses that are problems. `version_at` returns the version of a model that a device runs now."""
        return [
            miss
            for miss in self._misses.values()
            if miss.times >= MISSES_MAX
            and now_s - miss.at_s < RECENT_S
            and version_at(miss.device, miss.model) == miss.version
        ]
