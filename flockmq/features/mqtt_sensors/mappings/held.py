"""The mappers for sources that report changes: they hold the last values, and repeat them as a scan.

A repetition keeps the objects on the floor, and renews no evidence: `FloorScan.held_ms` is the oldest value's age.
All else follows from the promise in `hold_s`, that a working source sends a message, repeats each id, and reports each
change within that time:

- A source that is silent for longer has failed.
- What has not changed was still true `hold_s` before the newest message.
- An id has fallen silent if the source has gone on for that long without it. It is lost, since only `gone` ends it.
- After a start or a failure, all ids are known only once the source has gone on for that long.
"""

from __future__ import annotations

import math
from abc import abstractmethod
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from flockmq.features.floor_tracker.scans import FROZEN, RepeatedScanError
from flockmq.features.mqtt_sensors.mappings.expression import decoded
from flockmq.features.mqtt_sensors.mappings.mappers import Mapper, unplaced_by, with_message
from flockmq_agent.contract.payloads.floor import TRACKS_MAX
from flockmq_agent.contract.position_keys import (
    SIGHTING_AGE_KEYS,
    PlacementError,
    read_text,
    read_timestamp,
)
from flockmq_agent.core.interfaces.sensor import AmbiguousKey, FloorScan, Observation
from flockmq_agent.sensors.floor.ambiguous_keys import ambiguous_timestamps
from flockmq_agent.sensors.floor.repetitions import Repetitions
from flockmq_agent.sensors.floor.scan_faults import ANY_KIND, UNREADABLE
from flockmq_agent.sensors.floor.sightings import kind_of
from flockmq_broker.api.runtime import store_newest

if TYPE_CHECKING:
    from collections.abc import Iterable

    from flockmq.features.mqtt_sensors.mappings.expression import Expression
    from flockmq.features.mqtt_sensors.mappings.results import ResultReader
    from flockmq_agent.core.interfaces.sensor import Sighting

SILENT: Final = "the source has sent nothing new within hold_s"
TIMESTAMPS_MAX: Final = 4 * TRACKS_MAX
"""The ids whose last time stamp is remembered, so that repeating an ended one does not bring it back. An estimate."""
VALUES_MAX: Final = 256
"""Maximum topics that are held. A radar with all its sensors has about forty."""
VALUE_BYTES_MAX: Final = 1_024
"""Maximum payload that is held by topic. The expression reads all of them after each change."""


class HoldingMapper(Mapper):
    """Repeats a scan for as long as its source lives."""

    def __init__(self, expression: Expression, reader: ResultReader, hold_s: float) -> None:
        super().__init__(expression, reader)
        self.period_ns = int(hold_s * 1e9)
        self._last_seen_ns: int | None = None
        """The time of the last sign of life; None before the first, and after the source has failed."""
        self._unplaced: dict[str, tuple[str, int]] = {}
        """By id: the kind and the time of a detection that was refused. Those without an id share the empty one, and
        unreadable messages share UNREADABLE."""

    def end(self, problem: str, at_ns: int) -> None:  # noqa: ARG002 - each observation is blind from now on
        """Record that the source has failed, and stop repeating its last values.

        Each observation is then a blind scan, which covers no ground, until the next message from the source arrives.
        """
        self._last_seen_ns, self.problem = None, problem

    def observation(self, now_ns: int) -> Observation | None:
        """Return the held values as a scan; None before the source's first message."""
        self._check_silence(now_ns)
        scan = None if self._last_seen_ns is None else self._scan(self._last_seen_ns)
        since_ns = now_ns - self.period_ns
        self._unplaced = {
            name: entry for name, entry in self._unplaced.items() if entry[1] >= since_ns
        }
        unplaced = tuple(kind for kind, _ in self._unplaced.values())
        if scan is None:
            return self._blind_scan(now_ns, unplaced) if self.problem else None
        floor = (scan.floor or FloorScan())._replace(held_ms=(now_ns - scan.captured_ns) / 1e6)
        if unplaced:
            floor = floor._replace(is_whole=False, unplaced=unplaced)
        return scan._replace(captured_ns=now_ns, floor=floor)

    def _check_silence(self, now_ns: int) -> None:
        if self._last_seen_ns is not None and now_ns - self._last_seen_ns > self.period_ns:
            self.end(SILENT, now_ns)

    def _unplace(self, name: str, kinds: Iterable[str], at_ns: int) -> None:
        """Hold a detection that was refused, as a sighting would be held."""
        for kind in kinds:
            is_named = name and len(self._unplaced) < TRACKS_MAX
            self._unplaced |= {name: (kind, at_ns)} if is_named else {"": (ANY_KIND, at_ns)}

    @abstractmethod
    def _scan(self, last_seen_ns: int) -> Observation | None:
        """Return the held values as a scan with the time of the oldest; None if they make none."""


class _Entry(NamedTuple):
    sighting: Sighting
    measured_ns: int
    last_seen_ns: int
    ambiguous: tuple[AmbiguousKey, ...]


class HeldById(HoldingMapper):
    """Holds the last sighting of each id."""

    def __init__(self, expression: Expression, reader: ResultReader, hold_s: float) -> None:
        super().__init__(expression, reader, hold_s)
        self._entries: dict[str, _Entry] = {}
        self._repetitions: dict[str, Repetitions] = {}
        """By id, the least recently heard first."""
        self._whole_ns = math.inf
        """From when on the entries are complete."""
        self._changed_ns = -math.inf
        """When the newest change was measured."""
        self._gone: set[str] = set()
        """The ids that the source has ended since the last scan."""

    def take(self, topic: str, payload: bytes, at_ns: int) -> None:
        """Take the sightings of a message. An empty list is a sign of life."""
        self._read(topic, payload, at_ns, is_old=False)

    def take_old(self, topic: str, payload: bytes, now_ns: int) -> None:
        """Hold retained sightings, which count only while the source lives, and have the greatest age."""
        if payload and self._last_seen_ns is not None:
            self._read(topic, payload, now_ns, is_old=True)

    def _read(self, topic: str, payload: bytes, at_ns: int, *, is_old: bool) -> None:
        self._check_silence(at_ns)
        is_alive = False
        problems: list[str] = []
        try:
            for result in self._expression.results(topic, decoded(payload)):
                is_alive |= result == []
                for entry in result if isinstance(result, list) else [result]:
                    is_alive |= self._update(
                        entry, at_ns, self.period_ns if is_old else 0, problems
                    )
        except PlacementError as error:
            self._unplace(UNREADABLE, unplaced_by(error), at_ns)
            problems.append(str(error))
        if is_alive and not is_old:
            self._hear(at_ns)
        if problems:
            self._whole_ns, self.problem = math.inf, with_message(problems[0], topic, payload)

    def end(self, problem: str, at_ns: int) -> None:
        """Forget all entries, since the source may return with other ids."""
        super().end(problem, at_ns)
        self._entries.clear()
        self._whole_ns = math.inf

    def _hear(self, at_ns: int) -> None:
        if self._last_seen_ns is None or at_ns >= self._whole_ns:
            self.problem = ""
        self._last_seen_ns, self._whole_ns = at_ns, min(self._whole_ns, at_ns + self.period_ns)

    def _update(self, entry: Any, at_ns: int, age_ns: int, problems: list[str]) -> bool:
        """Hold or end an entry, and return whether it is a new measurement. What is wrong is added to `problems`."""
        try:
            name = _id_of(entry)
        except PlacementError as error:
            self._unplace("", [kind_of(entry)], at_ns)
            problems.append(str(error))
            return False
        if not isinstance(gone := entry.get("gone"), bool | None):
            problems.append(f"`gone` is {gone!r:.40}; give true or false")
        content = {"objects": [entry]}
        if gone is True:  # the report of a departure has an age, too
            content = {key: entry[key] for key in entry.keys() & SIGHTING_AGE_KEYS} | {
                "objects": []
            }
        scan, problem = self._reader.scan(content, at_ns)
        if scan.sightings and name not in self._entries and len(self._entries) >= TRACKS_MAX:
            problem = (
                f"over {TRACKS_MAX} ids are held; select fewer, or remove old ones with `gone`"
            )
            scan = scan._replace(floor=FloorScan(unplaced=(kind_of(entry),)))
        problems += [problem] if problem else []
        if scan.floor and scan.floor.unplaced:
            self._unplace(name, scan.floor.unplaced, at_ns)
            return False
        repetitions = self._repetitions.get(name, Repetitions())
        store_newest(self._repetitions, name, repetitions, TIMESTAMPS_MAX)
        if repetitions.is_repeated(scan.sightings, read_timestamp(entry), at_ns):
            return False
        self._unplaced.pop(name, None)
        self._changed_ns = measured_ns = scan.captured_ns - age_ns
        if scan.sightings:
            stamps = repetitions.ambiguous(scan.sightings, ambiguous_timestamps(entry), at_ns)
            repeated = (AmbiguousKey(key, (scan.sightings[0].kind,)) for key in stamps)
            ambiguous = *(scan.floor.ambiguous if scan.floor else ()), *repeated
            self._entries[name] = _Entry(scan.sightings[0], measured_ns, at_ns, ambiguous)
        else:
            self._entries.pop(name, None)
            self._gone.add(name)
        return True

    def _scan(self, last_seen_ns: int) -> Observation:
        since_ns = last_seen_ns - self.period_ns
        self._entries = {
            n: entry for n, entry in self._entries.items() if entry.last_seen_ns >= since_ns
        }
        entries = self._entries.values()
        empty_ns, gone, self._gone = int(max(self._changed_ns, since_ns)), tuple(self._gone), set()
        return Observation(
            min((entry.measured_ns for entry in entries), default=empty_ns),
            None,
            tuple(entry.sighting for entry in entries),
            floor=self._reader.view._replace(
                is_whole=last_seen_ns >= self._whole_ns,
                gone=gone,
                ambiguous=tuple(key for entry in entries for key in entry.ambiguous),
            ),
        )


def _id_of(entry: object) -> str:
    if not isinstance(entry, dict) or not (name := read_text(entry, "id")):
        raise PlacementError(f"jq gives {entry!r:.40}; give sightings that have an id")
    return name


class _Value(NamedTuple):
    content: Any
    at_ns: float
    """Minus infinity if the age is unknown."""
    problem: str = ""


class HeldByTopic(HoldingMapper):
    """Holds the last payload of each topic. The expression makes a scan of all of them."""

    def __init__(self, expression: Expression, reader: ResultReader, hold_s: float) -> None:
        super().__init__(expression, reader, hold_s)
        self._values: dict[str, _Value] = {}
        """By topic. They outlast a failure, since a bridge that reconnects brings only those that have changed."""
        self._repetitions = Repetitions()
        self._unread: tuple[str, bytes] | None = None
        """The newest message, until the expression has run."""

    def take(self, topic: str, payload: bytes, at_ns: int) -> None:
        """Hold a value. Any message is a sign of life."""
        self._hold(topic, payload, at_ns)
        self._last_seen_ns = at_ns

    def take_old(self, topic: str, payload: bytes, now_ns: int) -> None:  # noqa: ARG002 - values do not expire
        """Hold a retained value, which counts only while the source lives, and has the greatest age."""
        self._hold(topic, payload, -math.inf)

    def _hold(self, topic: str, payload: bytes, at_ns: float) -> None:
        self._unread = topic, payload
        self._values.pop(topic, None)
        if not payload or len(self._values) > VALUES_MAX:
            return
        content, problem = None, ""
        if len(self._values) == VALUES_MAX or len(payload) > VALUE_BYTES_MAX:
            problem = f"at most {VALUES_MAX} topics of up to {VALUE_BYTES_MAX} bytes can be held; list fewer topics"
        else:
            try:
                content = decoded(payload)
            except PlacementError as error:
                problem = str(error)
        problem = problem and with_message(problem, topic, payload)
        self._values[topic] = _Value(content, at_ns, problem)

    def _scan(self, last_seen_ns: int) -> Observation | None:
        if self._unread is not None:
            (topic, payload), self._unread = self._unread, None
            self._unplaced.clear()
            try:
                self._newest, problem = self._read(topic, last_seen_ns)
            except RepeatedScanError:
                if not self._repetitions.is_frozen:
                    return self._newest
                self._newest, problem = None, FROZEN
            except PlacementError as error:
                self._newest, problem = None, str(error)
                self._unplace(UNREADABLE, unplaced_by(error), last_seen_ns)
            self.problem = problem and with_message(problem, topic, payload)
        if unreadable := next((value for value in self._values.values() if value.problem), None):
            self.problem = unreadable.problem
            self._unplace(UNREADABLE, [UNREADABLE], last_seen_ns)
        return self._newest

    def _read(self, topic: str, last_seen_ns: int) -> tuple[Observation, str]:
        result = self._expression.one(
            topic, {t: value.content for t, value in self._values.items()}
        )
        if result is None:
            raise PlacementError("jq gives nothing; give [] for an empty view")
        oldest_ns = min((value.at_ns for value in self._values.values()), default=-math.inf)
        at_ns = int(max(oldest_ns, last_seen_ns - self.period_ns))
        return self._reader.scan(result, at_ns, self._repetitions)
