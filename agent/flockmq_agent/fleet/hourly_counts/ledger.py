"""Remembers which hours are over, and what was published of them, so that no hour ever gets two values.

An hour is counted while the clock shows it. When the clock has left it, it gets its result: what was counted, with
noise. The result is on the disk before anybody sees it, and after a crash the same one is published again. An hour that
has a result is never counted again, wherever the clock goes. So each sighting is in one result at most, or in none.

If the file is damaged, nobody knows which hours are over. Then all up to the present one count as such.
"""

import asyncio
from collections.abc import Callable, Collection, Mapping
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Annotated, Final, TypeAlias

import msgspec
from msgspec import Meta

from flockmq_agent.contract.limits import READINGS_PER_DEVICE_MAX
from flockmq_agent.contract.payloads.counted import Hourly
from flockmq_broker.base.errors import SecretUnusable
from flockmq_broker.base.files.damaged_files import damaged_files, set_aside
from flockmq_broker.base.files.secret_file import write_file
from flockmq_broker.base.logs import get_logger

__all__ = ["FILE", "Ledger", "Result"]

logger = get_logger(__name__)

FILE: Final = "hourly.json"
RESULTS_MAX: Final = 168
"""Results that wait for a disk or for the mesh: a week. The oldest are dropped, and those hours have no value."""
ROWS_MAX: Final = 100
"""Rows of hours that are over; a device that is off at night begins one a day. If there are more, the hours between the
two earliest rows count as over, too."""

Hour: TypeAlias = Annotated[int, Meta(ge=0)]
"""In hours since 1970, UTC."""


class Result(msgspec.Struct, frozen=True):
    """What is published of an hour."""

    hour: Hour
    messages: dict[str, Hourly]
    """By name."""


class _State(msgspec.Struct):
    hour: Hour = 0
    """The one that is counted now; 0: none."""
    counts: dict[str, Annotated[int, Meta(ge=0)]] = {}
    """What was counted in it so far, without noise."""
    blind: list[str] = []
    """Names whose sensors were silent in all of it so far."""
    before: dict[str, dict[str, tuple[int, ...]]] = {}
    """By name, then by reading: the last numbers of the sensor, from which the next ones are counted."""
    over: list[tuple[Hour, Hour]] = []
    """First and last of each row of hours that are over, in their order."""
    results: list[Result] = []
    """Those that may not have been sent, and the newest one; the latest to end is the last."""


class Ledger:
    """The ledger of one device.

    Args:
        path: Its file.
        with_noise: Returns what is published of an hour and its counts, by name.
    """

    def __init__(
        self, path: Path, with_noise: Callable[[int, Mapping[str, int]], dict[str, Hourly]]
    ) -> None:
        self._path = path
        self._with_noise = with_noise
        self._thread = ThreadPoolExecutor(1, "hourly")
        self._state = _State()
        self._damage = ""
        """What is wrong with the file, until it is set aside."""
        try:
            self._state = msgspec.json.decode(path.read_bytes(), type=_State)
        except FileNotFoundError:
            if any(each.name.startswith(path.name) for each in damaged_files(path.parent)):
                self._damage = (
                    "it is missing"  # the device was killed after it had set the file aside
                )
        except (OSError, ValueError) as error:
            self._damage = str(error)
        self._has_resumed = False
        self.is_counting = False
        """Whether the present hour is counted: not if it is over already, or if nobody knows the time."""
        self.stored = tuple(self._state.results)
        """Results that are on the disk, so they may be published; the latest to end is the last."""
        self.has_changed = False
        """Whether something is not on the disk yet."""
        self.problem = ""
        """Why nothing can be written; empty if it can."""

    @property
    def has_results(self) -> bool:
        """Whether there are results that are not on the disk yet."""
        return bool(self._state.results) and self._state.results[-1] not in self.stored[-1:]

    def follow(self, hour: int | None, blind: Collection[str] = ()) -> None:
        """Count in the hour that the clock shows, unless that is over.

        Args:
            hour: None: nobody knows the time.
            blind: Names whose sensors are silent now. One that stays so for the whole hour gets no value.
        """
        self.is_counting = hour is not None and self._begin(hour, blind)
        state = self._state
        if self.is_counting and any(name not in blind for name in state.blind):
            state.blind = [name for name in state.blind if name in blind]
            self.has_changed = True

    def _begin(self, hour: int, blind: Collection[str]) -> bool:
        """Begin or continue an hour. Return False if it is over."""
        state = self._state
        if not self._has_resumed:
            self._has_resumed = True
            if self._damage:
                state.over = [(0, hour)]
            if state.hour != hour:
                state.before = {}  # what was counted since then may belong to any hour
        if hour == state.hour:
            return True
        if hour > state.hour > 0:
            self._end()
        if any(first <= hour <= last for first, last in state.over):
            return False
        # If the clock was ahead, what was counted in an hour that is still to come is forgotten.
        state.hour, state.counts, state.blind = hour, {}, list(blind)
        self.has_changed = True
        return True

    def add(self, name: str, number: int) -> None:
        """Count something now."""
        if number and self.is_counting:
            counts = self._state.counts
            counts[name] = counts.get(name, 0) + number
            self.has_changed = True

    def replace(self, name: str, reading: str, numbers: tuple[int, ...]) -> tuple[int, ...] | None:
        """Keep the newest numbers of a sensor, and return those before; None if there were none."""
        known = self._state.before.setdefault(name, {})
        before = known.pop(reading, None)
        if len(known) >= READINGS_PER_DEVICE_MAX:
            del known[next(iter(known))]  # the one silent for longest
        known[reading] = numbers
        return before

    def forget(self, hours: Collection[int]) -> None:
        """Forget the results of hours, but not the newest result."""
        results = self._state.results
        results[:-1] = [each for each in results[:-1] if each.hour not in hours]

    async def save(self) -> None:
        """Write what has changed. If that fails, `problem` says why."""
        results, content = tuple(self._state.results), msgspec.json.encode(self._state)
        self.has_changed = False
        loop = asyncio.get_running_loop()
        try:
            await loop.run_in_executor(self._thread, self._write, content)
        except (SecretUnusable, OSError) as error:
            self.has_changed, problem = True, str(error)
            if problem != self.problem:
                logger.error("hourly counts are not published: %s", problem)
            self.problem = problem
        else:
            self.stored, self.problem = results, ""

    def close(self) -> None:
        """End the thread."""
        self._thread.shutdown(wait=False)

    def _end(self) -> None:
        """Give the present hour its result."""
        state = self._state
        messages = self._with_noise(state.hour, state.counts)
        seen = {name: each for name, each in messages.items() if name not in state.blind}
        state.results.append(Result(state.hour, seen))
        del state.results[:-RESULTS_MAX]
        state.over = _with_hour(state.over, state.hour)
        state.hour, state.counts = 0, {}
        self.has_changed = True

    def _write(self, content: bytes) -> None:
        """Write the file, in the thread. Raises SecretUnusable or OSError."""
        if self._damage and self._path.exists():
            set_aside(self._path, self._damage, "the present hour is not counted")
        self._damage = ""
        write_file(self._path, content, secret=True)


def _with_hour(rows: list[tuple[int, int]], hour: int) -> list[tuple[int, int]]:
    """Return rows of hours with one more hour."""
    joined: list[tuple[int, int]] = []
    for first, last in sorted([*rows, (hour, hour)]):
        if joined and first <= joined[-1][1] + 1:
            joined[-1] = (joined[-1][0], max(last, joined[-1][1]))
        else:
            joined.append((first, last))
    if len(joined) > ROWS_MAX:
        joined[:2] = [(joined[0][0], joined[1][1])]
    return joined
