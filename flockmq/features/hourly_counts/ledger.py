"""Persistent ledger of closed hours and their results, so that no hour is published with two values.

An hour is open for counting while the clock is within it. When the clock moves on, the hour is closed with its result:
the counts plus noise. The result is written to disk before it is published, and the same result is published again
after a crash. A closed hour is never reopened, however the clock jumps. So each sighting contributes to at most one
result.

If the file is corrupt, it is unknown which hours are closed. All hours up to and including the current one are then
treated as closed.
"""

from collections.abc import Callable, Collection, Mapping
from copy import deepcopy
from pathlib import Path
from typing import Annotated, Final, TypeAlias

import msgspec
from msgspec import Meta

from flockmq_agent.contract.limits import READINGS_PER_DEVICE_MAX
from flockmq_agent.contract.payloads.counters import Hourly
from flockmq_broker.api.runtime import StoredValue, store_newest

FILE: Final = "hourly.json"
RESULTS_MAX: Final = 168
"""Maximum number of results waiting for the disk or the mesh: a week. The oldest are dropped, and their hours get no
value."""
ROWS_MAX: Final = 100
"""Maximum number of ranges of closed hours; a device that is off at night starts a new range each day. Beyond this, the
two earliest ranges are merged, which also closes the hours between them."""

Hour: TypeAlias = Annotated[int, Meta(ge=0)]
"""In hours since 1970, UTC."""


class HourlyResult(msgspec.Struct, frozen=True):
    """The messages to publish for one closed hour."""

    hour: Hour
    messages: dict[str, Hourly]
    """The message of each count, by name."""


class _State(msgspec.Struct):
    hour: Hour = 0
    """The open hour; 0 if there is none."""
    counts: dict[str, Annotated[int, Meta(ge=0)]] = {}
    """The counts of the open hour so far, without noise."""
    blind: list[str] = []
    """Names of the counts whose sensors have been silent throughout the open hour."""
    before: dict[str, dict[str, tuple[int, ...]]] = {}
    """By name, then by reading: the sensor's last numbers, the baseline for the next increase."""
    over: list[tuple[Hour, Hour]] = []
    """Sorted, inclusive ranges of closed hours."""
    results: list[HourlyResult] = []
    """The results that may not have been published yet, and always the newest result, in order of closing."""


class HourlyLedger:
    """The hourly ledger of one device.

    Args:
        path: The ledger file.
        with_noise: Given an hour and its counts, returns the messages to publish, by name.
    """

    def __init__(
        self, path: Path, with_noise: Callable[[int, Mapping[str, int]], dict[str, Hourly]]
    ) -> None:
        self._with_noise = with_noise
        self._file = StoredValue(path, _State, _State(), "hourly counts may be missing")
        self._state = deepcopy(self._file.stored)
        self._has_resumed = False
        self.is_counting = False
        """Whether the current hour is being counted. False if it is already closed, or the clock is not set."""
        self.stored = tuple(self._state.results)
        """The results that are on disk and so may be published, in order of closing."""
        self.has_changed = False
        """Whether there are unsaved changes."""

    @property
    def problem(self) -> str:
        """Why the last save failed; empty if it succeeded."""
        return self._file.problem

    @property
    def has_results(self) -> bool:
        """Whether there are results that are not on the disk yet."""
        return bool(self._state.results) and self._state.results[-1] not in self.stored[-1:]

    def follow(self, hour: int | None, blind: Collection[str] = ()) -> None:
        """Advance to the current hour, and count in it unless it is already closed.

        Args:
            hour: The current hour; None if the clock is not set.
            blind: Names of the counts whose sensors are silent now. A count that is silent for the whole hour gets no
                value.
        """
        self.is_counting = hour is not None and self._open_hour(hour, blind)
        state = self._state
        if self.is_counting and any(name not in blind for name in state.blind):
            state.blind = [name for name in state.blind if name in blind]
            self.has_changed = True

    def _open_hour(self, hour: int, blind: Collection[str]) -> bool:
        """Open or continue an hour. Return False if it is already closed."""
        state = self._state
        if not self._has_resumed:
            self._has_resumed = True
            if self._file.was_damaged:
                state.over, self.has_changed = [(0, hour)], True
            if state.hour != hour:
                state.before = {}  # increases since the old baseline may belong to any hour
        if hour == state.hour:
            return True
        if hour > state.hour > 0:
            self._close_hour()
        if any(first <= hour <= last for first, last in state.over):
            return False
        # If the clock was ahead and has stepped back, the counts of the future hour are discarded.
        state.hour, state.counts, state.blind = hour, {}, list(blind)
        self.has_changed = True
        return True

    def add(self, name: str, number: int) -> None:
        """Add to a count of the open hour."""
        if number and self.is_counting:
            counts = self._state.counts
            counts[name] = counts.get(name, 0) + number
            self.has_changed = True

    def replace(self, name: str, reading: str, numbers: tuple[int, ...]) -> tuple[int, ...] | None:
        """Store a sensor's newest numbers as the baseline. Return the previous baseline, or None."""
        baselines = self._state.before.setdefault(name, {})
        before = baselines.pop(reading, None)
        store_newest(baselines, reading, numbers, READINGS_PER_DEVICE_MAX)
        return before

    def forget(self, hours: Collection[int]) -> None:
        """Drop the results of these hours, except the newest result."""
        results = self._state.results
        results[:-1] = [result for result in results[:-1] if result.hour not in hours]

    async def save(self) -> None:
        """Write the ledger to disk. On failure, `problem` has the reason."""
        self.has_changed = False
        if await self._file.save(deepcopy(self._state)):
            self.stored = tuple(self._file.stored.results)
        else:
            self.has_changed = True

    def _close_hour(self) -> None:
        """Close the open hour, and record its result."""
        state = self._state
        messages = self._with_noise(state.hour, state.counts)
        seen = {name: message for name, message in messages.items() if name not in state.blind}
        state.results.append(HourlyResult(state.hour, seen))
        del state.results[:-RESULTS_MAX]
        state.over = _with_hour(state.over, state.hour)
        state.hour, state.counts = 0, {}
        self.has_changed = True


def _with_hour(ranges: list[tuple[int, int]], hour: int) -> list[tuple[int, int]]:
    """Return the ranges of closed hours with one more hour merged in."""
    joined: list[tuple[int, int]] = []
    for first, last in sorted([*ranges, (hour, hour)]):
        if joined and first <= joined[-1][1] + 1:
            joined[-1] = (joined[-1][0], max(last, joined[-1][1]))
        else:
            joined.append((first, last))
    if len(joined) > ROWS_MAX:
        joined[:2] = [(joined[0][0], joined[1][1])]
    return joined
