"""The bounded queue of a model that needs every reading in order.

An entry holds the model's inputs as they were when the reading arrived. A full queue drops its oldest entry. After a
dropped entry or a long pause, the state of a streaming model is reset.

For such a model, the supervisor applies a batch reading by reading. Whatever drops a reading on its way tells the
model, which counts it by its cause and treats it as a gap. The device's own late readings still reach the model, but
no rule.
"""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq_agent.core.problems.finding import ProblemFinding
from flockmq_agent.engine.results import InputIncomplete
from flockmq_agent.inference.local.windows import RUN_AT_SENSOR
from flockmq_agent.inference.loop_counters import DropCause
from flockmq_broker.api.topics import READING_MS

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from flockmq_agent.engine.limits import LoopLimits
    from flockmq_agent.inference.local.input_adapter import Trigger
    from flockmq_agent.inference.loop_counters import LoopStatistics

STREAM_QUEUE: Final = 4_096
"""Default length of the queue: two minutes of sound in frames of 30 ms, so that a recording may arrive at once."""
QUEUE_BYTES_MAX: Final = 64 * 1024 * 1024
"""Maximum size of the waiting inputs: a hundred pictures of 224 x 224, or a sixteenth of a small board's memory."""
RECENT_NS: Final = 5_000_000_000
LASTING_S: Final = 10.0
"""A delay, or failures that are at most RECENT_NS apart, are a problem once they have lasted this long. An estimate."""


class _Entry(NamedTuple):
    trigger: Trigger
    size_bytes: int
    follows_pause: bool


class ReadingQueue:
    """The readings that wait for the model `name`. `restart` resets the model's state."""

    def __init__(self, name: str, limits: LoopLimits, restart: Callable[[], None]) -> None:
        self._name = name
        self._limits = limits
        self._restart = restart
        self._entries: deque[_Entry] = deque()
        self._bytes = 0
        self._received_ns: int | None = None
        self._has_paused = self._has_dropped = False
        """Whether the next entry to be added follows a pause, and whether the next to be taken follows a drop."""
        self._pauses_in_row = 0
        self._skipped = self._skipped_ns = 0
        """How many readings have given no result, and when that number was last seen to rise."""
        self.dropped = 0
        """The number of readings for which the queue had no room."""

    @property
    def waiting(self) -> int:
        """The number of entries."""
        return len(self._entries)

    def note_reading(self, now_ns: int) -> None:
        """Record a reading's arrival time to detect long pauses, whether or not the reading is queued."""
        before_ns, self._received_ns = self._received_ns, now_ns
        if before_ns is not None and now_ns - before_ns > self._limits.state_age_max_ms * 1_000_000:
            self._has_paused = True
            self._pauses_in_row += 1
        else:
            self._pauses_in_row = 0

    def note_gap(self) -> None:
        """Record that a reading was lost before the queue, so the model's state is reset after the waiting entries."""
        self._has_paused = True

    def add(self, trigger: Trigger, size_bytes: int, length_max: int) -> None:
        """Append an entry, and drop the oldest ones that exceed the limits."""
        if self._entries and isinstance(self._entries[-1].trigger.saved, InputIncomplete):
            self._entries.pop()  # a window that still fills is no loss, but it is a gap
            self._has_paused = True
        self._entries.append(_Entry(trigger, size_bytes, self._has_paused))
        self._bytes += size_bytes
        self._has_paused = False
        while len(self._entries) > length_max or self._bytes > QUEUE_BYTES_MAX:
            self._bytes -= self._entries.popleft().size_bytes
            self.count_dropped(1)

    def count_dropped(self, readings: int) -> None:
        """Count readings that were dropped for lack of room."""
        self.dropped += readings
        self._has_dropped = True

    def take(self) -> Trigger | None:
        """Remove and return the oldest entry; None if there is none."""
        if not self._entries:
            return None
        entry = self._entries.popleft()
        self._bytes -= entry.size_bytes
        if entry.follows_pause or self._has_dropped:
            self._has_dropped = False
            self._restart()
        return entry.trigger

    def clear(self) -> int:
        """Remove all entries, and return their number."""
        count, self._bytes = len(self._entries), 0
        self._entries.clear()
        return count

    def problems(
        self, now_ns: int, loop: LoopStatistics, *, streams: bool
    ) -> Iterator[ProblemFinding]:
        """Yield a problem if readings are lost or late, or if pauses keep resetting a streaming model's state."""
        model, limits = f"model {self._name}", self._limits
        if delayed := loop.dropped.get(DropCause.DELAYED, 0):
            yield ProblemFinding(
                "model", f"{model} has lost {delayed:,} readings of other devices",
                f"they were older than {READING_MS} ms when they arrived", RUN_AT_SENSOR,
                about="delayed", times=delayed,
            )  # fmt: skip
        if overflowed := loop.dropped.get(DropCause.SENSOR_OVERFLOW, 0):
            yield ProblemFinding(
                "model", f"{model} has lost {overflowed:,} readings", "the queue of their sensor has overflowed",
                "send smaller bursts, or publish them as readings below sensor/ without a mapping",
                about="sensor", times=overflowed,
            )  # fmt: skip
        if self.dropped:
            yield ProblemFinding(
                "model", f"{model} has lost {self.dropped:,} readings",
                "its queue has overflowed, since readings came faster than the model runs",
                "send fewer readings, or use a faster model; for bursts, raise queue in [model]",
                about="queue", times=self.dropped,
            )  # fmt: skip
        oldest_ns = self._entries[0].trigger.observation.captured_ns if self._entries else now_ns
        if now_ns - oldest_ns > limits.deadline_ms * 1_000_000:
            yield ProblemFinding(
                "model", f"{model} falls behind its readings",
                f"{len(self._entries):,} readings are in its queue, the oldest for {(now_ns - oldest_ns) / 1e9:.1f} s",
                "send fewer readings, use a faster model, or raise deadline_ms in [model]",
                about="delay", after_s=LASTING_S,
            )  # fmt: skip
        if loop.failed + loop.stale > self._skipped:
            self._skipped, self._skipped_ns = loop.failed + loop.stale, now_ns
        if self._skipped and now_ns - self._skipped_ns < RECENT_NS:
            yield ProblemFinding(
                "model", f"{model} keeps skipping readings", loop.last_failure,
                "correct [model] in device.toml, or the readings", about="skipped", after_s=LASTING_S,
            )  # fmt: skip
        if streams and self._pauses_in_row > 1:
            yield ProblemFinding(
                "model", f"the state of {model} is reset for each reading",
                f"its readings are more than {limits.state_age_max_ms} ms apart",
                "raise state_age_max_ms in [model]", about="state",
            )  # fmt: skip
