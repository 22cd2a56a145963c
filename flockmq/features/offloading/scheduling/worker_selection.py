"""Load balancing for offloading: selects the remote worker (another device) that can answer soonest.

The expected latency is the sum of the round trip with data transfer, the queueing time and the inference time, plus
penalties for a low battery and for heat. Offers arrive every few seconds, too rarely for load balancing, so each answer
also reports the sender's queue length. The less busy of the two best workers is chosen; otherwise all devices would
pick the same worker at once.

A worker that fails is suspended with exponential back-off, and a worker that gives a wrong answer is suspended for
longer. This module does no I/O: the time and the offers are arguments.
"""

from __future__ import annotations

import math
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq.features.offloading.limits import (
    BAN_FIRST_S,
    BAN_MAX_S,
    FIRST_BYTES_PER_MS,
    FIRST_OVERHEAD_MS,
    REMOTE_WORKERS_MAX,
    SECOND_BEST_MAX,
    SUSPECT_FIRST_S,
    SUSPECT_MAX_S,
)
from flockmq.features.offloading.scheduling.latency_estimate import LatencyEstimate
from flockmq.features.offloading.scheduling.missed_answers import Miss, MissedAnswers
from flockmq_agent.contract.limits import SERVED_MAX
from flockmq_agent.core.reports.fields import RemoteWorkerStatus

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Mapping, Sequence

    from flockmq_agent.contract.messages import Offer, Resources

WEIGHT: Final = 0.2
"""Weight of the newest sample in the moving average of the overhead."""


class SelectionPenalties(NamedTuple):
    """Penalties, in milliseconds, that are added to a remote worker's expected latency."""

    battery_ms: float = 50.0
    """Penalty for an empty battery. It rises linearly from 0 at half charge."""
    heat_ms: float = 50.0
    """Penalty at HOT_C. It rises linearly from 0 at WARM_C."""


RECENT_S: Final = 1.0
"""Time for which the queue length in an answer overrides the queue length in the worker's offer."""
WARM_C: Final = 70.0
HOT_C: Final = 85.0
"""A Raspberry Pi throttles from 80 degrees Celsius, and more strongly at 85."""


class RemoteWorker(NamedTuple):
    """A device that can answer a request, with its expected latency."""

    device: str
    offer: Offer
    expected_ms: float
    waiting: int
    is_timed: bool = True
    """Whether `expected_ms` is based on any measurement."""
    overhead_ms: float = 0.0
    """The part of `expected_ms` that the request and the answer spend on their way."""
    has_missed: bool = False
    """Whether the last request for this model got no usable answer."""


@dataclass(slots=True)
class _WorkerStats:
    """Observed latency, load and failures of one remote worker."""

    overhead: dict[str, LatencyEstimate] = field(default_factory=dict)
    """Typical request latency without queueing and inference, by model name."""
    waiting: int = 0
    """Queue length that the worker reported in its last answer."""
    waiting_s: float = -math.inf
    """When `waiting` was reported."""
    in_flight: int = 0
    """Requests from this device that are in flight."""
    answered: int = 0
    failures: int = 0
    """Number of consecutive failures."""
    wrong: int = 0
    """Number of wrong answers."""
    banned_until_s: float = 0.0
    reason: str = ""
    """Why the worker is suspended."""


class RemoteWorkerSelector:
    """Tracks the offers, latency and failures of remote workers, and ranks them for a request.

    Args:
        penalties: Penalties for a low battery and for heat.
    """

    def __init__(self, penalties: SelectionPenalties) -> None:
        self._penalties = penalties
        self._worker_stats: dict[str, _WorkerStats] = {}
        self._offers: dict[str, dict[str, tuple[Offer, float]]] = {}
        """Offer and penalty, keyed by model id or name and then by device. A device appears once, so it votes once."""
        self.misses = MissedAnswers()

    def update(self, resources: Iterable[tuple[str, Resources]]) -> None:
        """Replace all offers with the offers in the resource reports of the live devices."""
        self._offers = {}
        for device, report in resources:
            penalty_ms = self._penalty_ms(report)
            for offer in report.serves:
                for id_or_name in (offer.id, offer.name):
                    offers = self._offers.setdefault(id_or_name, {})
                    offers.setdefault(device, (offer, penalty_ms))

    def ranked(
        self,
        id_or_name: str,
        size_bytes: int,
        now_s: float,
        *,
        round_trips_ms: Mapping[str, float],
        without: Collection[str] = (),
    ) -> list[RemoteWorker]:
        """Return the remote workers that offer a model or stage, lowest expected latency first.

        Args:
            id_or_name: The id of a version or stage, or the name of a model.
            size_bytes: The size of the input.
            now_s: The current monotonic time.
            round_trips_ms: The round-trip time to each neighbour.
            without: Devices to exclude.
        """
        candidates = []
        for device, (offer, penalty_ms) in self._offers.get(id_or_name, {}).items():
            stats = self._worker_stats.get(device)
            if device in without or (stats is not None and now_s < stats.banned_until_s):
                continue
            overhead = stats.overhead.get(offer.name) if stats is not None else None
            overhead_ms = overhead.ms(now_s) if overhead is not None else 0.0
            is_timed = bool(overhead_ms or offer.ms)
            if not overhead_ms:  # not measured yet
                overhead_ms = FIRST_OVERHEAD_MS + size_bytes / FIRST_BYTES_PER_MS
                overhead_ms += round_trips_ms.get(device, 0.0)
            waiting = offer.waiting
            if stats is not None:
                recent = now_s - stats.waiting_s < RECENT_S
                waiting = max(stats.in_flight, stats.waiting if recent else offer.waiting)
            expected_ms = overhead_ms + offer.ms * (waiting + 1) + penalty_ms
            has_missed = self.misses.latest(device, offer.name) is not None
            candidates.append(
                RemoteWorker(device, offer, expected_ms, waiting, is_timed, overhead_ms, has_missed)
            )
        return sorted(candidates, key=lambda worker: (worker.expected_ms, worker.device))

    def offered_version(self, device: str, name: str) -> str:
        """Return the version of a model or stage that a device offers; empty if it offers none."""
        offered = self._offers.get(name, {}).get(device)
        return offered[0].version if offered is not None else ""

    @staticmethod
    def choose(ranked: list[RemoteWorker]) -> RemoteWorker | None:
        """Return the less busy of the two best workers; None if `ranked` is empty."""
        if len(ranked) < 2 or ranked[1].expected_ms > SECOND_BEST_MAX * ranked[0].expected_ms:
            return ranked[0] if ranked else None
        return min(ranked[:2], key=lambda worker: worker.waiting)

    def on_request_sent(self, device: str) -> None:
        """Record that a request was sent to a device."""
        if device not in self._worker_stats and len(self._worker_stats) >= REMOTE_WORKERS_MAX:
            idle = (name for name, stats in self._worker_stats.items() if not stats.in_flight)
            self._worker_stats.pop(next(idle, next(iter(self._worker_stats))))
        self._worker_stats.setdefault(device, _WorkerStats()).in_flight += 1

    def on_answer(
        self, device: str, name: str, overhead_ms: float, waiting: int, now_s: float
    ) -> None:
        """Record an answer: update the worker's overhead and queue length, and reset its failure count."""
        stats = self._worker_stats.setdefault(device, _WorkerStats())
        stats.in_flight = max(0, stats.in_flight - 1)
        stats.waiting, stats.waiting_s = waiting, now_s
        stats.answered += 1
        stats.failures = 0
        if name not in stats.overhead and len(stats.overhead) >= SERVED_MAX:
            stats.overhead.pop(next(iter(stats.overhead)))
        stats.overhead.setdefault(name, LatencyEstimate(WEIGHT, forgets=True)).add(
            overhead_ms, now_s
        )

    def on_refusal(self, device: str, waiting: int, now_s: float) -> None:
        """Record a refusal by a device that is too busy or has just changed its version."""
        stats = self._worker_stats.setdefault(device, _WorkerStats())
        stats.in_flight = max(0, stats.in_flight - 1)
        stats.waiting, stats.waiting_s = max(1, waiting), now_s

    def on_cancelled(self, device: str) -> None:
        """Record the end of a request whose answer is no longer needed."""
        stats = self._worker_stats.setdefault(device, _WorkerStats())
        stats.in_flight = max(0, stats.in_flight - 1)

    def on_failure(self, device: str, reason: str, now_s: float) -> None:
        """Suspend a device that failed or did not answer, with exponential back-off."""
        stats = self._worker_stats.setdefault(device, _WorkerStats())
        stats.in_flight = max(0, stats.in_flight - 1)
        if now_s < stats.banned_until_s:
            return  # failures of concurrent requests count as one
        stats.failures += 1
        pause_s = min(BAN_MAX_S, BAN_FIRST_S * 2.0 ** min(stats.failures - 1, 16))
        stats.banned_until_s, stats.reason = now_s + pause_s, reason

    def on_skipped(
        self, name: str, too_slow: Sequence[RemoteWorker], left_ms: float, now_s: float
    ) -> None:
        """Record that a model was not asked, since its workers are suspended, or `too_slow` for the time left."""
        expected_ms = {worker.device: worker.expected_ms for worker in too_slow}
        for device, (offer, _) in self._offers.get(name, {}).items():
            if device in expected_ms:
                reason = f"it needs {expected_ms[device]:.0f} ms, but deadline_ms in [ask] leaves only {left_ms:.0f} ms"
                self.misses.add(Miss(device, name, offer.version, reason, now_s, is_late=True))
            elif (miss := self.misses.latest(device, name)) is not None:
                self.misses.add(miss._replace(at_s=now_s, times=1))

    def on_wrong_answer(self, device: str, now_s: float) -> None:
        """Suspend a device that gave a wrong answer, with exponential back-off."""
        stats = self._worker_stats.setdefault(device, _WorkerStats())
        stats.wrong += 1
        pause_s = min(SUSPECT_MAX_S, SUSPECT_FIRST_S * 2.0 ** min(stats.wrong - 1, 16))
        stats.banned_until_s = max(stats.banned_until_s, now_s + pause_s)
        stats.reason = "its answer differed from that of the others"

    def report(self, now_s: float) -> dict[str, RemoteWorkerStatus]:
        """Return the statistics of each remote worker, including any suspension and its reason."""
        return {
            device: RemoteWorkerStatus(
                answered=stats.answered,
                wrong=stats.wrong,
                overhead_ms={
                    name: round(usual.ms(now_s), 2) for name, usual in stats.overhead.items()
                },
                left_alone_s=max(0, math.ceil(stats.banned_until_s - now_s)),
                reason=stats.reason if now_s < stats.banned_until_s else "",
            )
            for device, stats in self._worker_stats.items()
        }

    def _penalty_ms(self, resources: Resources) -> float:
        penalties, penalty_ms = self._penalties, 0.0
        if resources.battery_percent is not None:
            penalty_ms += penalties.battery_ms * max(0.0, 1 - resources.battery_percent / 50)
        if resources.temperature_c is not None:
            heat = (resources.temperature_c - WARM_C) / (HOT_C - WARM_C)
            penalty_ms += penalties.heat_ms * min(1.0, max(0.0, heat))
        return penalty_ms
