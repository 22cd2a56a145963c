"""Reads the labels of each run on a recording, and notices when one has stopped arriving. This module does no I/O.

A label is *periodic* once its messages have come at a steady rate. It has stopped when several of them are overdue.
Any other label may be published only when it changes, so its value holds for `state_age_max_ms`, like an input's.

A joystick that reports only changes also has a steady rate while it moves. It differs from a periodic label in that it
never repeats a message, and pauses again and again. Until it has shown that, its pauses count as stops.
"""

from __future__ import annotations

from collections import defaultdict, deque
from statistics import median_low
from typing import TYPE_CHECKING, Any, Final

import numpy as np

from flockmq_broker.api.topics import topic_names

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from flockmq_agent.core.interfaces.backend import Array
    from flockmq_agent.world.reducer import World
    from flockmq_agent.world.snapshot import Snapshot
    from flockmq_agent.world.values.paths import ValuePath
    from flockmq_broker.api.topics import Delivered

INTERVALS: Final = 5
"""The number of intervals in a row that must be alike for a rate to be steady. Chance events rarely are."""
JITTER_NS: Final = 250_000_000
JITTER_SHARE: Final = 0.25
"""Intervals are alike if they differ by JITTER_NS at most, or by this share of their median. Estimates for Wi-Fi."""
BURST_NS: Final = 1_000_000_000
"""Changes that last less than this may be one event, such as a turn of a knob. They do not make a label periodic."""
USUAL_PAUSES: Final = 3
"""After this many pauses, a label that has never been repeated counts as published on change. Faults are rarer."""
LONG_BURST_NS: Final = 10_000_000_000
"""Replaces BURST_NS for such a label. A hand rarely moves for this long without a pause. An estimate."""
OVERDUE_PERIODS: Final = 3
"""A periodic label has stopped after this many periods, so one lost message does not matter."""
PAUSE_MIN_NS: Final = 500_000_000
"""A shorter pause is never a stop. A busy Pi can delay an agent for a few tenths of a second."""
FLOAT32_MAX: Final = float(np.finfo(np.float32).max)


class _Rate:
    """The rate of the messages on one topic."""

    def __init__(self) -> None:
        self._intervals_ns: deque[int] = deque(maxlen=INTERVALS)
        self._arrived_ns: int | None = None
        self._payload = b""
        self._was_repeated = False
        """Whether a message has come twice in a row. Its program then does not publish only changes."""
        self._pauses = 0
        self._steady_ns = 0
        """How long the rate has been steady."""
        self._pause_max_ns: int | None = None
        """The pause after which the messages have stopped; None unless they are periodic."""

    def note(self, payload: bytes, now_ns: int, gap_ns: int) -> None:
        """Note a message. `gap_ns` is the end of the last gap in the recording, which is not a pause of the label."""
        if self._arrived_ns is not None:
            self._was_repeated |= payload == self._payload
            if self.has_stopped(now_ns) and gap_ns <= self._arrived_ns:
                self._count_pause()
            self._intervals_ns.append(now_ns - self._arrived_ns)
        if len(self._intervals_ns) == INTERVALS:
            self._update(is_repeated=payload == self._payload)
        self._arrived_ns, self._payload = now_ns, payload

    def has_stopped(self, now_ns: int) -> bool:
        """Return whether the messages are periodic and overdue."""
        if self._pause_max_ns is None or self._arrived_ns is None:
            return False
        return now_ns - self._arrived_ns > self._pause_max_ns

    @property
    def _is_sent_on_change(self) -> bool:
        return self._pauses >= USUAL_PAUSES and not self._was_repeated

    def _count_pause(self) -> None:
        """Count a pause, unless it follows another one. That would be a lower rate."""
        self._pauses += self._intervals_ns[-1] <= (self._pause_max_ns or 0)
        if self._is_sent_on_change:
            self._pause_max_ns = None

    def _update(self, *, is_repeated: bool) -> None:
        intervals_ns = self._intervals_ns
        usual_ns = median_low(intervals_ns)
        if max(intervals_ns) - min(intervals_ns) > max(JITTER_NS, JITTER_SHARE * usual_ns):
            self._steady_ns = 0
            if self._pause_max_ns is not None and usual_ns > self._pause_max_ns:
                self._pause_max_ns = None  # long pauses have become usual
            return
        self._steady_ns = max(self._steady_ns + intervals_ns[-1], sum(intervals_ns))
        burst_ns = LONG_BURST_NS if self._is_sent_on_change else BURST_NS
        if is_repeated or self._steady_ns >= burst_ns:
            self._pause_max_ns = max(PAUSE_MIN_NS, OVERDUE_PERIODS * usual_ns)


class RecordedLabels:
    """The labels of one recording.

    Args:
        paths: The path of each label, by name.
        site: The site of the recorded device.
        age_max_ms: The model's `state_age_max_ms`.
    """

    def __init__(self, paths: Mapping[str, ValuePath], site: str, age_max_ms: int) -> None:
        self.paths, self._site, self._age_max_ms = paths, site, age_max_ms
        self._matchers = [
            topic_names.topic_matcher(path.topic_filter(site))
            for path in paths.values()
            if _may_be_periodic(path)
        ]
        self._rates: defaultdict[str, _Rate] = defaultdict(_Rate)
        """By topic. The world limits the number of topics whose messages it applies."""
        self._gap_ns = 0
        """When the last gap in the recording ended."""

    def note_gap(self, now_ns: int) -> None:
        """Note that messages were lost until now. Any earlier message may have had a successor among them."""
        self._gap_ns = now_ns

    def hear(self, applied: Iterable[Delivered], now_ns: int) -> None:
        """Note the messages that the world has applied."""
        for message in applied:
            if any(matches(message.topic) for matches in self._matchers):
                self._rates[message.topic].note(message.payload, now_ns, self._gap_ns)

    def current(self, world: World, now_ns: int) -> tuple[dict[str, Any], dict[str, str]]:
        """Return the labels that have a current value, and for each of the others the reason."""
        values, lacking = {}, {}
        for name, path in self.paths.items():
            snapshot = world.snapshot()
            match = next(path.find(snapshot, now_ns, self._age_max_ms), None)
            if match is not None and (why := self._why_outdated(path, snapshot, now_ns)):
                lacking[name] = f"the label {name} {why} at {path}"
            elif match is None or not match.is_fresh(self._age_max_ms):
                lacking[name] = f"the label {name} has no current value at {path}"
            else:
                values[name] = match.value
        return values, lacking

    def _why_outdated(self, path: ValuePath, world: Snapshot, now_ns: int) -> str:
        """Return why a message that the value at a path comes from is outdated; empty if none is."""
        if not _may_be_periodic(path):
            return ""
        sources = (
            path.fresh_matches(world, now_ns, self._age_max_ms)
            if path.function
            else path.find(world, now_ns)
        )
        for source in sources:
            if now_ns - (source.age_ns or 0) < self._gap_ns:
                return "has had no value since a gap"
            topic = path._replace(device=source.device, name=source.name).topic_filter(self._site)
            if self._rates[topic].has_stopped(now_ns):
                return "has stopped arriving"
        return ""


def label_array(value: Any) -> Array | None:
    """Return a label as an array of float32 or of text; None if it is neither."""
    items = np.array(value, object)
    kinds = set(map(type, items.flat))
    if kinds == {str}:
        return items.astype(str)
    if kinds <= {bool, int, float} and all(abs(item) <= FLOAT32_MAX for item in items.flat):
        return items.astype(np.float32)
    return None


def _may_be_periodic(path: ValuePath) -> bool:
    return path.kind != "floor" and path.argument.is_regular
