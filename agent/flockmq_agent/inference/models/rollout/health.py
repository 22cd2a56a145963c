"""Watches the health of a version in use, for the health window in its manifest.

A version is bad as soon as more of its inferences fail than the manifest allows, its worker is lost, its inferences
take much longer than those of the previous version, or its forecasts are clearly worse. It is healthy if none of this
happens within the window, which begins with the first inference: a version that does nothing shows nothing. An
inference that fails because of its input (`InputRefused`) does not count.
"""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq_agent.inference.engine.worker.process_exit import LATE
from flockmq_agent.inference.models.rollout.error_comparison import ErrorComparison

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping

    from flockmq_agent.inference.engine.model_kinds import Kind
    from flockmq_agent.inference.models.manifest import Rollout

__all__ = ["LATENCIES", "LATENCY_SLACK_NS", "NO_REPLY", "Health", "HealthVerdict", "too_slow"]

NO_REPLY: Final = "no reply"
"""The reason if the worker was late, which a slow or busy device may have caused."""
LATENCY_SLACK_NS: Final = 10_000_000
"""Extra time allowed for an inference, whatever the manifest's factor. An increase from microseconds to milliseconds
does no harm. A tenth of the time between two pictures. Guess."""
LATENCIES: Final = 32
"""Number of recent inferences of a kind, of which the fastest counts. A busy machine slows the others by ten times and
more, where ten devices share two cores, and that is not the version's fault."""
FAILURES_OF: Final = 100
"""Minimum number of inferences for the share of failures: one failure among the first few is not significant."""


class HealthVerdict(NamedTuple):
    """The result of the health window; healthy if the reason is empty."""

    reason: str = ""
    """The word under which it is counted."""
    detail: str = ""


class Health:
    """Counts the inferences of one version in use.

    Args:
        rollout: The manifest's limits.
        usual_ns: Fastest inference of the previous version, by kind. Other kinds are not compared.
        changed: Called when there may be a verdict.
    """

    def __init__(
        self,
        rollout: Rollout,
        usual_ns: Mapping[Kind, int],
        changed: Callable[[], None] = lambda: None,
    ) -> None:
        self.rollout = rollout
        self._usual_ns = dict(usual_ns)
        self._begun_ns: int | None = None
        """When the health window began."""
        self.errors = ErrorComparison(rollout.error_factor_max)
        """Compares its forecasts with those of the previous version."""
        self._changed = changed
        self.inferences = 0
        """Number of inferences, with those that failed."""
        self._failures = 0
        self._last_failure = ""
        self._lost = ""
        self._latencies: dict[Kind, deque[int]] = {}

    def add_inference(self, kind: Kind, invoke_ns: int) -> None:
        """Count a successful inference."""
        self.inferences += 1
        latencies = self._latencies.setdefault(kind, deque(maxlen=LATENCIES))
        latencies.append(invoke_ns)

    def add_failure(self, reason: str) -> None:
        """Count a failed inference, unless its input was at fault."""
        if reason.startswith(LATE):
            self.add_worker_loss(reason)
            return
        self.inferences += 1
        self._failures += 1
        self._last_failure = reason
        self._changed()

    def add_worker_loss(self, reason: str) -> None:
        """Record that the worker ended or was killed."""
        self._lost = reason
        self._changed()

    def fastest(self, kinds: Iterable[Kind]) -> dict[Kind, int]:
        """Return the fastest recent inference of each kind that has enough of them."""
        return {
            kind: min(self._latencies[kind])
            for kind in kinds
            if len(self._latencies.get(kind, ())) >= LATENCIES
        }

    def slow(self) -> tuple[Kind, int] | None:
        """Return a kind whose inferences take too long, and its fastest one; None if there is none."""
        for kind, taken_ns in self.fastest(self._usual_ns).items():
            if too_slow(taken_ns, self._usual_ns[kind], self.rollout.latency_factor_max):
                return kind, taken_ns
        return None

    def update_usual(self, kind: Kind, taken_ns: int) -> None:
        """Record a new measurement of the previous version: under load it takes longer, too."""
        self._usual_ns[kind] = max(taken_ns, self._usual_ns.get(kind, 0))

    def verdict(self, now_ns: int) -> HealthVerdict | None:
        """Return the verdict, latency aside; None to keep watching."""
        if self._lost:
            reason = NO_REPLY if self._lost.startswith(LATE) else "worker lost"
            return HealthVerdict(reason, self._lost)
        if self.errors.worse:
            return HealthVerdict("worse results", self.errors.worse)
        if self._begun_ns is None and (self.inferences or not self.rollout.is_watched):
            self._begun_ns = now_ns
        window_ns = round(self.rollout.health_window_s * 1e9)
        over = self._begun_ns is not None and now_ns >= self._begun_ns + window_ns
        judged_of = self.inferences if over else max(self.inferences, FAILURES_OF)
        if self._failures > self.rollout.error_share_max * judged_of:
            counted = f"{self._failures} of {self.inferences} inferences failed"
            return HealthVerdict("inferences failed", f"{counted}, the last: {self._last_failure}")
        return HealthVerdict() if over else None


def too_slow(taken_ns: int, usual_ns: int, factor_max: float) -> bool:
    """Return whether an inference takes too long compared with the usual time. A factor of 0 allows any time."""
    return factor_max > 0 and taken_ns > usual_ns * factor_max + LATENCY_SLACK_NS
