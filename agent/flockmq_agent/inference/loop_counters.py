"""Accounts for the readings of an inference loop, so that the status can say why a model gives no results."""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass
from enum import StrEnum
from typing import TYPE_CHECKING

from flockmq_agent.core.interfaces.backend import InferenceError, InvokeFailed
from flockmq_agent.engine.results import (
    InputIncomplete,
    InputMissing,
    StateTooOld,
    TooLate,
    Withheld,
    WorkerLost,
)
from flockmq_agent.world.state.own_programs import RESTARTING
from flockmq_broker.api.runtime import get_logger

if TYPE_CHECKING:
    from collections.abc import Mapping


logger = get_logger(__name__)


class DropCause(StrEnum):
    """Why a reading was dropped before it reached the loop."""

    DELAYED = "delayed"
    """The reading was too old when it arrived."""
    INVALID = "invalid"
    NO_VERSION = "no_version"
    """No version of the model was running."""
    SENSOR_OVERFLOW = "sensor_overflow"
    """The queue of the reading's sensor was full."""
    WINDOW_EMPTIED = "window_emptied"
    """The reading's window was emptied before the model had run on it."""


@dataclass(frozen=True, slots=True)
class LoopStatistics:
    """Counters of an inference loop.

    Attributes:
        submitted: Readings submitted.
        superseded: Readings that were replaced by a newer reading before they were used.
        decided: Decisions made.
        late: Readings older than their deadline.
        stale: Readings for which the state of other devices was too old.
        failed: Attempts that failed for another reason. Waiting for the inputs of the first decision is no failure.
        last_failure: The reason of the last failed attempt; empty if there was none.
        dropped: Readings that never reached the loop, by `DropCause`.
        withheld: Results that were not used, because the robot may not move.
    """

    submitted: int
    superseded: int
    decided: int
    late: int
    stale: int
    failed: int
    last_failure: str
    dropped: Mapping[str, int]
    withheld: int = 0


class LoopCounters:
    """Counts what has become of each reading, and remembers the last failure."""

    def __init__(self) -> None:
        self.submitted = 0
        self.superseded = 0
        self._decided = self._withheld = 0
        self._late = self._stale = self._failed = 0
        self._dropped: Counter[str] = Counter()
        self._failures = 0  # consecutive failures; a repeated failure is logged once
        self._last_failure = ""
        self._awaits_input = False  # whether the last attempt found an input too old
        self._was_incomplete = False  # whether the last failure was only a window that still fills

    def count_decision(self) -> None:
        """Count a decision, which ends a series of failures."""
        self._decided += 1
        self._end_failures()

    def _end_failures(self) -> None:
        self._failures, self._awaits_input = 0, False
        if self._was_incomplete:
            self._last_failure = ""

    def count_failure(self, problem: InferenceError) -> None:
        """Count a failed attempt, and log it if the reason is new. A withheld result is not a failure."""
        if isinstance(problem, Withheld):
            self._withheld += 1
            self._end_failures()
            return
        failure = describe_failure(problem)
        self._late += isinstance(problem, TooLate)
        self._stale += isinstance(problem, StateTooOld)
        is_starting = isinstance(problem, InputMissing) and not self._decided
        self._failed += not (
            is_starting or isinstance(problem, TooLate | StateTooOld | InputIncomplete)
        )
        self._was_incomplete = isinstance(problem, InputIncomplete)
        self._awaits_input = isinstance(problem, StateTooOld)
        if self._was_incomplete or failure == RESTARTING:
            logger.debug("the model gives no result yet: %s", failure)
        elif not self._failures or failure != self._last_failure:
            logger.warning("the model gives no result: %s", failure)
        self._failures = 0 if self._was_incomplete else self._failures + 1
        self._last_failure = failure

    def count_refused(self, failure: str) -> None:
        """Count a failure for a reading that could not be submitted."""
        self._failed += 1
        self._failures += 1
        self._last_failure, self._was_incomplete = failure, False

    def count_superseded(self, readings: int) -> None:
        """Count readings that newer ones have replaced before they could be submitted."""
        self.submitted += readings
        self.superseded += readings

    def count_dropped(self, cause: DropCause, readings: int, failure: str = "") -> None:
        """Count readings that were dropped before the loop. If `failure` gives a reason, also record a failure."""
        self._dropped[cause.value] += readings
        if failure:
            self._failures += 1
            self._last_failure, self._was_incomplete = failure, False

    @property
    def problem(self) -> str:
        """Why recent readings produced no decision; empty while a window fills.

        A single failure counts only if an input was too old, since that lasts until the input is renewed.
        """
        return self._last_failure if self._failures > 1 or self._awaits_input else ""

    def statistics(self) -> LoopStatistics:
        """Return the current statistics."""
        return LoopStatistics(
            submitted=self.submitted,
            superseded=self.superseded,
            decided=self._decided,
            late=self._late,
            stale=self._stale,
            failed=self._failed,
            last_failure=self._last_failure,
            dropped=dict(self._dropped),
            withheld=self._withheld,
        )


def describe_failure(problem: InferenceError) -> str:
    """Return why an inference gave no result, as a clause that names its subject."""
    if isinstance(problem, WorkerLost):
        return f"the worker process {problem.reason}"
    if isinstance(problem, InvokeFailed):
        return f"the inference failed: {problem.reason}"
    return problem.reason
