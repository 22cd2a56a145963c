"""Health checks of a version in use, during the health window that its manifest defines.

A version is unhealthy as soon as more of its inferences fail than the manifest allows, its worker is lost, its
inferences take much longer than those of the previous version, or its forecasts are clearly worse. It is healthy if
none of this happens within the window. The window begins with the first inference, because an idle version proves
nothing. An inference that fails because of its input (`InputRefused`) does not count.
"""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq_agent.engine.worker.process_exit import LATE
from flockmq_agent.models.rollout.error_comparison import ErrorComparison

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping

    from flockmq_agent.engine.model_kinds import Kind
    from flockmq_agent.models.manifest import RolloutPolicy

NO_REPLY: Final = "no reply"
"""The verdict's reason if the worker timed out, which a slow or busy device may have caused."""
LATENCY_SLACK_NS: Final = 10_000_000
"""Extra time allowed for an inference, whatever the manifest's factor, because an increase from microseconds to
milliseconds does no harm. It is a tenth of the interval between two camera frames. The value is an estimate, not
measured."""
LATENCIES: Final = 32
"""Number of recent inference latencies kept for each kind; only the fastest is compared. A busy machine, such as ten
devices on two cores, slows the others tenfold and more, which is not the version's fault."""
FAILURES_OF: Final = 100
"""Minimum denominator for the fraction of failed inferences: one failure among the first few is not significant."""


class HealthVerdict(NamedTuple):
    """The result of the health window; healthy if the reason is empty."""

    reason: str = ""
    """The category under which the failure is counted."""
    detail: str = ""


class VersionHealth:
    """Counts the inferences of one version in use.

    Args:
        rollout: The manifest's limits.
        usual_ns: Fastest inference of the previous version, by kind. Other kinds are not compared.
        changed: Called when there may be a verdict.
    """

    def __init__(
        self,
        rollout: RolloutPolicy,
        usual_ns: Mapping[Kind, int],
        changed: Callable[[], None] = lambda: None,
    ) -> None:
        self.rollout = rollout
        self._usual_ns = dict(usual_ns)
        self._begun_ns: int | None = None
        """When the health window began."""
        self.errors = ErrorComparison(rollout.error_factor_max)
        """Compares the version's forecasts with those of the previous version."""
        self._changed = changed
        self.inferences = 0
        """Number of inferences, including failed ones."""
        self._failures = 0
        self._last_failure = ""
        self._lost = ""
        self._latencies: dict[Kind, deque[int]] = {}

    @property
    def window_end_s(self) -> float:
        """The monotonic time at which the health window ends, once it has begun."""
        assert self._begun_ns is not None, "the window has begun"
        return self._begun_ns / 1e9 + self.rollout.health_window_s

    def restart_window(self) -> None:
        """Let the health window begin again. The inferences so far still count."""
        self._begun_ns = None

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
        """Return the lowest recent latency for each kind of model file with at least LATENCIES measurements."""
        return {
            kind: min(self._latencies[kind])
            for kind in kinds
            if len(self._latencies.get(kind, ())) >= LATENCIES
        }

    def slow(self) -> tuple[Kind, int] | None:
        """Return a kind of model file whose inferences are too slow, with its lowest latency; None if there is none."""
        for kind, taken_ns in self.fastest(self._usual_ns).items():
            if too_slow(taken_ns, self._usual_ns[kind], self.rollout.latency_factor_max):
                return kind, taken_ns
        return None

    def update_usual(self, kind: Kind, taken_ns: int) -> None:
        """Update the baseline with a new measurement of the previous version, which also slows under load."""
        self._usual_ns[kind] = max(taken_ns, self._usual_ns.get(kind, 0))

    def verdict(self, now_ns: int) -> HealthVerdict | None:
        """Return the verdict on everything except latency (see `slow`); None while it is still open."""
        if self._lost:
            reason = NO_REPLY if self._lost.startswith(LATE) else "worker lost"
            return HealthVerdict(reason, self._lost)
        if self.errors.worse:
            return HealthVerdict("worse results", self.errors.worse)
        if self._begun_ns is None and (self.inferences or not self.rollout.is_watched):
            self._begun_ns = now_ns
        window_ns = round(self.rollout.health_window_s * 1e9)
        over = self._begun_ns is not None and now_ns >= self._begun_ns + window_ns
        denominator = self.inferences if over else max(self.inferences, FAILURES_OF)
        if self._failures > self.rollout.error_share_max * denominator:
            counted = f"{self._failures} of {self.inferences} inferences failed"
            return HealthVerdict(
                "inferences failed", f"{counted}, most recently: {self._last_failure}"
            )
        return HealthVerdict() if over else None


def too_slow(taken_ns: int, usual_ns: int, factor_max: float) -> bool:
    """Return whether an inference takes too long compared with the usual time. A factor of 0 allows any time."""
    return factor_max > 0 and taken_ns > usual_ns * factor_max + LATENCY_SLACK_NS
