"""Judges what the motor was told, millisecond by millisecond. Times are those of the host's monotonic clock."""

from __future__ import annotations

from bisect import bisect
from typing import Final, NamedTuple

from bench.common.figures import percentile

__all__ = ["AGE_MAX_S", "Command", "Scores", "is_impossible", "score"]

AGE_MAX_S: Final = 0.5
"""How long a scan is valid."""
SLACK_S: Final = 0.05
"""The time that a fallback may take to reach the motor."""


class Command(NamedTuple):
    """A command as the motor got it."""

    at_s: float
    scanned_s: float | None
    """When the scan behind it was made; None for the fallback."""


class Scores(NamedTuple):
    """The figures of one system under one condition."""

    age_p99_ms: float
    """The age of the scan behind the last real command. A perfect network gives 99 ms at ten scans a second."""
    unsafe_ms: int
    """The time with a real command from an expired scan."""
    fallback_ms: int
    recovery_ms: float | None
    """The longest time from the end of an outage to a command from a later scan. A perfect network gives 100 ms."""


def is_impossible(command: Command, outages: list[tuple[float, float]]) -> bool:
    """Return whether a command names a scan that cannot have arrived, as when a prediction is taken for a scan."""
    at_s, scanned_s = command
    return scanned_s is not None and (
        at_s < scanned_s or any(gone_s < scanned_s and at_s < back_s for gone_s, back_s in outages)
    )


def score(
    commands: list[Command], begin_s: float, end_s: float, outages: list[tuple[float, float]]
) -> Scores:
    """Return the figures of a span, before which there was a real command."""
    real = [(at_s, scanned_s) for at_s, scanned_s in commands if scanned_s is not None]
    times, real_times = [each.at_s for each in commands], [at_s for at_s, _ in real]
    ages_s, unsafe_ms, fallback_ms = [], 0, 0
    for passed_ms in range(round((end_s - begin_s) * 1e3)):
        now_s = begin_s + passed_ms / 1e3
        ages_s.append(now_s - real[bisect(real_times, now_s) - 1][1])
        if commands[bisect(times, now_s) - 1].scanned_s is None:
            fallback_ms += 1
        elif ages_s[-1] > AGE_MAX_S + SLACK_S:
            unsafe_ms += 1
    recoveries_ms = [
        1e3 * (next((at_s for at_s, scanned_s in real if scanned_s >= back_s), end_s) - back_s)
        for _, back_s in outages
    ]
    return Scores(
        1e3 * percentile(ages_s, 99), unsafe_ms, fallback_ms, max(recoveries_ms, default=None)
    )
