"""Gives a deadline to each of a robot's own sources that feeds its decisions. It does no I/O, and reads no clock.

The map and functions such as `min` leave a failed source out, so a blind robot would find its way free. Therefore all
of its own sources are required, and none earns more time by being slow. A source that the config file names is required
from the start. Any other, such as a program's scans, is required from its first message, also after the device's
restart. A program that reports obstacles or writes shared state is judged by its heartbeats (`state/own_programs.py`).

A refusal proposes a longer limit only for a source's own pauses. Stalls of the device, and the time that it needs to
process a measurement, stop the robot too, but a longer limit for them would let it drive on old data.
"""

from __future__ import annotations

import math
from functools import lru_cache
from typing import TYPE_CHECKING, Final, NamedTuple, TypeAlias

from flockmq_agent.contract.text.names import UNNAMED, as_id
from flockmq_agent.world.evidence.deadline import Deadline
from flockmq_agent.world.evidence.required_sources import flaw_of_scan
from flockmq_agent.world.floor.ground import EVERYWHERE, Need, Sector
from flockmq_agent.world.floor.observing import POSE_REPORT
from flockmq_agent.world.floor.places import PLACE_KIND
from flockmq_agent.world.state.own_programs import OBSTACLES
from flockmq_agent.world.values.floor_values import NO_POSE_YET, OLD_POSE
from flockmq_agent.world.values.paths import ValuePath
from flockmq_agent.world.views.view import complete_ns

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence

    from flockmq_agent.world.reducer import World

    LineFor: TypeAlias = Callable[[str, int], str]

SLOW_AFTER: Final = 2
"""A source is too slow after this many late measurements in a row. It then counts only once one comes in time, so that
its robot does not move in jerks."""
ADVISED_MS: Final = 5_000
"""The least limit that a refusal proposes."""
STALL_NS: Final = 500_000_000
"""A longer time between two checks is a stall of the device. Models and curves check at least twice as often."""
TEXTS_MAX: Final = 256
"""Maximum cached texts of paths. Each decision checks the same few (an estimate)."""
_MS: Final = 1_000_000
_PUBLISHED: Final = frozenset(("sensor", "inference"))
_WRITTEN: Final = frozenset(("count", "set", "table"))
_SCANS: Final = "scans"


class OwnSensors(NamedTuple):
    """What the config file says about a robot's sensors. An unnamed one is `sensor`."""

    age_max_ms: int
    """The limit of all sources that have none of their own."""
    limits_ms: Mapping[str, int]
    """By the name of a source, or of its sensor."""
    names: Sequence[str]
    cameras: Sequence[str]
    observers: Mapping[str, frozenset[str]]
    """The kinds that each observer detects; empty for all."""
    frame: str | None
    """That of the device's `[floor]`, if it has one."""
    awaits_pose: bool
    """Whether that table takes the pose from a reading."""
    model: str = ""
    """The name of the device's model, which may read its own results and must not wait for them."""

    def owner_of(self, reading: str) -> str:
        """Return the name of the sensor that publishes a reading; empty if a program does."""
        owners = (name for name in self.names if f"{reading}-".startswith(f"{name}-"))
        return max(owners, key=len, default=UNNAMED if UNNAMED in self.names else "")

    def limit_ms(self, name: str) -> int:
        """Return how old a source may be."""
        return self.limits_ms.get(name) or self.limits_ms.get(self.owner_of(name), self.age_max_ms)


class _Source:
    """The newest measurement of one source, and whether the last ones came in time."""

    def __init__(self, name: str, what: str, sensors: OwnSensors, line_for: LineFor) -> None:
        self.name, self._what, self._line_for = name, what, line_for
        self.sensor = sensors.owner_of(name)
        self._limit_ms = sensors.limit_ms(name)
        self._advised_ms = max(ADVISED_MS, 2 * self._limit_ms)
        self._why = (
            f"{what} is older than {self._limit_ms} ms; if it is slow, or reports only changes, write "
            f"{line_for(name, self._advised_ms)}"
        )
        self._why_delayed = (
            f"{what} is older than {self._limit_ms} ms, because this device is short of CPU time or takes too long to "
            "process it; reduce the device's load"
        )
        self._deadline = Deadline.missing(f"{what} has not arrived since the start")
        self._measured_ns, self._expires_ns = -math.inf, math.inf
        self._latency_ns = 0.0
        """How old the newest measurement was when it arrived; 0 if nothing watched for its arrival."""
        self._stalled_before_ns = 0
        """For how long the device had stalled in all by then."""
        self._watched_ns = -math.inf
        """The time of this source's last check, on a clock that stops during stalls."""
        self._is_overdue = False
        self._late_ages_ns: list[float | None] = []
        """The age that each of the last late measurements has ended; None if the device was to blame."""

    def deadline(self, measured_ns: float, now_ns: int, stalled_ns: int) -> Deadline:
        """Note the newest measurement, and return until when the source counts. `stalled_ns` sums all stalls."""
        was_watched = now_ns - stalled_ns - self._watched_ns <= STALL_NS
        self._watched_ns = now_ns - stalled_ns
        if measured_ns > self._measured_ns:
            latency_ns = now_ns - measured_ns if was_watched else 0.0
            ages_ns = []
            if self._is_overdue:
                ages_ns = [*self._late_ages_ns, self._own_age_ns(now_ns, stalled_ns, latency_ns)]
            self._late_ages_ns, self._measured_ns = ages_ns[-SLOW_AFTER:], measured_ns
            self._latency_ns, self._stalled_before_ns = latency_ns, stalled_ns
            self._expires_ns = measured_ns + self._limit_ms * _MS
            self._deadline = (
                Deadline(self._expires_ns, self._why, self._what, measured_ns)
                if len(ages_ns) < SLOW_AFTER
                else Deadline.missing(self._describe_slowness())
            )
        self._is_overdue = self._expires_ns <= now_ns
        if self._measured_ns > -math.inf and self._deadline.has_passed(now_ns):
            # The next measurement may be under way, and take as long as the last one.
            age_ns = self._own_age_ns(now_ns, stalled_ns, self._latency_ns)
            if age_ns is None or (None in self._late_ages_ns and not self._is_overdue):
                return self._deadline._replace(why=self._why_delayed)
        return self._deadline

    def _own_age_ns(self, now_ns: int, stalled_ns: int, next_latency_ns: float) -> float | None:
        """Return the newest measurement's age without unusual delays of the device; None if only they make it late."""
        limit_ns = self._limit_ms * _MS
        delay_ns = self._latency_ns + max(stalled_ns - self._stalled_before_ns, next_latency_ns)
        pause_ns, usual_ns = now_ns - self._measured_ns - delay_ns, min(STALL_NS, limit_ns / 2)
        if delay_ns > usual_ns and pause_ns <= limit_ns:
            return None
        return pause_ns + min(delay_ns, usual_ns)

    def _describe_slowness(self) -> str:
        ages_ns = [age_ns for age_ns in self._late_ages_ns if age_ns is not None]
        if len(ages_ns) < SLOW_AFTER:
            return self._why
        needed_ms = 1_000 * math.ceil(1.5 * min(ages_ns) / 1e9)
        self._advised_ms = max(self._advised_ms, needed_ms)
        line = self._line_for(self.name, self._advised_ms)
        return f"{self._what} keeps getting older than {self._limit_ms} ms; to accept that, write {line}"


class OwnSources:
    """The sources behind one model or curve.

    Args:
        sensors: What the config file says.
        world: The device's world.
        blind_cameras: The state of each blind camera of this device.
        line_for: Returns the line of the config file that gives the source of a name a limit in milliseconds.
    """

    def __init__(
        self,
        sensors: OwnSensors,
        world: World,
        blind_cameras: Mapping[str, str],
        line_for: LineFor,
    ) -> None:
        self._sensors, self._world, self._line_for = sensors, world, line_for
        self._blind_cameras = blind_cameras
        self._frames = {"", sensors.frame, as_id(sensors.frame or "")}
        """The names by which inputs refer to the device's own frame."""
        self._kinds = dict(sensors.observers)
        """The kinds of each observer so far."""
        self._with_objects: set[str] = set()
        """The observers whose last scan had objects. These leave the map with that scan, whatever the limit is."""
        self._readings: dict[ValuePath, set[str]] = {}
        """For each path, the readings that have had its field."""
        self._sources: dict[str, _Source] = {}
        self._observed_ns: dict[str, int] = {}
        """When each configured sensor made its newest observation."""
        self._checked_ns: int | None = None
        self._stalled_ns = 0

    @property
    def names(self) -> set[str]:
        """The names of all sources that are known so far, and of their sensors."""
        sources = [source.name for source in self._sources.values()]
        return {*sources, *self._sensors.names, *self._kinds}.union(*self._readings.values())

    def note_check(self, now_ns: int) -> None:
        """Note that the device is running. Call this before each check, whether or not it gets to the sources."""
        if self._checked_ns is not None and now_ns - self._checked_ns > STALL_NS:
            self._stalled_ns += now_ns - self._checked_ns
        self._checked_ns = now_ns

    def note_observation(self, name: str, captured_ns: int) -> None:
        """Note an observation with this name, which may have no reading."""
        self._observed_ns[self._sensors.owner_of(name)] = captured_ns

    def of_source(self, name: str, what: str, measured_ns: float, now_ns: int) -> Deadline:
        """Return the deadline of a source that was last measured at this time. `what` is its name in messages."""
        if (source := self._sources.get(what)) is None:
            source = self._sources[what] = _Source(name, what, self._sensors, self._line_for)
        if state := self._blind_cameras.get(source.sensor):
            return Deadline.missing(f"the camera {self._world.device}/{source.sensor} is {state}")
        return source.deadline(measured_ns, now_ns, self._stalled_ns)

    def of_paths(self, paths: Iterable[ValuePath], now_ns: int) -> Iterator[Deadline]:
        """Yield the deadline of each own reading, result and agent behind some paths, also inside a function."""
        for path in paths:
            if path.kind in _WRITTEN:
                yield from self._of_agents(f"{path.kind}/{path.name.partition('/')[0]}")
            elif path.kind in _PUBLISHED and path.device in {self._world.device, "+"}:
                yield from self._of_published(path, now_ns)

    def _of_published(self, path: ValuePath, now_ns: int) -> Iterator[Deadline]:
        device, programs = self._world.device, self._world.own_programs
        own = ValuePath(path.kind, device, path.name, path.field)
        is_named = path.name != "+" and (path.device == device or path.name in self._sensors.names)
        names = self._readings.setdefault(own, {own.name} if is_named else set())
        if path.kind == "sensor":
            matches = own.last_measurements(self._world.readings.newest.frozen(), now_ns)
        else:
            matches = own.find(self._world.snapshot_for_paths(), now_ns)
        ages_ns = {match.name if own.name == "+" else own.name: match.age_ns for match in matches}
        names.update(ages_ns)
        if path.kind == "inference":
            names.discard(self._sensors.model)
        for name in sorted(names):
            what = _text_of(own, name)
            if name not in ages_ns:
                yield Deadline.missing(f"there is no value at {what}")
                continue
            deadline = self.of_source(name, what, now_ns - (ages_ns[name] or 0), now_ns)
            if not (is_named or deadline.has_passed(now_ns)):
                programs.remember_source(name, str(own))
            yield deadline
        if not is_named:
            yield from self._of_remembered(str(own), names, f"no value at {own} has come from")

    def _of_remembered(self, what: str, known: Iterable[str], lack: str) -> Iterator[Deadline]:
        """Yield a deadline for each source from before the device's start that is not among the known names."""
        for name, advice in self._world.own_programs.absent_sources(what, known):
            yield Deadline.missing(f"{lack} {self._world.device}/{name} since the start; {advice}")

    def _of_agents(self, subject: str) -> Iterator[Deadline]:
        return map(Deadline.missing, self._world.own_programs.failures(subject))

    def of_reporters(self) -> Iterator[Deadline]:
        """Yield a deadline for each agent of this device that has reported obstacles, and is not running."""
        return self._of_agents(OBSTACLES)

    def of_observers(self, needs: Iterable[Need], now_ns: int) -> Iterator[Deadline]:
        """Yield the deadline of each own observer that detects something that is needed, and of the reporters."""
        world, frame, frames = self._world, self._sensors.frame, self._frames
        kinds = [
            () if PLACE_KIND in need.kinds else need.kinds  # any observer may search the ground
            for need in needs
            if frame is None or need.frame in frames
        ]
        if not kinds:
            return
        yield from self.of_reporters()
        device = world.device
        living = {
            scan.sensor or UNNAMED: scan
            for scan in world.floor_state.reports.values()
            if scan.device == device
            and scan.sensor != POSE_REPORT
            and frame in {None, scan.report.frame}
            and scan.expires_ns > now_ns
        }
        for name, scan in living.items():
            if not scan.is_blind or name not in self._kinds:
                self._kinds[name] = frozenset(scan.kinds)
            (self._with_objects.add if scan.report.tracks else self._with_objects.discard)(name)
        for name, detected in self._kinds.items():
            observer, what = living.get(name), f"the scan of {world.device}/{name}"
            unplaced = observer.report.unplaced if observer else None
            if unplaced and not unplaced.kinds:
                yield Deadline.missing(
                    f"{device}/{name} detects something that it cannot place or classify"
                )
            if detected and all(needed and detected.isdisjoint(needed) for needed in kinds):
                continue
            if observer and name not in self._sensors.observers:
                world.own_programs.remember_source(name, _SCANS)
            if observer and name not in self._blind_cameras and (flaw := flaw_of_scan(observer)):
                yield Deadline.missing(flaw)
                continue
            yield self.of_source(name, what, observer.scanned_ns if observer else -math.inf, now_ns)
            if observer is None and name in self._with_objects:
                yield Deadline.missing(f"{what} has expired, and its objects have left the map")
        yield from self._of_remembered(_SCANS, self._kinds, "no scan has come from")

    def of_pose(self, needs: Iterable[Need]) -> Iterator[Deadline]:
        """Yield the deadline of the robot's pose, if something is measured from it. No result precedes the first."""
        own = self._world.floor_state.own_pose
        if own and any(isinstance(need.where, Sector) for need in needs):
            yield Deadline(own.expires_ns, own.problem or OLD_POSE)

    def of_all(self, now_ns: int) -> Iterator[Deadline]:
        """Yield the deadlines of all observers, cameras and readings of this device, and of its pose."""
        sensors, device = self._sensors, self._world.device
        everything = [Need("", EVERYWHERE, frozenset())]
        yield from self.of_observers(everything, now_ns)
        if sensors.awaits_pose and self._world.floor_state.own_pose is None:
            yield Deadline.missing(NO_POSE_YET)
        yield from self.of_pose(everything)
        for name in sensors.cameras:
            if state := self._blind_cameras.get(name):
                yield Deadline.missing(f"the camera {device}/{name} is {state}")
        for (publisher, name), reading in self._world.snapshot().all_readings.items():
            if publisher != device:
                continue
            owner = sensors.owner_of(name)
            # Of a camera's readings, only the count comes with each frame.
            if owner == name or owner not in sensors.cameras:
                what = f"the reading {device}/{name}"
                if (measured_ns := complete_ns(reading)) is None:
                    yield Deadline.missing(f"{what} has had a failed measurement since the start")
                else:
                    yield self.of_source(name, what, measured_ns, now_ns)

    def of_sensors_without_readings(self, now_ns: int) -> Iterator[Deadline]:
        """Yield the deadline of each configured sensor for which `of_all` has none, as before its first reading."""
        sensors, device = self._sensors, self._world.device
        readings = self._world.snapshot().all_readings
        owners = {sensors.owner_of(name) for publisher, name in readings if publisher == device}
        for name in sensors.names:
            if name not in {*owners, *sensors.observers, *sensors.cameras}:
                observed_ns = self._observed_ns.get(name, -math.inf)
                yield self.of_source(name, f"the data of {device}/{name}", observed_ns, now_ns)


@lru_cache(maxsize=TEXTS_MAX)
def _text_of(path: ValuePath, name: str) -> str:
    return str(path._replace(name=name))
